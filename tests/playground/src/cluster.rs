//! Helper functions for the demo, with or without `--hold`. They start the sample app, and they
//! stop the coordinator, the agents and the cluster at the end.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use liftlock_fleet::Fleet;
use liftlock_standin::cluster::Cluster;
use liftlock_standin::controllers::Workload;

/// Runs the app `shop` with 2 replicas, of which 1 must stay ready.
pub(super) async fn add_shop(cluster: &Cluster) -> Result<()> {
    cluster.add_workload(Workload {
        name: "shop".to_owned(),
        namespace: "default".to_owned(),
        replicas: 2,
        image: "example.com/shop:1".to_owned(),
        on_control_planes: false,
    });
    cluster.add_budget("shop", 1);
    let ready = |cluster: &Cluster| cluster.lowest_ready("shop") == Some(2);
    cluster.wait_for("the pods of the app shop", Duration::from_secs(20), ready).await
}

/// Stops the coordinator, the agents and the cluster. Returns the processes and folders that still
/// exist afterwards.
pub(super) fn end(fleet: Fleet) -> Vec<String> {
    let folder = fleet.folder().to_owned();
    let processes = fleet.processes();
    drop(fleet);
    let mut left: Vec<String> = processes
        .into_iter()
        .filter(|pid| Path::new(&format!("/proc/{pid}")).exists())
        .map(|pid| format!("process {pid}"))
        .collect();
    if folder.exists() {
        left.push(folder.into_string());
    }
    left
}
