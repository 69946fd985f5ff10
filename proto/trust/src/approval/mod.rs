//! Signed plans. An agent can be configured with operators' keys. It then runs only steps that
//! these operators have signed. So whoever controls the coordinator cannot invent steps.
//!
//! A [`NodeAuthorization`] is one node's part of a plan. The hashes of all these parts in an
//! upgrade path form a Merkle [`Tree`], and operators sign the root of this tree. To check a
//! signature, an agent needs only its own part and a few hashes, even in a cluster with thousands
//! of nodes.

mod signature;
mod tree;

use std::collections::BTreeSet;

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Purpose;
use liftlock_proto::step::Step;
use liftlock_proto::v1;
use serde::{Deserialize, Serialize};
pub use signature::{NAMESPACE, Signature, Signed, statement};
pub use tree::{Hash, Tree};

pub use crate::ssh::fingerprint;

/// The maximum number of signatures for one upgrade path.
pub const MAX_SIGNATURES: usize = 64;

/// Everything that one node may do under one signed plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeAuthorization {
    /// The plan's hash.
    pub plan: String,
    /// The position of this plan in the sequence of all signed plans.
    pub position: Position,
    /// The node that may run the steps.
    pub node: NodeName,
    /// The steps that prepare the node.
    pub prepare: Vec<Step>,
    /// The steps that the node runs while it holds its lease.
    pub steps: Vec<Step>,
    /// The steps that the node runs in a rollback. If this is `None`, a rollback simply undoes the
    /// steps of the upgrade.
    pub rollback_steps: Option<Vec<Step>>,
    /// Whether the plan requires a rollback of the whole cluster after any failure.
    pub rolls_back_on_failure: bool,
    /// The hashes of the cluster's CA certificates: `sha256:…`.
    pub cluster_ca: Vec<String>,
    /// The public key for encrypting the node's `kubeadm join` credentials. `None` if the node does
    /// not join the cluster.
    pub invitation_key: Option<String>,
    /// The SHA-256 of each Kubernetes package that the node may install. If the list is empty, all
    /// packages are allowed.
    pub package_digests: Vec<String>,
}

/// The position of a plan in the sequence of all signed plans. After a node has run a plan, the
/// node refuses all plans with an earlier position, because they would install older packages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Position {
    /// When the upgrade path was first signed, in milliseconds since the Unix epoch.
    pub proposed_at_ms: u64,
    /// The index of the plan in its upgrade path, counted from 0.
    pub stop: usize,
}

/// The kind of work that the coordinator orders a node to do under a signed plan. The kind
/// determines which signatures the node requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Prepare the node, or run the steps that upgrade it.
    Upgrade,
    /// Undo the steps of an upgrade that has failed or was interrupted. This is allowed even after
    /// the signatures have expired, so that no node stays half upgraded.
    UndoUnfinished,
    /// A rollback that the plan's policy requires after a failure.
    RollBackOnFailure,
    /// A rollback that an operator has ordered. Such a rollback needs an additional signature, so
    /// the coordinator cannot start one without an operator.
    RollBackOnOrder,
}

impl Work {
    /// Returns the kind of rollback.
    ///
    /// Set `undoes_finished` if the node has completed all its steps. Also set it if the rollback
    /// has its own steps ([`NodeAuthorization::rollback_steps`]), such as the removal of a new
    /// node.
    ///
    /// `on_failure` is true if the plan's failure policy is to roll back the whole cluster.
    pub fn rollback(undoes_finished: bool, on_failure: bool) -> Self {
        match (undoes_finished, on_failure) {
            (false, _) => Self::UndoUnfinished,
            (true, true) => Self::RollBackOnFailure,
            (true, false) => Self::RollBackOnOrder,
        }
    }
}

/// The operators whose signatures a node requires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signers {
    /// The [`fingerprint`] of each operator's key.
    pub keys: BTreeSet<String>,
    /// How many different keys must sign an upgrade; at least 1.
    pub required: usize,
}

/// The error returned if a plan or rollback lacks the valid signatures that the node requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    /// Too few operators have signed the upgrade.
    #[error(
        "the plan has too few valid signatures{}. The node's agent.toml requires {required}, but the plan \
         has {valid}. Hint: To sign the plan, run `liftlock approve --sign KEY`",
        if *expired { ", because a signature has expired" } else { "" }
    )]
    Upgrade {
        /// The number of signatures that the node requires.
        required: usize,
        /// The number of valid signatures.
        valid: usize,
        /// True if the upgrade has an expired signature from a trusted key.
        expired: bool,
    },
    /// No operator has signed the rollback.
    #[error("the rollback needs a valid signature. Hint: Run `liftlock approve --rollback --sign KEY`")]
    Rollback,
}

impl Signers {
    /// Checks whether `signatures` allow `work` at the time `now_ms` (in milliseconds since the
    /// Unix epoch). Signatures of unknown keys do not count, and each key counts once.
    pub fn check(&self, work: Work, signatures: &[Signed], now_ms: u64) -> Result<(), SignatureError> {
        let count = |purpose: Purpose, at_ms: u64| {
            let valid = signatures.iter().filter(|one| one.purpose == purpose && at_ms < one.expires_at_ms);
            valid.filter_map(|one| self.keys.get(&one.key)).collect::<BTreeSet<_>>().len()
        };
        let (valid, ever, required) =
            (count(Purpose::Raise, now_ms), count(Purpose::Raise, 0), self.required);
        let rollback_is_signed = count(Purpose::RollBack, now_ms) > 0;
        match work {
            Work::Upgrade | Work::RollBackOnFailure if valid >= required => Ok(()),
            Work::Upgrade => Err(SignatureError::Upgrade { required, valid, expired: ever > valid }),
            _ if ever < required => Err(SignatureError::Upgrade { required, valid, expired: false }),
            Work::UndoUnfinished => Ok(()),
            Work::RollBackOnFailure | Work::RollBackOnOrder if rollback_is_signed => Ok(()),
            Work::RollBackOnFailure | Work::RollBackOnOrder => Err(SignatureError::Rollback),
        }
    }
}

impl From<Signers> for v1::Signers {
    fn from(Signers { keys, required }: Signers) -> Self {
        Self { keys: keys.into_iter().collect(), required: required.try_into().unwrap_or(u32::MAX) }
    }
}

impl From<v1::Signers> for Signers {
    fn from(v1::Signers { keys, required }: v1::Signers) -> Self {
        Self { keys: keys.into_iter().collect(), required: required.try_into().unwrap_or(usize::MAX) }
    }
}

/// Reads the node's part of a signed plan (its [`NodeAuthorization`]) from `approval`, and verifies
/// the signatures. Returns the `NodeAuthorization` and the signatures that are valid for it. The
/// caller must still [check](Signers::check) that the signing keys are trusted.
pub fn open(approval: &v1::Approval) -> Result<(NodeAuthorization, Vec<Signed>), String> {
    let share = serde_json::from_slice(&approval.share).map_err(|error| error.to_string())?;
    let root = tree::root_from(&approval.share, &approval.proof);
    let signatures = approval.signatures.iter().take(MAX_SIGNATURES).cloned();
    let signed = signatures.filter_map(|one| Signature::try_from(one).ok()?.verify(&root));
    Ok((share, signed.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signed(key: &str, purpose: Purpose, expires_at_ms: u64) -> Signed {
        Signed { key: key.to_owned(), purpose, expires_at_ms }
    }

    fn two_of_three() -> Signers {
        Signers { keys: ["alice", "bob", "carol"].map(str::to_owned).into(), required: 2 }
    }

    // Invariant: SIGN-2
    #[test]
    fn upgrade_needs_unexpired_signatures_from_distinct_trusted_keys() {
        let (alice, bob) = (signed("alice", Purpose::Raise, 100), signed("bob", Purpose::Raise, 50));
        let check = |signatures: &[Signed], now_ms| two_of_three().check(Work::Upgrade, signatures, now_ms);
        let one = |expired| Err(SignatureError::Upgrade { required: 2, valid: 1, expired });
        assert_eq!(check(&[alice.clone(), bob.clone()], 49), Ok(()));
        assert_eq!(check(&[alice.clone(), bob], 50), one(true));
        assert_eq!(check(&[alice.clone(), signed("alice", Purpose::Raise, 99)], 0), one(false));
        assert_eq!(check(&[alice.clone(), signed("mallory", Purpose::Raise, 99)], 0), one(false));
        assert_eq!(check(&[alice, signed("bob", Purpose::RollBack, 99)], 0), one(false));
    }

    #[test]
    fn expired_signatures_still_allow_undoing_an_unfinished_upgrade() {
        let upgrade = [signed("alice", Purpose::Raise, 10), signed("bob", Purpose::Raise, 10)];
        let rollback = [signed("carol", Purpose::RollBack, 100)];
        let both = [upgrade.as_slice(), &rollback].concat();
        let allows =
            |work, signatures: &[Signed], now_ms| two_of_three().check(work, signatures, now_ms).is_ok();
        assert!(allows(Work::UndoUnfinished, &upgrade, 20));
        assert!(
            allows(Work::RollBackOnFailure, &upgrade, 5) && !allows(Work::RollBackOnFailure, &upgrade, 20)
        );
        assert!(!allows(Work::RollBackOnOrder, &upgrade, 5));
        for work in [Work::UndoUnfinished, Work::RollBackOnFailure, Work::RollBackOnOrder] {
            assert!(allows(work, &both, 20) && !allows(work, &rollback, 20), "{work:?}");
        }
        assert!(!allows(Work::RollBackOnOrder, &both, 100));
    }
}
