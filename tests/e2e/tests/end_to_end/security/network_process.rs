//! Tests the two processes of an agent: the unprivileged network process and the root process.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::net::UnixStream;

use camino::Utf8Path;
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::{self, Process};
use liftlock_fleet::{Fleet, METRICS_PORT, Terms};
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::Point;
use liftlock_testing::scratch;

use crate::{Printed, TO, leases_of, raised, see, small_fleet, upgrade_until};

/// The local and the remote ports of all TCP sockets of a process.
fn ports(pid: u32) -> BTreeSet<u16> {
    let links = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let open: BTreeSet<_> = links.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()).collect();
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let sockets = table.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
    let own = sockets
        .filter(|fields| open.iter().any(|link| *link.as_os_str() == *format!("socket:[{}]", fields[9])));
    let port = |address: &str| u16::from_str_radix(address.split_once(':').unwrap().1, 16).unwrap();
    own.flat_map(|fields| [port(fields[1]), port(fields[2])]).collect()
}

// Invariant: ACCESS-12
#[tokio::test]
async fn only_the_network_process_connects_to_the_coordinator_or_serves_metrics() {
    for metrics in [false, true] {
        let mut fleet =
            Fleet::start_on(&Shape::new(1, 0), Terms { metrics, ..Terms::default() }).await.unwrap();
        let coordinator = fleet.url().rsplit_once(':').unwrap().1.parse().unwrap();
        let exposed: BTreeSet<u16> =
            metrics.then_some(METRICS_PORT).into_iter().chain([coordinator]).collect();
        assert!(ports(fleet.agent("cp1").unwrap().id()).is_disjoint(&exposed));
        let network = fleet.network_process("cp1").unwrap().process().unwrap().id();
        see("the sockets of the network process", || ports(network).is_superset(&exposed)).await;
    }
}

#[tokio::test]
async fn network_process_replaces_a_stale_socket_but_not_a_live_socket_or_a_regular_file() {
    let (binaries, folder) = (Binaries::find().unwrap(), scratch::folder().unwrap());
    let folder = Utf8Path::from_path(folder.path()).unwrap();
    let (socket, notes) = (folder.join("socket"), folder.join("notes"));
    let start = async || {
        let arguments = ["network", "--listen", socket.as_str()];
        let network =
            Process::start(binaries, &binaries.agent, &arguments, &[], &folder.join("log")).unwrap();
        see("the socket", || UnixStream::connect(&socket).is_ok()).await;
        network
    };
    start().await.kill().unwrap();
    assert!(socket.exists() && UnixStream::connect(&socket).is_err());
    let _half = start().await;

    fs::write(&notes, "mine").unwrap();
    for taken in [&socket, &notes] {
        let refused = process::run(&binaries.agent, &["network", "--listen", taken.as_str()], &[]).await;
        refused.unwrap().stderr.must_contain(&["cannot create the socket", "unused path"]);
    }
    assert_eq!(fs::read_to_string(&notes).unwrap(), "mine");
    UnixStream::connect(&socket).unwrap();
}

#[tokio::test]
async fn agent_keeps_its_lease_if_its_network_process_is_killed() {
    let mut fleet = small_fleet().await;
    let fault = upgrade_until(&fleet, "cp1", &Point::KubeadmStarted).await;
    fleet.network_process("cp1").unwrap().restart().unwrap();
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "cp1").await.len(), 1);
}
