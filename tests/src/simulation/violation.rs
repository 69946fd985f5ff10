//! The invariants, and the report of a broken one.

use std::fmt;

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant that was broken.
    pub law: Law,
    /// A description of the behaviour that broke the invariant.
    pub seen: String,
}

/// The invariants. The comment on each variant describes a violation of that invariant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Law {
    /// Several nodes have a lease at the same time, and not all of them are workers that may be
    /// upgraded in parallel.
    OneLease,
    /// A worker gets a lease although its pool has too many unavailable workers.
    Budget,
    /// A worker gets a lease too early: its pool's canaries are not all upgraded yet, or their soak
    /// time is not over.
    CanaryFirst,
    /// A worker gets a lease although some control plane is not upgraded yet.
    ControlPlanesFirst,
    /// The rollout must pause after a pool, but a worker of another pool gets a lease before an
    /// operator has resumed the rollout.
    PauseKept,
    /// A node gets a lease although the failures exceed the failure budget.
    FailuresBorne,
    /// A node was skipped because its drain was blocked, and another node gets a lease before the
    /// skipped node is rolled back.
    PutBackFirst,
    /// A node gets a lease outside of the maintenance windows.
    InWindow,
    /// A node gets a lease although the `before-plan` hook or the node's `before-node` hook has not
    /// succeeded yet.
    HookFirst,
    /// A node gets a lease while an alert fires or Prometheus does not answer.
    AlertsHeard,
    /// `liftlock edit` changes more than the maintenance windows, alerts and hooks of the rollout.
    EditsConduct,
    /// A plan is never applied, although nothing prevents it.
    Applied,
    /// A skipped node is not reported as skipped, or was not restored to its earlier state.
    PassedOver,
    /// A control plane joins or leaves, and as a result etcd loses its quorum or has two members
    /// with the same name.
    Quorum,
    /// A node leaves before its replacement is Ready.
    NewBeforeOld,
    /// A new lease gets a fencing token that is lower than or equal to the token of a lease that
    /// has already started. Or two leases have the same token.
    TokensRise,
    /// The coordinator sends a lease that it has never stored.
    LeaseDurable,
    /// A node is changed under an old lease after any node was changed under a newer lease. This is
    /// allowed only if the two nodes are workers that may be upgraded in parallel.
    StaleLease,
    /// A node is changed under an expired lease.
    LapsedLease,
    /// A node is changed without a durable record in its journal.
    IntentFirst,
    /// A node is changed before its backup exists.
    BackupFirst,
    /// A backup is removed while the node holds a lease, or while some node is not upgraded yet.
    BackupsStay,
    /// kubeadm starts while a static pod manifest is missing.
    ManifestsBack,
    /// Liftlock uncordons a node that an operator had cordoned.
    Cordons,
    /// A rollout waits for an operator's decision, although no fault makes one necessary.
    AsksNobody,
    /// A rollout never ends.
    Ends,
    /// A node's final state differs from the state that the rollout reports.
    EndIsTrue,
    /// Liftlock's code panics.
    NoPanic,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.law, self.seen)
    }
}
