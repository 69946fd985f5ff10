//! Collects facts about add-ons. A control plane reports these facts to the coordinator.

use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::v1::{AddonFacts, AddonSet};

use super::Addons;
use super::set::{Set, names};

/// The maximum number of add-on sets that the agent reports. This is enough for any upgrade,
/// because each Kubernetes version on the upgrade path needs only one set.
const MAX_SETS: usize = 32;

/// Describes this node's add-on manifests for each Kubernetes version. Returns `None` if the node
/// has no add-on manifests.
pub async fn facts(host: &Host, addons: &Addons) -> Option<AddonFacts> {
    match sets(host, addons).await {
        Ok(sets) if sets.is_empty() => None,
        Ok(sets) => Some(AddonFacts { unread: String::new(), sets }),
        Err(error) => Some(AddonFacts { unread: error.to_string(), sets: Vec::new() }),
    }
}

async fn sets(host: &Host, addons: &Addons) -> HostResult<Vec<AddonSet>> {
    let mut sets = Vec::new();
    for name in names(host, addons).await?.into_iter().rev().take(MAX_SETS) {
        let addon_set = match Set::read(host, addons, &name).await? {
            Ok(set) => AddonSet {
                name,
                digest: set.digest,
                objects: u32::try_from(set.manifests.len()).unwrap_or(u32::MAX),
                refusal: String::new(),
            },
            Err(refusal) => AddonSet { name, refusal, ..AddonSet::default() },
        };
        sets.push(addon_set);
    }
    Ok(sets)
}
