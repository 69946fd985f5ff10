//! The events that change a rollout, and the errors that are returned if an event does not fit the
//! rollout's state.

use std::borrow::Cow;

use liftlock_proto::blocked::DrainOptions;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::Purpose;
use liftlock_proto::workload::WorkloadHealth;

use super::conduct::Conduct;
use super::hooks::{Moment, Target};
use super::{Lease, Progress, Timings};
use crate::cluster::edits::RewrittenFiles;

/// An event that changes a rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A node finished its preparation, or failed to prepare.
    PrepareReported {
        /// The node's name.
        node: NodeName,
        /// The error message, if the preparation failed.
        failure: Option<String>,
    },
    /// A lease is granted. This event is stored before the lease is sent.
    LeaseGranted {
        /// The node that gets the lease.
        node: NodeName,
        /// The lease.
        lease: Lease,
        /// What the lease is for, such as an upgrade or a rollback.
        purpose: Purpose,
        /// The time at which the lease is granted, in milliseconds since the Unix epoch. During a
        /// soak time, the value follows a monotonic clock, so that a change of the system time
        /// cannot shorten or extend the soak time.
        soak_time_ms: u64,
        /// What is currently known about the files that kubeadm overwrites on this node; empty if
        /// nothing is known.
        files: RewrittenFiles,
    },
    /// A step started or ended.
    StepReported {
        /// The node that reported the step.
        node: NodeName,
        /// The lease under which the step runs.
        token: FencingToken,
        /// The step's index and attempt number.
        progress: Progress,
    },
    /// A lease ended.
    LeaseEnded {
        /// The node that held the lease.
        node: NodeName,
        /// The lease's fencing token.
        token: FencingToken,
        /// The error message, if the lease failed.
        failure: Option<String>,
        /// The duration of each part of the lease.
        timings: Timings,
        /// The time at which the end of the lease was recorded, in milliseconds since the Unix
        /// epoch.
        at_ms: u64,
    },
    /// A worker's drain timed out because evictions were refused. The worker is skipped, as the
    /// plan specifies for a blocked drain.
    DrainBlocked {
        /// The node that held the lease.
        node: NodeName,
        /// The lease's fencing token.
        token: FencingToken,
        /// What blocks the drain.
        failure: String,
        /// The duration of each part of the lease.
        timings: Timings,
        /// The time at which the end of the lease was recorded, in milliseconds since the Unix
        /// epoch.
        at_ms: u64,
    },
    /// An agent reported a lease that is missing from the store, because the store was restored
    /// from an older copy.
    LeaseFound {
        /// The node that reported the lease.
        node: NodeName,
        /// The lease that the agent reported. Its real start time is unknown, so the time of the
        /// report is used instead.
        lease: Lease,
    },
    /// The certificate of a node that holds a lease was revoked. The node can no longer renew the
    /// lease or report anything.
    HolderDismissed {
        /// The node's name.
        node: NodeName,
        /// The fencing token of the lease that the node held.
        token: FencingToken,
        /// The time at which the certificate was revoked, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
    /// A worker's Node was deleted and its agent is no longer connected, for example after an
    /// autoscaler removed the machine.
    NodeGone {
        /// The node's name.
        node: NodeName,
        /// The time at which the coordinator noticed the deletion, in milliseconds since the Unix
        /// epoch.
        at_ms: u64,
    },
    /// An operator paused the rollout.
    Paused,
    /// An operator resumed the rollout.
    Resumed,
    /// An operator aborted the rollout.
    Aborted {
        /// The time at which the operator aborted the rollout, in milliseconds since the Unix
        /// epoch.
        at_ms: u64,
    },
    /// A rollback ended before every node was rolled back. Either an operator aborted a stuck
    /// rollback, or the coordinator was restored from an older copy.
    RollbackGivenUp {
        /// The time at which the rollback ended, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
    /// An operator ordered a retry of a failed node. The node will get another lease.
    Retried {
        /// The node's name.
        node: NodeName,
    },
    /// Like [`Self::Retried`], with more options for the node's drain.
    RetriedWith {
        /// The node's name.
        node: NodeName,
        /// The options. They stay in effect for later retries of this node.
        options: DrainOptions,
    },
    /// The first node is about to get its lease.
    HealthRecorded {
        /// The workloads as they are now; empty if they are unknown.
        now: Vec<WorkloadHealth>,
    },
    /// An operator has agreed that the rollout continues although workloads have lost pods.
    HarmAccepted {
        /// These workloads as they are now. `None` if their health is unknown: the rollout then no
        /// longer compares any workload.
        worse: Option<Vec<WorkloadHealth>>,
    },
    /// An operator has agreed that a node goes down although storage is degraded.
    StorageAccepted {
        /// The node's name.
        node: NodeName,
    },
    /// Settings were changed on a node after the rollout started. An operator has agreed that the
    /// node's upgrade may overwrite these changes.
    LossAccepted {
        /// The node's name.
        node: NodeName,
    },
    /// An operator ordered a rollback.
    RollbackOrdered {
        /// The node to roll back, or `None` for every changed node.
        node: Option<NodeName>,
    },
    /// An operator ordered a rollback even if etcd loses its quorum, or accepted that for one that waits.
    RollbackOrderedDespiteOutage {
        /// The node to roll back, or `None` for every changed node.
        node: Option<NodeName>,
    },
    /// The rollout for the path's next stop has started. The store saves this event together with
    /// the new rollout.
    NextStopStarted {
        /// The time at which the next rollout starts, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
    /// An operator changed the maintenance windows, alerts or hooks.
    Edited {
        /// The new maintenance windows, alerts and hooks.
        conduct: Conduct,
    },
    /// A hook is about to be called. This event is stored before the call.
    HookBegan {
        /// The point in the rollout at which the hook is due, such as before a certain node.
        moment: Moment,
        /// The command or URL that is called for this hook.
        target: Target,
        /// The time at which the call of the hook starts, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
    /// A hook ended.
    HookEnded {
        /// The point in the rollout that triggered the hook, such as "before the upgrade of node
        /// w1".
        moment: Moment,
        /// The command or URL that the hook calls.
        target: Target,
        /// The error message, if the hook failed.
        failure: Option<String>,
        /// The time at which the hook ended, in milliseconds since the Unix epoch.
        at_ms: u64,
    },
    /// The rollout to the next stop cannot start, because the cluster is not in the state that the
    /// stop's plan expects. An operator must decide how to continue.
    NextStopRefused {
        /// A message that says how the cluster differs from the expected state, and what to do.
        why: String,
    },
}

/// The reason why an event cannot be applied to the rollout. The rollout stays unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransitionError {
    /// The plan does not contain the node.
    #[error("node {node} is not in plan {plan}. Hint: `liftlock status` lists the plan's nodes")]
    UnknownNode {
        /// The node name that the plan does not contain.
        node: NodeName,
        /// The plan's ID.
        plan: String,
    },
    /// The node no longer holds the lease with this fencing token.
    #[error(
        "lease {token} of node {node} has ended, so the node must not start another step. Note: \
         {present}"
    )]
    StaleToken {
        /// The node's name.
        node: NodeName,
        /// The fencing token of the lease that the node no longer holds.
        token: FencingToken,
        /// The part of the error message that names the node's current lease: `The node now holds
        /// lease 7` or `The node holds no lease now`.
        present: String,
    },
    /// The node cannot get a lease now, for example because too many nodes of its pool are already
    /// unavailable.
    #[error("node {node} cannot get a lease now. Cause: {why}")]
    NotLeasable {
        /// The node's name.
        node: NodeName,
        /// Why the node cannot get a lease.
        why: String,
    },
    /// A Node that the rollout needs no longer exists.
    #[error(
        "the rollout cannot continue, because the Node {node} was deleted. Note: The node's state in the \
         rollout was \"{state}\". Hint: See `liftlock status`"
    )]
    Needed {
        /// The node's name.
        node: NodeName,
        /// The name of the node's state.
        state: &'static str,
    },
    /// Only a node that failed or was rolled back can be retried.
    #[error(
        "node {node} cannot be retried, because its state is \"{state}\". Note: Only a node that failed or \
         was rolled back can be retried. Hint: `liftlock status` shows the state of each node"
    )]
    NotFailed {
        /// The node's name.
        node: NodeName,
        /// The name of the node's state.
        state: &'static str,
    },
    /// A rollback is impossible, for example because nothing was changed or because later nodes
    /// depend on this node.
    #[error("{what} cannot be rolled back. Cause: {why}")]
    NotToRollBack {
        /// What cannot be rolled back: `node w1`, or `the cluster`.
        what: String,
        /// Why the rollback is impossible, and what to do.
        why: String,
    },
    /// The rollout has ended and accepts no more events.
    #[error(
        "the rollout of plan {plan} has ended. Hint: `liftlock status` shows how it ended, and how to continue"
    )]
    Final {
        /// The plan's ID.
        plan: String,
    },
    /// The current state of the rollout does not allow this event. For example, a rollout cannot
    /// resume if it is not paused.
    #[error("cannot {what}. Cause: {why}")]
    NotNow {
        /// The action that is refused, such as `pause this rollout`.
        what: &'static str,
        /// The reason for the refusal.
        why: Cow<'static, str>,
    },
}
