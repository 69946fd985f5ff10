//! Gives a plan its hash and its ID.

use liftlock_proto::name::{FencingToken, PlanId};
use liftlock_proto::plan::{Plan, PlannedNode, Policy};
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::PlannedPool;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::plan::gates;
use crate::plan::refusal::Refusal;

/// Whether the plan's hash and ID match its content. This check ensures that a plan cannot be
/// started if it was changed in transit.
pub fn is_sealed(plan: &Plan) -> bool {
    seal(plan.from_version, plan.to_version, plan.nodes.clone(), &plan.policy, plan.pools.clone())
        .is_ok_and(|sealed| sealed.hash == plan.hash && sealed.id == plan.id)
}

/// Makes a plan and computes its hash from everything that the plan contains.
pub(crate) fn seal(
    from_version: KubernetesVersion,
    to_version: KubernetesVersion,
    nodes: Vec<PlannedNode>,
    policy: &Policy,
    pools: Vec<PlannedPool>,
) -> Result<Plan, Vec<Refusal>> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Content<'a> {
        from_version: KubernetesVersion,
        to_version: KubernetesVersion,
        nodes: &'a [PlannedNode],
        policy: &'a Policy,
        #[serde(skip_serializing_if = "<[PlannedPool]>::is_empty")]
        pools: &'a [PlannedPool],
    }
    let unreadable = |error: String| {
        vec![refusal!(
            &gates::request::UNREADABLE_PLAN,
            "internal error in Liftlock: cannot compute the plan's ID. Cause: {error}. Hint: Please report \
             this error"
        )]
    };
    let content = Content { from_version, to_version, nodes: &nodes, policy, pools: &pools };
    let json = serde_json::to_vec(&content).map_err(|error| unreadable(error.to_string()))?;
    let hash = hex::encode(Sha256::digest(json));
    let id = PlanId::of_hash(&hash).map_err(|error| unreadable(error.to_string()))?;
    Ok(Plan { id, hash, from_version, to_version, nodes, policy: policy.clone(), pools })
}

/// The same plan in another [generation](Policy::generation), with the hash and the ID that follow.
pub fn in_generation(plan: Plan, generation: u32) -> Result<Plan, Vec<Refusal>> {
    seal(plan.from_version, plan.to_version, plan.nodes, &Policy { generation, ..plan.policy }, plan.pools)
}

/// The generation that follows the rollout with this number and the lease with this token. It is never 0.
/// It is a hash, because a token can have more bits than the field.
pub fn generation_after(rollout: u64, token: Option<FencingToken>) -> u32 {
    let [a, b, c, d, ..]: [u8; 32] =
        Sha256::digest(format!("{rollout} {}", token.map_or(0, |token| token.0))).into();
    u32::from_be_bytes([a, b, c, d]).max(1)
}
