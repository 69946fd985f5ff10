//! The invariants that the simulation checks, and the type that describes a violation.

use std::fmt;

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant that was broken.
    pub invariant: Invariant,
    /// A description of the behaviour that broke the invariant.
    pub seen: String,
}

/// The invariants. The comment on each variant describes a violation of that invariant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// Several nodes hold leases at once without being allowed to. Simultaneous leases are allowed
    /// only for workers of the same pool and zone, up to the pool's limit.
    OneLease,
    /// A worker gets a lease although its pool has too many unavailable workers.
    Budget,
    /// A worker gets a lease too early: its pool's canaries are not all upgraded yet, or their soak
    /// time is not over.
    CanaryFirst,
    /// Violated if a worker gets a lease before all control planes are upgraded.
    ControlPlanesFirst,
    /// Violated if a worker gets a lease during a planned pause between pools. The pause lasts
    /// until an operator resumes the rollout.
    PauseKept,
    /// Violated if a node gets a lease while the failure budget is exceeded.
    FailuresBorne,
    /// The rollout skipped a node because the node's drain was blocked. Another node then got a
    /// lease before the skipped node was rolled back.
    PutBackFirst,
    /// A node gets a lease outside of the maintenance windows.
    InWindow,
    /// Violated if a node gets a lease before these two hooks have succeeded: `before-plan`, and
    /// the node's `before-node`.
    HookFirst,
    /// Violated if a node gets a lease while an alert fires or while Prometheus does not answer.
    AlertsHeard,
    /// `liftlock edit` changes a part of the rollout that it must not change. It may change only
    /// the maintenance windows, alerts and hooks.
    EditsConduct,
    /// The rollout of a plan never starts, although nothing prevents it.
    Applied,
    /// Violated if the rollout skips a node but does not report this, or does not restore the
    /// node's earlier state.
    PassedOver,
    /// A control plane joins or leaves, and as a result etcd loses its quorum or has two members
    /// with the same name.
    Quorum,
    /// Violated if a node leaves the cluster before its replacement is Ready.
    NewBeforeOld,
    /// A new lease reuses a fencing token, or has a lower token than a lease that has already
    /// started.
    TokensRise,
    /// Violated if the coordinator sends a lease that it has never stored.
    LeaseDurable,
    /// Violated if a node is changed under an older lease after a newer lease has changed any node.
    /// This rule does not apply to workers that may be upgraded in parallel.
    StaleLease,
    /// A node is changed under an expired lease.
    LapsedLease,
    /// Violated if a node is changed before the journal entry for that change is on disk.
    IntentFirst,
    /// Violated if a node is changed before its backup exists.
    BackupFirst,
    /// Violated if a backup is removed too early: while its node still holds a lease, or before all
    /// nodes are upgraded.
    BackupsStay,
    /// kubeadm starts while a static pod manifest is missing.
    ManifestsBack,
    /// Violated if Liftlock uncordons a node that an operator had cordoned.
    Cordons,
    /// A rollout waits for an operator's decision, although no fault justifies this.
    AsksNobody,
    /// A rollout never ends.
    Ends,
    /// The rollout reports the wrong final state for a node.
    EndIsTrue,
    /// Liftlock's code panics.
    NoPanic,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.seen)
    }
}
