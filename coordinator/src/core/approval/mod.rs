//! What operators sign, and the signatures that a path has. The agents check these signatures
//! themselves ([`liftlock_proto::approval`]); the coordinator only stores and forwards them.

mod review;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use liftlock_proto::approval::{Hash, Position, Share, Signature, Signed, Tree};
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{OnFailure, Plan, PlannedNode};
use liftlock_proto::strategy::Part;
use liftlock_proto::v1;
use serde::{Deserialize, Serialize};

use crate::core::rollout::membership::steps_back;

/// The largest number of package digests in one proposal. Every node's share contains all of them.
pub const MOST_DIGESTS: usize = 256;

/// What operators sign: the plans of a path, and the terms for all of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Proposal {
    /// The plans in their order.
    pub plans: Vec<Plan>,
    /// The terms for all plans.
    pub terms: Terms,
}

/// What operators sign in addition to plans. These values are not part of a plan's hash.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Terms {
    /// When the first operator signed, in milliseconds since the Unix epoch.
    pub proposed_at_ms: u64,
    /// The hashes of the cluster's CA certificates: `sha256:…`.
    pub cluster_ca: Vec<String>,
    /// For each machine that joins, the key to which its invitation is encrypted.
    pub invitation_keys: BTreeMap<String, String>,
    /// The SHA-256 of each package of Kubernetes that nodes may install. Empty allows all.
    pub package_digests: Vec<String>,
}

liftlock_proto::same_fields! {
    Proposal { plans: list, terms: nested }
    Terms { proposed_at_ms, cluster_ca, invitation_keys, package_digests }
}

impl Proposal {
    /// The root of the tree of all shares. Operators sign this hash.
    pub fn root(&self) -> Hash {
        self.tree().root()
    }

    /// The machines that join under these plans.
    fn joining(&self) -> impl Iterator<Item = &NodeName> {
        let nodes = self.plans.iter().flat_map(|plan| &plan.nodes);
        nodes.filter(|planned| planned.part() == Part::Join).map(|planned| &planned.name)
    }

    /// Every node of every plan, with the plan and its place in the path.
    fn nodes(&self) -> impl Iterator<Item = (usize, &Plan, &PlannedNode)> {
        let plans = self.plans.iter().enumerate();
        plans.flat_map(|(stop, plan)| plan.nodes.iter().map(move |planned| (stop, plan, planned)))
    }

    fn tree(&self) -> Tree {
        Tree::of(self.nodes().map(|(stop, plan, planned)| json(&self.share(stop, plan, planned))))
    }

    fn share(&self, stop: usize, plan: &Plan, planned: &PlannedNode) -> Share {
        let Terms { proposed_at_ms, cluster_ca, invitation_keys, package_digests } = &self.terms;
        let key = invitation_keys.get(planned.name.as_str()).filter(|_| planned.part() == Part::Join);
        Share {
            plan: plan.hash.clone(),
            position: Position { proposed_at_ms: *proposed_at_ms, stop },
            node: planned.name.clone(),
            prepare: planned.prepare.clone(),
            steps: planned.steps.clone(),
            rollback_steps: steps_back(plan, planned),
            rolls_back_on_failure: plan.policy.on_failure == OnFailure::RollBackCluster,
            cluster_ca: cluster_ca.clone(),
            invitation_key: key.cloned(),
            package_digests: package_digests.clone(),
        }
    }
}

/// A share has no value that JSON cannot express, so this never fails.
fn json(share: &Share) -> Vec<u8> {
    serde_json::to_vec(share).unwrap_or_default()
}

/// A proposal with its signatures. The store keeps only the newest one.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Approved {
    /// The number of the rollout of the proposal's first plan.
    first_rollout: u64,
    proposal: Proposal,
    /// The verified signatures, oldest first.
    pub signatures: Vec<Received>,
    /// This is computed once, because it takes long for thousands of nodes.
    #[serde(skip)]
    tree: OnceLock<Tree>,
}

/// A signature that an operator has sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Received {
    /// The operator's name.
    pub operator: String,
    /// The signature, for agents.
    pub signature: Signature,
    /// What the signature says.
    pub signed: Signed,
}

impl Approved {
    /// A proposal without signatures. `first_rollout` is the number of the rollout of its first plan.
    pub fn new(first_rollout: u64, proposal: Proposal) -> Self {
        Self { first_rollout, proposal, signatures: Vec::new(), tree: OnceLock::new() }
    }

    /// The same plans with other terms, and without signatures.
    #[must_use]
    pub fn with_terms(&self, terms: Terms) -> Self {
        Self::new(self.first_rollout, Proposal { plans: self.proposal.plans.clone(), terms })
    }

    /// What the operators sign.
    pub fn proposal(&self) -> &Proposal {
        &self.proposal
    }

    /// The same as [`Proposal::root`].
    pub fn root(&self) -> Hash {
        self.tree().root()
    }

    /// The place of this plan in the proposal, if the rollout with this number runs it. `None` if the
    /// plan was not proposed, for example because a node has left the cluster since then.
    pub fn stop_of(&self, rollout: u64, plan: &Plan) -> Option<usize> {
        let stop = usize::try_from(rollout.checked_sub(self.first_rollout)?).ok()?;
        (self.proposal.plans.get(stop)?.hash == plan.hash).then_some(stop)
    }

    /// What proves to a node that its share of the plan at this stop is signed.
    pub fn approval(&self, stop: usize, node: &NodeName) -> Option<v1::Approval> {
        let mut nodes = self.proposal.nodes().enumerate();
        let (index, (_, plan, planned)) =
            nodes.find(|(_, (at, _, planned))| *at == stop && planned.name == *node)?;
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
