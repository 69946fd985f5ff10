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
    /// Violated if several nodes hold leases at once when this is not allowed. Simultaneous leases
    /// are allowed only for workers of the same pool and zone, up to the pool's limit.
    OneLease,
    /// Violated if a worker gets a lease although its pool has too many unavailable workers.
    Budget,
    /// Violated if a worker gets a lease before all canaries of its pool are upgraded, or before
    /// their soak time is over.
    CanaryFirst,
    /// Violated if a worker gets a lease before all control planes are upgraded.
    ControlPlanesFirst,
    /// Violated if a worker gets a lease during a planned pause between pools. The pause lasts
    /// until an operator resumes the rollout.
    PauseKept,
    /// Violated if a node gets a lease while the failure budget is exceeded.
    FailuresBorne,
    /// Violated if another node gets a lease before a skipped node is rolled back. A skipped node
    /// is one that the rollout left out because its drain was blocked.
    PutBackFirst,
    /// Violated if a node gets a lease outside of the maintenance windows.
    InWindow,
    /// Violated if a node gets a lease before these two hooks have succeeded: `before-plan`, and
    /// the node's `before-node`.
    HookFirst,
    /// Violated if a node gets a lease while an alert fires or while Prometheus does not answer.
    AlertsHeard,
    /// Violated if `liftlock edit` changes anything other than the rollout's maintenance windows,
    /// alerts and hooks.
    EditsConduct,
    /// Violated if the rollout of a plan never starts, although nothing prevents it.
    Applied,
    /// Violated if the rollout skips a node, but does not report the skip or does not restore the
    /// node's earlier state.
    PassedOver,
    /// Violated if etcd loses its quorum when a control plane joins or leaves. Also violated if two
    /// etcd members then have the same name, or if Liftlock stops a member that the quorum needs.
    Quorum,
    /// Violated if a node leaves the cluster before its replacement is Ready.
    NewBeforeOld,
    /// Violated if a new lease reuses a fencing token, or has a lower token than a lease that has
    /// already started.
    TokensRise,
    /// Violated if the coordinator sends a lease that it has never stored.
    LeaseDurable,
    /// Violated if an agent changes its node under an outdated lease. A lease is outdated once any
    /// node has been changed under a newer lease. This rule does not apply to workers that may be
    /// upgraded in parallel.
    StaleLease,
    /// Violated if a node is changed under an expired lease.
    LapsedLease,
    /// Violated if a node is changed before the journal entry for that change is on disk.
    IntentFirst,
    /// Violated if a node is changed before its backup exists.
    BackupFirst,
    /// Violated if a backup is removed too early: while its node still holds a lease, or before all
    /// nodes are upgraded.
    BackupsStay,
    /// Violated if kubeadm starts while a static pod manifest is missing.
    ManifestsBack,
    /// Violated if Liftlock uncordons a node that an operator had cordoned.
    Cordons,
    /// Violated if a drain evicts the last ready pod of an app while another pod is starting.
    LastPodStays,
    /// Violated if the running programs break the version skew policy.
    Skew,
    /// Violated if a rollout waits for an operator's decision, although no fault justifies this.
    AsksNobody,
    /// Violated if a rollout never ends.
    Ends,
    /// Violated if the rollout reports the wrong final state for a node.
    EndIsTrue,
    /// Violated if something that a person has set is lost without a rollback.
    EditsStay,
    /// Violated if a rollback loses what a person has set during the rollout, and has not named it.
    RollbackKeepsEdits,
    /// Violated if a rollout changes a node without a new backup, or if its rollback goes back to
    /// a state from before the rollout's start.
    OwnBackup,
    /// Violated if a rollout is done, but work that the operator has asked for did not run in it.
    WorkRan,
    /// Violated if an undo takes the API servers to another version than they had before the upgrade.
    UndoReturns,
    /// Violated if the commands in Liftlock's hints lead to no end, although all faults are over.
    HintsLeadOn,
    /// Violated if Liftlock's code panics.
    NoPanic,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.seen)
    }
}

impl Invariant {
    /// The violation of this invariant by the behaviour `seen`.
    pub(super) fn broken(self, seen: impl Into<String>) -> Violation {
        Violation { invariant: self, seen: seen.into() }
    }
}
