//! What a step may know about the plan's other steps. The journal files their states by name, and
//! only this file spells those names.

use std::marker::PhantomData;

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_proto::workload::WorkloadHealth;
use serde::de::DeserializeOwned;

/// A step that captures a `State` before it starts.
pub(crate) struct Earlier<State>(&'static str, PhantomData<State>);

/// Captures the workloads that it displaces. A plain drain and earlier releases capture none.
pub(crate) const DRAIN: Earlier<Option<Vec<WorkloadHealth>>> = Earlier("drain", PhantomData);
pub(crate) const ETCD_SNAPSHOT: Earlier<()> = Earlier("etcd-snapshot", PhantomData);
/// Starts only if the operator has left the external etcd to Liftlock.
pub(crate) const EXTERNAL_ETCD_SNAPSHOT: Earlier<()> = Earlier("external-etcd-snapshot", PhantomData);
pub(crate) const KUBEADM_JOIN: Earlier<()> = Earlier("kubeadm-join", PhantomData);
pub(crate) const KUBEADM_RESET: Earlier<()> = Earlier("kubeadm-reset", PhantomData);
pub(crate) const RESTART_KUBELET: Earlier<()> = Earlier("restart-kubelet", PhantomData);
/// Captures whether Liftlock had cordoned the node.
pub(crate) const RESTORE_SCHEDULABILITY: Earlier<bool> = Earlier("restore-schedulability", PhantomData);

/// The steps that change nothing that a backup holds.
const BEFORE_CHANGES: [&str; 6] = [
    "etcd-quorum-gate",
    "etcd-snapshot",
    "external-etcd-snapshot",
    "back-up-node",
    "run-hooks-before",
    "seal-protected-paths",
];

impl<State: DeserializeOwned> Earlier<State> {
    /// Whether the step has started under any lease of this plan.
    pub(crate) fn has_started(&self, cx: &Context) -> bool {
        cx.captured.contains_key(self.0)
    }

    /// `None` if the step has not started.
    pub(crate) fn state(&self, cx: &Context) -> Result<Option<State>, StepFailure> {
        Ok(cx.captured.get(self.0).map(State::deserialize).transpose()?)
    }
}

/// Whether a backup that is made now would hold changes of this plan.
pub(crate) fn have_changed_the_node(cx: &Context) -> bool {
    cx.captured.keys().any(|step| !BEFORE_CHANGES.contains(&step.as_str()))
}
