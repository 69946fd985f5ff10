//! Tests the installation of the coordinator, its agents and the kubectl plug-in.

use std::fs;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::{self, Output, Process};
use liftlock_fleet::{Fleet, keys};
use liftlock_standin::cluster::Shape;
use liftlock_testing::scratch;

use crate::hooks::write_program;
use crate::{LIMIT, Printed, fails, run, run_with, see, tree};

/// Creates a folder with a fake `systemctl` that only records its arguments. Returns the folder,
/// and the file in which the arguments are recorded.
fn fake_systemctl(folder: &Utf8Path) -> (Utf8PathBuf, Utf8PathBuf) {
    let (programs, calls) = (folder.join("programs"), folder.join("calls"));
    write_program(&programs.join("systemctl"), &format!("#!/bin/sh\necho \"$@\" >> {calls}\n"));
    (programs, calls)
}

fn read(path: &Utf8Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[tokio::test]
async fn liftlock_init_sets_up_a_running_coordinator_and_is_safe_to_repeat() {
    let own = scratch::folder().unwrap();
    let own = Utf8Path::from_path(own.path()).unwrap();
    let (programs, calls) = fake_systemctl(own);
    let path = format!("{programs}:/usr/bin:/bin");
    let config = own.join("coordinator.toml");
    let port = liftlock_fleet::free_port().unwrap();
    let before = format!("listen = \"127.0.0.1:{port}\"\nstate-dir = \"{own}/state\"\n");
    fs::write(&config, &before).unwrap();
    let binaries = Binaries::find().unwrap();
    let init = async |options: &[&str]| -> Output {
        let arguments = [&["init", "--config", config.as_str()][..], options].concat();
        process::run(&binaries.liftlock, &arguments, &[("PATH", path.as_str())]).await.unwrap()
    };

    let named = ["--name", "Lift.Example"];
    let refused = init(&named).await;
    assert_eq!(refused.code, 2, "{}", refused.stderr);
    refused.stderr.must_contain(&["+ names = [\"lift.example\"]", "give --yes"]);
    assert_eq!((read(&config), read(&calls)), (before.clone(), String::new()));

    // Acts as systemd: waits until `liftlock init` asks systemd to restart the service, and then
    // starts the coordinator.
    let start = async {
        see("the start of the service", || read(&calls).contains("restart liftlock.service")).await;
        let arguments = ["serve", "--config", config.as_str()];
        Process::start(binaries, &binaries.liftlock, &arguments, &[], &own.join("log")).unwrap()
    };
    let yes = [&named[..], &["--yes"]].concat();
    let (first, _coordinator) = tokio::join!(init(&yes), start);
    let first = first.success().unwrap();
    let url = format!("https://lift.example:{port}");
    first.stdout.must_contain(&[&url, "liftlock token create --nodes"]);
    assert_eq!(read(&config), format!("names = [\"lift.example\"]\n{before}"));

    assert_eq!(init(&[]).await.success().unwrap().stdout, first.stdout);
    let asked = ["enable", "restart", "enable", "start"].map(|verb| format!("{verb} liftlock.service\n"));
    assert_eq!(read(&calls), asked.concat());
    let identity = own.join("state/operator");
    let environment = [("LIFTLOCK_IDENTITY", identity.as_str())];
    let created = process::run(&binaries.liftlock, &["token", "create", "--nodes", "w1"], &environment).await;
    created.unwrap().success().unwrap().stdout.must_contain(&[&format!("join w1 --coordinator {url}")]);
}

/// Runs a join command on `node`, as if root had pasted it into a shell. `line` is the command, as
/// printed by `liftlock token create`.
async fn paste(fleet: &Fleet, node: &str, line: &str) -> Output {
    let tree = tree(fleet, node);
    let folder = fleet.folder().join("join").join(node);
    let (programs, _) = fake_systemctl(&folder);
    let config = folder.join("agent.toml");
    let text = format!(
        "node = \"{node}\"\nroot = \"{}\"\nstate-dir = \"{}\"\npath = [\"{programs}\"]\n",
        tree.root(),
        tree.agent_state()
    );
    fs::write(&config, text).unwrap();
    let agent = &Binaries::find().unwrap().agent;
    let script = format!("liftlock-agent() {{ {agent} \"$@\" --config {config}; }}\n{line}");
    process::run(Utf8Path::new("/bin/bash"), &["-c", &script], &[]).await.unwrap()
}

#[tokio::test]
async fn join_command_works_only_on_its_intended_node() {
    let mut fleet = Fleet::without_agents(&Shape::new(1, 1)).await.unwrap();
    let lines =
        run_with(&fleet, &["token", "create", "--nodes-file", "-"], "\u{feff}\"CP1\"\r\nnode/w1\r\n").await;
    let lines: Vec<&str> = lines.lines().collect();
    let [first, second] = lines[..] else { panic!("{lines:?}") };
    assert!(first.contains(" join cp1 ") && second.contains(" join w1 "), "{lines:?}");

    let refused = paste(&fleet, "w1", first).await;
    assert_eq!(refused.code, 1, "{}", refused.stderr);
    refused.stderr.must_contain(&["is for cp1", "this machine has the name w1", "Run this command on cp1"]);
    paste(&fleet, "cp1", first).await.success().unwrap();
    let calls = read(&fleet.folder().join("join/cp1/calls"));
    assert_eq!(calls, "enable liftlock-agent.service\nrestart liftlock-agent.service\n");
    // The same join command must succeed a second time. Its token is used up, but the node needs no
    // token because it already has a certificate.
    paste(&fleet, "cp1", first).await.success().unwrap();
    assert_eq!(read(&fleet.folder().join("join/cp1/calls")), calls.repeat(2));
    // The node already has a certificate, so `start_agent` creates no new join token for it.
    fleet.start_agent("cp1").await.unwrap();
    fleet.operator().await.unwrap().wait_for_facts(&["cp1".to_owned()], LIMIT).await.unwrap();

    let admin = tree(&fleet, "cp1").at("/etc/kubernetes/admin.conf");
    let left = run(&fleet, &["token", "create", "--all-nodes", "--kubeconfig", admin.as_str()]).await;
    assert!(left.lines().count() == 1 && left.contains(" join w1 "), "{left}");
}

#[tokio::test]
async fn error_for_an_invalid_list_of_nodes_says_what_to_do() {
    let fleet = Fleet::without_agents(&Shape::new(1, 0)).await.unwrap();
    let file = fleet.folder().join("nodes.txt");
    fs::write(&file, "cp1    Ready\n").unwrap();
    let refused = fails(&fleet, 2, &["token", "create", "--nodes-file", file.as_str()]).await;
    refused.must_contain(&[
        "nodes.txt is not a valid list of nodes. Cause: in line 1, ",
        "kubectl get nodes -o name",
    ]);
    let names: Vec<String> = (0..=5000).map(|number| format!("w{number}\n")).collect();
    fs::write(&file, names.concat()).unwrap();
    let refused = fails(&fleet, 2, &["token", "create", "--nodes-file", file.as_str()]).await;
    refused.must_contain(&["has 5001 nodes", "at most 5000 tokens"]);
    let missing = ["token", "create", "--all-nodes", "--kubeconfig", "/no/such/admin.conf"];
    let refused = fails(&fleet, 1, &missing).await;
    refused.must_contain(&["/no/such/admin.conf", "No such file", "--nodes-file -"]);
    assert!(!run(&fleet, &["token", "list"]).await.contains("cp1"), "a token was created");
}

/// An upgrade of the package must not enable the service. No installation replaces the operator's
/// configuration.
#[tokio::test]
async fn deb_package_enables_the_agent_service_on_installation_but_not_on_upgrade() {
    let own = scratch::folder().unwrap();
    let own = Utf8Path::from_path(own.path()).unwrap();
    let (programs, calls) = fake_systemctl(own);
    let path = format!("{programs}:/usr/bin:/bin");
    let scripts = Utf8Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/debian/agent");
    let (defaults, config) = (own.join("usr/share/liftlock/agent.toml"), own.join("etc/liftlock/agent.toml"));
    fs::create_dir_all(defaults.parent().unwrap()).unwrap();
    fs::write(&defaults, "# defaults\n").unwrap();
    let mut expected = "# defaults\n";
    // In each case, `before` holds the arguments that dpkg passes to preinst, and `after` holds
    // those for postinst.
    for (case, before, after, enables) in [
        ("new", &["install"][..], &["configure", ""], true),
        ("new, with a configuration in place", &["install"], &["configure", ""], true),
        ("upgraded", &["upgrade", "0.1.0-1", "0.2.0-1"], &["configure", "0.1.0-1"], false),
        ("removed and installed again", &["install", "0.2.0-1", "0.2.0-1"], &["configure", "0.2.0-1"], true),
    ] {
        fs::write(&calls, "").unwrap();
        for (script, arguments) in [("preinst", before), ("postinst", &after[..])] {
            let environment = [("PATH", path.as_str()), ("DPKG_ROOT", own.as_str())];
            process::run(&scripts.join(script), arguments, &environment).await.unwrap().success().unwrap();
        }
        assert_eq!(read(&calls).contains("enable --quiet liftlock-agent.service"), enables, "{case}");
        assert_eq!(read(&config), expected, "{case}");
        expected = "# edited\n";
        fs::write(&config, expected).unwrap();
    }
}

#[tokio::test]
async fn kubectl_plugin_runs_liftlock_and_offers_argument_completion() {
    let own = scratch::folder().unwrap();
    let own = Utf8Path::from_path(own.path()).unwrap();
    std::os::unix::fs::symlink(&Binaries::find().unwrap().liftlock, own.join("liftlock")).unwrap();
    let scripts = Utf8Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/kubectl");
    let path = format!("{own}:/usr/bin:/bin");
    let kubectl = async |program: &str, arguments: &[&str]| -> Output {
        process::run(&scripts.join(program), arguments, &[("PATH", path.as_str())]).await.unwrap()
    };
    let usage = kubectl("kubectl-liftlock", &["token", "create"]).await;
    usage.stderr.must_contain(&["Usage: kubectl liftlock token create"]);
    let completed = kubectl("kubectl_complete-liftlock", &["token", "cr"]).await.success().unwrap();
    assert_eq!(completed.stdout, "create\n:4\n");
}

#[tokio::test]
async fn no_key_of_a_file_is_ignored() {
    let fleet = Fleet::without_agents(&Shape::new(1, 0)).await.unwrap();
    let [alice, bob] =
        ["alice", "bob"].map(|name| keys::private_key(name).public_key().to_openssh().unwrap());
    let (team, bobs) = (fleet.folder().join("team.pub"), fleet.key_of("bob").unwrap());
    let (team, nowhere) = (team.as_str(), format!("--kubeconfig={}/none", fleet.folder()));
    fs::write(team, format!("{alice} alice\r\n\n# Bob\n{bob}\n")).unwrap();
    // Only the second key of the file makes these options contradict each other.
    for (added, removed) in [(team, bobs.as_str()), (&bobs, team)] {
        let refusal =
            fails(&fleet, 2, &["install", &nowhere, "--add-key", added, "--remove-key", removed]).await;
        refusal.must_contain(&["both added and removed"]);
    }
    fails(&fleet, 2, &["token", "create", "--operator", "bob", "--public-key", team])
        .await
        .must_contain(&["has 2 keys"]);
    for (text, why) in [
        (format!("{alice} alice{bob}"), "several keys"),
        (format!("{alice} alice\nssh-ed25519 AAAA\n"), "line 2 is invalid"),
        (format!("{alice}\n{}", read(Utf8Path::new(&bobs))), "further keys"),
        ("# nobody\n".to_owned(), "not an SSH key"),
    ] {
        fs::write(team, text).unwrap();
        fails(&fleet, 2, &["install", &nowhere, "--remove-key", team]).await.must_contain(&[why]);
    }
}
