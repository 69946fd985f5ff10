//! Tests what the agent does about the package manager's files after a power cut.

use std::sync::{Arc, Mutex};

use liftlock_agent_host::{HostError, Silent, SystemPackages as _};
use liftlock_proto::argv;
use liftlock_proto::packages::PackageManager;
use serde_json::{Value, json};

use super::apt::Apt;
use super::caches::Caches;
use super::installation::Installation;
use super::manager::{Change, Machine, Manager as _};
use super::output;
use super::system::System;
use crate::testing::{NodeFolder, commands, permit};

/// A machine that logs its commands, and prints `answer` for each.
fn machine(node: &NodeFolder, answer: &'static str) -> (Arc<Machine>, Arc<Mutex<Vec<String>>>) {
    let log = Arc::<Mutex<Vec<String>>>::default();
    let written = Arc::clone(&log);
    let commands = commands(move |argv, _| {
        written.lock().unwrap().push(argv.join(" "));
        Ok(answer.to_owned())
    });
    (Arc::new(Machine::new(node.layout.clone(), node.files.clone(), commands)), log)
}

fn note_of_earlier_boot(node: &NodeFolder, name: &str, work: &Value) {
    node.put(
        &format!("/state/unsynced-{name}.json"),
        &json!({"boot": "earlier", "work": work}).to_string(),
        0o600,
    );
}

#[tokio::test]
async fn lists_of_an_interrupted_refresh_are_removed_once() {
    let node = NodeFolder::new();
    let (machine, _) = machine(&node, "");
    note_of_earlier_boot(&node, "lists", &Value::Null);
    for stays in [false, true] {
        let files =
            ["Packages", "lock"].map(|name| node.put(&format!("/var/lib/apt/lists/{name}"), "", 0o644));
        Caches(&machine).discard_torn().await.unwrap();
        assert_eq!(files.map(|file| file.exists()), [stays, true]);
    }
}

#[tokio::test]
async fn package_is_damaged_only_if_a_cut_has_left_a_wrong_file() {
    for (verified, is_damaged) in
        [("??5??????   /usr/bin/kubelet\n", true), ("??5?????? c /etc/default/kubelet\n", false)]
    {
        let node = NodeFolder::new();
        let (machine, _) = machine(&node, verified);
        let installation = Installation(&machine);
        assert!(!installation.is_damaged(PackageManager::Apt, "kubelet").await.unwrap());
        note_of_earlier_boot(&node, "package-kubelet", &Value::Null);
        installation.finish(PackageManager::Apt, "kubelet").await.unwrap();
        assert_eq!(installation.is_damaged(PackageManager::Apt, "kubelet").await.unwrap(), is_damaged);
    }
}

#[tokio::test]
async fn dpkg_unpacks_a_file_over_a_half_installed_package_before_apt_runs() {
    for (row, is_unpacked) in [("kubeadm\t1.33.4-1.1\thHR\n", true), ("kubeadm\t1.33.4-1.1\thi \n", false)] {
        let node = NodeFolder::new();
        let (machine, log) = machine(&node, row);
        let change = Change { permit: &permit(), held: &[], lines: &Silent, again: true };
        let install = argv::apt_install_files(&["/kubeadm.deb"]);
        Apt::new(machine, None).change(&change, "unit", &install).await.unwrap();
        let log = log.lock().unwrap();
        assert_eq!(log.iter().any(|line| line == "dpkg --unpack /kubeadm.deb"), is_unpacked, "{log:?}");
        assert!(log.last().unwrap().starts_with("apt-get install"), "{log:?}");
    }
}

// Invariant: POWER-3
#[tokio::test]
async fn interrupted_rpm_update_is_installed_again_and_keeps_the_old_kernel() {
    for (has_zypper, verb, builds) in
        [(false, "reinstall", "curl-2 kernel-2"), (true, "install --force", "curl=2 kernel=2")]
    {
        let node = NodeFolder::new();
        for path in ["/usr/bin/zypper", "/etc/zypp/repos.d/a.repo"].into_iter().filter(|_| has_zypper) {
            node.put(path, "", 0o644);
        }
        let (machine, log) = machine(&node, "bash\t1\ncurl\t1\ncurl\t2\nkernel\t1\nkernel\t2\nkubelet\t2\n");
        let before =
            json!({"installed": [["bash", "1"], ["curl", "1"], ["kernel", "1"]], "except": ["kubelet"]});
        note_of_earlier_boot(&node, "system-update", &before);
        let system = System(machine);
        assert_eq!(system.unbootable().await.unwrap(), ["kernel"]);
        system.repair(&permit(), &Silent).await.unwrap();
        let log = log.lock().unwrap().clone();
        let erased =
            log.iter().filter(|line| line.contains("--erase")).filter_map(|line| line.rsplit(' ').next());
        assert_eq!(erased.collect::<Vec<_>>(), ["curl-1"]);
        assert!(log.last().is_some_and(|line| line.contains(verb) && line.ends_with(builds)), "{log:?}");
        assert!(system.unbootable().await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn repair_leaves_a_package_that_dpkg_cannot_configure_to_the_installation() {
    for (row, goes_on) in [("kubeadm\t1.32.3-1.1\tiUR\n", true), ("kubeadm\t1.32.3-1.1\tiF \n", false)] {
        let node = NodeFolder::new();
        let commands = commands(move |argv, _| {
            if *argv != argv::dpkg_configure() {
                return Ok(row.to_owned());
            }
            Err(HostError::Command {
                argv: argv.clone(),
                status: "exit status 1".to_owned(),
                output: String::new(),
            })
        });
        let apt = Apt::new(Arc::new(Machine::new(node.layout.clone(), node.files.clone(), commands)), None);
        assert_eq!(apt.repair(&permit(), &Silent).await.is_ok(), goes_on, "{row}");
    }
}

#[test]
fn unfinished_package_is_present_and_a_removed_one_is_not() {
    let kubelet = [("kubelet".to_owned(), "1.32.9-1".to_owned())].into();
    assert_eq!(output::present("kubeadm\t\tun \nkubectl\t1.32.9-1\trc \nkubelet\t1.32.9-1\tiUR\n"), kubelet);
    assert_eq!(output::oldest_installed("kubelet\t1.32.10-1\nkubelet\t1.32.9-1\n"), kubelet);
}
