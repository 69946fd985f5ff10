//! The demo's result, as one JSON object.

use serde::Serialize;

/// The result of the whole demo.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// Whether every check has passed.
    pub(super) ok: bool,
    /// The time from the start of the first process to the end of the last one, in seconds.
    pub(super) wall_s: f64,
    /// The time from `liftlock apply` until the last node is upgraded, in seconds.
    pub(super) raise_s: f64,
    pub(super) from: String,
    pub(super) to: String,
    pub(super) nodes: Vec<NodeReport>,
    pub(super) recovered: Recovered,
    pub(super) max_concurrent_leases: usize,
    pub(super) checks: Vec<Check>,
    /// Processes and folders that still exist after the end of the demo.
    pub(super) left_behind: Vec<String>,
}

/// The durations that the demo measured for the upgrade of one node, in seconds.
#[derive(Debug, Serialize)]
pub(super) struct NodeReport {
    pub(super) name: String,
    pub(super) role: &'static str,
    /// The time from the arrival of the lease to the end of its last step.
    pub(super) lease_s: f64,
    /// The time that kubeadm, the package manager and systemctl spent running, in seconds.
    pub(super) child_s: f64,
    /// Liftlock's own overhead, in seconds. This is the duration of the lease without the time
    /// spent on child processes, on waiting for Kubernetes and on the snapshot of etcd.
    pub(super) overhead_s: f64,
}

/// How an agent recovered after the demo killed it.
#[derive(Debug, Serialize)]
pub(super) struct Recovered {
    pub(super) node: String,
    /// The step that was running when the agent was killed.
    pub(super) killed_at: String,
    /// True if the restarted agent continued the same lease (with the same fencing token) and did
    /// not run kubeadm a second time.
    pub(super) resumed: bool,
}

/// The result of a check.
#[derive(Debug, Serialize)]
pub(super) struct Check {
    pub(super) ok: bool,
    /// What the check has found, or why it has failed.
    pub(super) found: String,
}

impl Check {
    pub(super) fn of(result: anyhow::Result<String>) -> Self {
        match result {
            Ok(found) => Self { ok: true, found },
            Err(error) => Self { ok: false, found: format!("{error:#}") },
        }
    }
}

/// Converts milliseconds to seconds.
pub(super) fn seconds(milliseconds: u64) -> f64 {
    std::time::Duration::from_millis(milliseconds).as_secs_f64()
}
