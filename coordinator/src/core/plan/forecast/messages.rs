//! Formats findings for people: what happens, why, and what to do.

use std::fmt::{self, Display, Formatter};

use liftlock_proto::blocked::OnBlocked;

use super::{Budget, Cause, Finding, FindingKind, Forbidden, UnschedulableReason};
use crate::core::lists::counted;

impl Display for Finding {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { node, workload, pods, what, .. } = self;
        let of_them = counted(pods, "pod");
        match what {
            FindingKind::Blocked { on_blocked, budgets } => {
                let names: Vec<&str> = budgets.iter().map(|budget| budget.name.as_str()).collect();
                let remedy = if let [budget] = budgets.as_slice() {
                    let Budget { healthy, needed, allowed, .. } = budget;
                    write!(
                        f,
                        "the drain of {node} will wait for the PodDisruptionBudget {budget}. Of its pods, \
                         {healthy} are healthy, {needed} must stay healthy, and {allowed} can be evicted. \
                         This budget blocks the eviction of {of_them} of {workload}"
                    )?;
                    "scale the workload up or relax the budget before this node is drained"
                } else {
                    write!(
                        f,
                        "the drain of {node} will be blocked: the API server never evicts a pod that has \
                         more than one PodDisruptionBudget. The budgets {} select the same {of_them} of \
                         {workload}",
                        names.join(" and ")
                    )?;
                    "remove all of these budgets except one"
                };
                match on_blocked {
                    OnBlocked::Pause => write!(f, ". Hint: To unblock the drain, {remedy}"),
                    OnBlocked::Skip => write!(
                        f,
                        ". When the drain times out, {node} is rolled back and skipped. The rollout \
                         upgrades the other nodes and then halts because of the skipped node. Hint: To \
                         avoid this, {remedy}"
                    ),
                    OnBlocked::Force => {
                        let they = if *pods == 1 { "the pod is" } else { "the pods are" };
                        write!(
                            f,
                            ". When the drain times out, {they} deleted despite the budget. Hint: To \
                             prevent this, {remedy}",
                        )
                    }
                }
            }
            FindingKind::Refused(Forbidden::Unmanaged) => write!(
                f,
                "the agent will refuse to drain {node}: {workload} has no controller that would recreate \
                 it. Hint: Move the pod, or allow its deletion with --delete-unmanaged-pods"
            ),
            FindingKind::Refused(Forbidden::EmptyDir) => write!(
                f,
                "the agent will refuse to drain {node}: {of_them} of {workload} would lose the data in an \
                 emptyDir. Hint: To allow this loss, use --delete-empty-dir-data"
            ),
            FindingKind::Downtime(Cause::Interrupted) => write!(
                f,
                "{of_them} of {workload} will be interrupted. This first happens when {node} is drained. The \
                 Job starts new pods until it reaches its backoffLimit"
            ),
            FindingKind::Downtime(Cause::OneReplica) => write!(
                f,
                "{workload} will be down while its only ready pod moves to another node. This first happens \
                 when {node} is drained. Hint: To avoid the downtime, run a second pod"
            ),
            FindingKind::Downtime(Cause::AllOnOneNode) => write!(
                f,
                "{workload} will be down when {node} is drained. By then all {pods} of its ready pods will \
                 be on this node, and will be evicted together. Hint: Spread the pods over several nodes, \
                 or create a PodDisruptionBudget"
            ),
            FindingKind::Downtime(Cause::NoController) => {
                write!(f, "{workload} will end when {node} is drained, and no controller will start it again")
            }
            FindingKind::NoRoom { cpu_m, memory_bytes, lack, comes_back } => {
                let when = if *comes_back { "while" } else { "once" };
                write!(
                    f,
                    "{of_them} of {workload} will have no other node to run on {when} {node} is \
                     drained. "
                )?;
                match lack {
                    UnschedulableReason::Node => f.write_str(
                        "Every other node is cordoned or not Ready, lacks a required label, or has a taint \
                         that the pods do not tolerate",
                    ),
                    UnschedulableReason::Bound => write!(
                        f,
                        "A local volume or a scheduling rule limits the pods to certain nodes, and of these \
                         nodes only {node} is available"
                    ),
                    UnschedulableReason::Apart => f.write_str(
                        "The pods of this workload must not share a node, and every other suitable node \
                         already runs one of them",
                    ),
                    UnschedulableReason::Room { cpu_m: most_cpu_m, memory_bytes: most_bytes } => write!(
                        f,
                        "Each pod requests {}, but no other suitable node has more than {} free",
                        resources(*cpu_m, *memory_bytes),
                        resources(*most_cpu_m, *most_bytes)
                    ),
                }?;
                f.write_str(if *comes_back {
                    ". The pods stay pending until the drained node accepts pods again"
                } else {
                    ". The drained node leaves the cluster, so the pods stay pending until another node has \
                     room"
                })
            }
        }
    }
}

impl Display for Budget {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { name, rule, .. } = self;
        write!(f, "{name} ({rule})")
    }
}

/// Formats an amount of CPU and an amount of memory: `0.25 CPU and 128 MiB`. `cpu_m` is in
/// thousandths of a CPU.
fn resources(cpu_m: u64, memory_bytes: u64) -> String {
    let cpus = format!("{}.{:03}", cpu_m / 1000, cpu_m % 1000);
    let cpus = cpus.trim_end_matches('0').trim_end_matches('.');
    format!("{cpus} CPU and {} MiB", memory_bytes.div_ceil(1 << 20))
}
