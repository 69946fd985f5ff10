//! Removes files that are no longer needed for an upgrade or a rollback. This cleanup runs after a
//! rollout has upgraded every node.

use liftlock_agent_engine::recovery::Journals;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_linux::packages::cleanup;
use liftlock_agent_node::backup::inventory::Inventory;
use liftlock_agent_node::backup::prune::{PruneOptions, prune};
use liftlock_agent_node::redeploy::store;

use crate::session::AgentContext;

/// Removes old backups, packages, journals and exports. An export holds the files that the agent
/// saved before the host's operating system was replaced. Backups are removed first, because the
/// remaining backups determine which other files must stay. If something cannot be removed, the
/// next call tries again.
pub(crate) async fn tidy(place: &AgentContext, journals: &Journals, idle: &Idle) {
    let AgentContext { host, node, retention, resources, .. } = place;
    let wish = PruneOptions { retention: *retention, kubeadm_leftovers: false, dry_run: false };
    if let Err(error) = prune(host, node, idle, wish).await {
        tracing::warn!(%error, "cannot remove old backups");
    }
    if let Err(error) = cleanup::remove(host, node, idle).await {
        tracing::warn!(%error, "cannot remove packages that are no longer needed");
    }
    if let Some(replacement) = &resources.redeploy
        && let Err(error) = store::tidy(host, replacement, node, idle).await
    {
        tracing::warn!(%error, "cannot remove the files that were saved before this node's operating system was replaced");
    }
    match Inventory::take(host, node).await {
        Ok(Inventory { backups, .. }) => {
            let plans = backups.into_iter().map(|backup| backup.name.plan).collect();
            if let Err(error) = journals.prune(idle, &plans) {
                tracing::warn!(%error, "cannot remove journals that are no longer needed");
            }
        }
        Err(error) => {
            tracing::warn!(%error, "cannot list the backups; the agent keeps all old journals, because a \
                backup may still need them");
        }
    }
}
