//! The plans that operators sign, and the signatures that the coordinator has received for them.
//! The agents check these signatures themselves ([`liftlock_trust::approval`]); the coordinator
//! only stores and forwards them.

mod review;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{OnFailure, Plan, PlannedNode};
use liftlock_proto::rehearsal::Target;
use liftlock_proto::strategy::Part;
use liftlock_proto::v1;
use liftlock_trust::approval::{Hash, NodeAuthorization, Position, Signature, Signed, Tree};
use serde::{Deserialize, Serialize};

use crate::rollout::membership::rollback_steps;

/// The maximum number of package digests that operators can sign at once. The limit is needed
/// because every node receives all digests along with its signed steps.
pub const MAX_DIGESTS: usize = 256;

/// How far in the future a plan's timestamp may be, in milliseconds. The timestamp is the time of
/// the plan's first signature.
///
/// After a node has run a plan, it refuses all plans with an earlier timestamp. Without this limit,
/// a plan with a future timestamp would block all new plans until that time.
const CLOCK_SKEW_MS: u64 = 10 * 60 * 1000;

/// The data that operators sign. It consists of all plans of an upgrade path, and the values that
/// these plans share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Proposal {
    /// The plans, in the order in which they run.
    pub plans: Vec<Plan>,
    /// The signed values that apply to all plans, such as the hashes of the cluster's CA
    /// certificates.
    pub terms: Terms,
}

/// The values that operators sign in addition to the plans. They are not part of a plan's hash.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Terms {
    /// When the first operator signed, in milliseconds since the Unix epoch.
    pub proposed_at_ms: u64,
    /// The hashes of the cluster's CA certificates: `sha256:…`.
    pub cluster_ca: Vec<String>,
    /// The public key of each machine that joins the cluster. The key is used to encrypt the
    /// machine's join credentials (its invitation).
    pub invitation_keys: BTreeMap<String, String>,
    /// The SHA-256 of each Kubernetes package that nodes may install. An empty list allows every
    /// package.
    pub package_digests: Vec<String>,
}

impl Terms {
    /// Whether the timestamp of the first signature is too far in the future, compared with
    /// `now_ms`. Such a timestamp shows that a machine's clock is wrong.
    pub fn is_from_the_future(&self, now_ms: u64) -> bool {
        self.proposed_at_ms > now_ms.saturating_add(CLOCK_SKEW_MS)
    }
}

liftlock_proto::same_fields! {
    Proposal { plans: list, terms: nested }
    Terms { proposed_at_ms, cluster_ca, invitation_keys, package_digests }
}

impl Proposal {
    /// The hash that operators sign. It is the root of a Merkle tree that has one leaf (a
    /// [`NodeAuthorization`]) for each node in each plan.
    pub fn root(&self) -> Hash {
        self.tree().root()
    }

    /// What an operator signs for `liftlock plan --rehearse`: the preparation of the first plan. The
    /// signature allows no step that needs a lease, so nobody can use it for the upgrade.
    #[must_use]
    pub fn only_to_rehearse(mut self) -> Self {
        self.plans.truncate(1);
        for plan in &mut self.plans {
            plan.nodes.retain(|planned| Target::of(&planned.prepare).is_some());
            plan.nodes.iter_mut().for_each(|planned| planned.steps.clear());
        }
        self
    }

    /// The machines that these plans add to the cluster.
    fn joining(&self) -> impl Iterator<Item = &NodeName> {
        let nodes = self.plans.iter().flat_map(|plan| &plan.nodes);
        nodes.filter(|planned| planned.part() == Part::Join).map(|planned| &planned.name)
    }

    /// Every node of every plan. Each item is the plan's index in the path, the plan, and the node.
    fn nodes(&self) -> impl Iterator<Item = (usize, &Plan, &PlannedNode)> {
        let plans = self.plans.iter().enumerate();
        plans.flat_map(|(stop, plan)| plan.nodes.iter().map(move |planned| (stop, plan, planned)))
    }

    fn tree(&self) -> Tree {
        Tree::of(self.nodes().map(|(stop, plan, planned)| json(&self.share(stop, plan, planned))))
    }

    fn share(&self, stop: usize, plan: &Plan, planned: &PlannedNode) -> NodeAuthorization {
        let Terms { proposed_at_ms, cluster_ca, invitation_keys, package_digests } = &self.terms;
        let key = invitation_keys.get(planned.name.as_str()).filter(|_| planned.part() == Part::Join);
        NodeAuthorization {
            plan: plan.hash.clone(),
            position: Position { proposed_at_ms: *proposed_at_ms, stop },
            node: planned.name.clone(),
            prepare: planned.prepare.clone(),
            steps: planned.steps.clone(),
            rollback_steps: rollback_steps(plan, planned),
            rolls_back_on_failure: plan.policy.on_failure == OnFailure::RollBackCluster,
            cluster_ca: cluster_ca.clone(),
            invitation_key: key.cloned(),
            package_digests: package_digests.clone(),
        }
    }
}

/// Serialises a [`NodeAuthorization`] as JSON. This never fails, because JSON can express every
/// value of a `NodeAuthorization`.
fn json(share: &NodeAuthorization) -> Vec<u8> {
    serde_json::to_vec(share).unwrap_or_default()
}

/// A proposal with its signatures. The store keeps only the newest proposal.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Approved {
    /// The number of the rollout that runs the first plan of the proposal.
    first_rollout: u64,
    proposal: Proposal,
    /// The verified signatures, oldest first.
    pub signatures: Vec<Received>,
    /// The proposal's Merkle tree. It is cached, because computing it is slow for thousands of
    /// nodes.
    #[serde(skip)]
    tree: OnceLock<Tree>,
    /// The position in the tree of each node's leaf, by the index of the plan and the node.
    #[serde(skip)]
    leaves: OnceLock<BTreeMap<(usize, NodeName), usize>>,
}

/// A signature that an operator has sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Received {
    /// The operator's name.
    pub operator: String,
    /// The signature in the form in which it is forwarded to agents.
    pub signature: Signature,
    /// The statement that the operator has signed.
    pub signed: Signed,
}

impl Approved {
    /// Creates the record for a proposal that has no signatures yet. `first_rollout` is the number
    /// of the rollout that runs the proposal's first plan.
    pub fn new(first_rollout: u64, proposal: Proposal) -> Self {
        Self {
            first_rollout,
            proposal,
            signatures: Vec::new(),
            tree: OnceLock::new(),
            leaves: OnceLock::new(),
        }
    }

    /// Returns a copy that has the same plans, the given [`Terms`] and no signatures.
    #[must_use]
    pub fn with_terms(&self, terms: Terms) -> Self {
        Self::new(self.first_rollout, Proposal { plans: self.proposal.plans.clone(), terms })
    }

    /// What the operators sign.
    pub fn proposal(&self) -> &Proposal {
        &self.proposal
    }

    /// The hash that operators sign (see [`Proposal::root`]).
    pub fn root(&self) -> Hash {
        self.tree().root()
    }

    /// Returns the index of `plan` in the proposal. A proposal is the list of plans that operators
    /// are asked to sign. `rollout` is the number of the plan's rollout.
    ///
    /// Returns `None` if the proposal has no plan for this rollout, or if its plan differs from
    /// `plan`. For example, the plans differ if a node has left the cluster since the proposal was
    /// made.
    pub fn stop_of(&self, rollout: u64, plan: &Plan) -> Option<usize> {
        let stop = usize::try_from(rollout.checked_sub(self.first_rollout)?).ok()?;
        (self.proposal.plans.get(stop)?.hash == plan.hash).then_some(stop)
    }

    /// Returns the proof that operators have signed this node's steps. `stop` is the index of the
    /// plan that contains the steps. The node's agent checks the proof.
    pub fn approval(&self, stop: usize, node: &NodeName) -> Option<v1::Approval> {
        let leaves = self.leaves.get_or_init(|| {
            self.proposal.nodes().map(|(stop, _, planned)| (stop, planned.name.clone())).zip(0..).collect()
        });
        let (index, plan) = (*leaves.get(&(stop, node.clone()))?, self.proposal.plans.get(stop)?);
        let earlier: usize = self.proposal.plans.iter().take(stop).map(|plan| plan.nodes.len()).sum();
        let planned = plan.nodes.get(index.checked_sub(earlier)?)?;
        Some(v1::Approval {
            share: json(&self.proposal.share(stop, plan, planned)),
            proof: self.tree().proof(index),
            signatures: self.signatures.iter().map(|received| received.signature.clone().into()).collect(),
        })
    }

    fn tree(&self) -> &Tree {
        self.tree.get_or_init(|| self.proposal.tree())
    }
}
