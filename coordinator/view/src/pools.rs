//! Shows the pools of workers in a plan: which nodes are upgraded, and how many at a time.

use std::fmt::Write as _;

use liftlock_core::plan::pools::OTHERS;
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::workers::{Canary, PlannedPool};
use serde::Serialize;

use crate::counted;
use crate::plan::{PlanView, PlannedNodeView};
use crate::time::format_duration;

/// A pool of workers in a plan.
#[derive(Debug, Serialize)]
pub struct PoolView {
    /// The pool's name.
    pub name: String,
    /// The maximum number of the pool's workers that may be unavailable at once. Null means that
    /// workers are upgraded one at a time, regardless of how many others are unavailable.
    pub max_unavailable: Option<u32>,
    /// How many workers are upgraded first, one at a time, as canaries.
    pub canary_nodes: u32,
    /// The soak time, in seconds. The rollout watches the upgraded canary nodes for this long, and
    /// then upgrades the pool's other workers.
    pub soak_s: u32,
    /// Whether the rollout pauses after this pool, until `liftlock resume`.
    pub pause_after: bool,
    /// What to do if a worker cannot be drained; omitted if the pool has no setting of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_blocked: Option<OnBlocked>,
}

impl From<PlannedPool> for PoolView {
    fn from(pool: PlannedPool) -> Self {
        let PlannedPool { name, max_unavailable, canary, pause_after, on_blocked } = pool;
        let Canary { nodes, soak_seconds } = canary.unwrap_or(Canary { nodes: 0, soak_seconds: 0 });
        Self { name, max_unavailable, canary_nodes: nodes, soak_s: soak_seconds, pause_after, on_blocked }
    }
}

/// Appends one line per pool to `text`. The pools are listed in upgrade order.
pub(super) fn write_pools(text: &mut String, plan: &PlanView) {
    for pool in &plan.pools {
        let nodes: Vec<&PlannedNodeView> =
            plan.nodes.iter().filter(|node| node.pool.as_ref() == Some(&pool.name)).collect();
        let zones = nodes.chunk_by(|one, next| one.zone == next.zone).map(|zone| {
            let names: Vec<&str> = zone.iter().map(|node| node.name.as_str()).collect();
            let of = zone.first().and_then(|node| node.zone.as_ref());
            let of = of.map_or_default(|zone| format!(" (zone {zone})"));
            format!("{}{of}", if plan.is_large() { counted(names.len(), "node") } else { names.join(", ") })
        });
        let meaning = if pool.name == OTHERS { " (workers without a named pool)" } else { "" };
        let _ = write!(text, "Pool {}{meaning}: {}. ", pool.name, zones.collect::<Vec<_>>().join(", then "));
        let only_canaries = usize::try_from(pool.canary_nodes).is_ok_and(|canaries| canaries >= nodes.len());
        let _ = match pool.max_unavailable {
            _ if only_canaries && nodes.len() == 1 => write!(text, "This node is a canary."),
            _ if only_canaries => write!(text, "All nodes are canaries and are upgraded one at a time."),
            None | Some(1) => write!(text, "Nodes are upgraded one at a time."),
            Some(most) => write!(text, "Up to {most} nodes of the same zone are upgraded at a time."),
        };
        if pool.canary_nodes > 0 && !only_canaries {
            let (first, soak) = (pool.canary_nodes, format_duration(pool.soak_s.into()));
            let nodes = if first == 1 { "node is" } else { "nodes are" };
            let _ = write!(text, " First, {first} canary {nodes} upgraded and observed for {soak}.");
        }
        if pool.pause_after {
            let _ = write!(text, " After this pool, the rollout pauses until you run `liftlock resume`.");
        }
        if let Some(action) = pool.on_blocked {
            let result = match action {
                OnBlocked::Pause => "the node counts as failed",
                OnBlocked::Skip => "the node is rolled back and skipped",
                OnBlocked::Force => "the remaining pods are deleted",
            };
            let _ = write!(
                text,
                " If a drain is still blocked after its time limit, {result} (onBlocked: \
                 {action})."
            );
        }
        text.push('\n');
    }
    match plan.policy.failure_budget {
        0 => {}
        1 => text.push_str("If one worker fails, the others are still upgraded\n"),
        budget => {
            let _ = writeln!(text, "If {budget} or fewer workers fail, the others are still upgraded");
        }
    }
}
