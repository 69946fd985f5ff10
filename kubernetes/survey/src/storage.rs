//! Finds out whether Rook-Ceph, Longhorn or `CloudNativePG` lacks a copy of some data.

#![expect(clippy::indexing_slicing, reason = "a missing field of a JSON value is null")]

use jiff::Timestamp;
use liftlock_proto::v1::StorageFacts;
use serde_json::Value;

use crate::{Api, or_unread};

/// Ceph's warnings that mean that a copy or a daemon is missing. Others, such as a clock skew, can
/// last for months.
const CEPH_WARNINGS: [&str; 8] = [
    "PG_AVAILABILITY",
    "PG_DEGRADED",
    "OBJECT_MISPLACED",
    "OBJECT_UNFOUND",
    "OSD_DOWN",
    "MON_DOWN",
    "MGR_DOWN",
    "FS_DEGRADED",
];

/// The facts name at most this many objects.
const NAMED: usize = 10;

pub(crate) async fn storage(api: &Api) -> StorageFacts {
    let found = async {
        let mut cephs = api.objects.list("/apis/ceph.rook.io/v1/cephclusters").await?;
        cephs.retain(|cluster| cluster["spec"]["external"]["enable"] != true);
        let mut degraded: Vec<String> = cephs.iter().filter_map(ceph).collect();
        degraded.extend(api.objects.problems("/apis/longhorn.io/v1beta2/volumes", longhorn).await?);
        degraded.extend(api.objects.problems("/apis/postgresql.cnpg.io/v1/clusters", postgres).await?);
        degraded.truncate(NAMED);
        let age_s = cephs.iter().filter_map(|cluster| age_s(cluster, (api.now_ms)())).max();
        Ok(StorageFacts { unread: String::new(), degraded, age_s })
    };
    or_unread(found.await, |facts| &mut facts.unread)
}

fn name(object: &Value) -> String {
    ["namespace", "name"].map(|part| object["metadata"][part].as_str().unwrap_or_default()).join("/")
}

fn ceph(cluster: &Value) -> Option<String> {
    let ceph = &cluster["status"]["ceph"];
    let problem = match ceph["health"].as_str().unwrap_or("no health") {
        "HEALTH_OK" => None,
        "HEALTH_WARN" if ceph["details"].is_object() => {
            CEPH_WARNINGS.into_iter().find(|warning| !ceph["details"][warning].is_null())
        }
        health => Some(health),
    };
    Some(format!("the CephCluster {} reports {}", name(cluster), problem?))
}

fn age_s(cluster: &Value, now_ms: u64) -> Option<u32> {
    let checked: Timestamp = cluster["status"]["ceph"]["lastChecked"].as_str()?.parse().ok()?;
    now_ms.saturating_sub_signed(checked.as_millisecond()).div_ceil(1000).try_into().ok()
}

/// A volume that no pod uses has the robustness `unknown`.
fn longhorn(volume: &Value) -> Option<String> {
    let state =
        volume["status"]["robustness"].as_str().filter(|state| ["degraded", "faulted"].contains(state))?;
    Some(format!("Longhorn's volume {} is {state}", name(volume)))
}

fn postgres(cluster: &Value) -> Option<String> {
    let status = &cluster["status"];
    let [ready, wanted] = [&status["readyInstances"], &cluster["spec"]["instances"]]
        .map(|count| count.as_u64().unwrap_or_default());
    if cluster["metadata"]["annotations"]["cnpg.io/hibernation"] == "on" {
        None
    } else if ready < wanted {
        Some(format!("the PostgreSQL cluster {} has {ready} of {wanted} instances ready", name(cluster)))
    } else {
        (status["currentPrimary"] != status["targetPrimary"])
            .then(|| format!("the PostgreSQL cluster {} is changing its primary", name(cluster)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    // Invariant: HOLD-9
    #[test]
    fn storage_is_degraded_only_if_a_copy_or_a_daemon_is_missing() {
        let health = |health: &str, detail: &str| {
            ceph(&json!({"status": {"ceph": {"health": health, "details": {detail: {}}}}}))
        };
        let volume = |state: &str| longhorn(&json!({"status": {"robustness": state}}));
        let database = |ready: u32, target: &str, hibernation: &str| {
            postgres(&json!({
                "metadata": {"annotations": {"cnpg.io/hibernation": hibernation}}, "spec": {"instances": 3},
                "status": {"readyInstances": ready, "currentPrimary": "a", "targetPrimary": target},
            }))
        };
        let sound = [
            health("HEALTH_OK", ""),
            health("HEALTH_WARN", "MON_CLOCK_SKEW"),
            volume("healthy"),
            volume("unknown"),
            database(3, "a", ""),
            database(0, "a", "on"),
        ];
        assert!(sound.iter().all(Option::is_none), "{sound:?}");
        let degraded = [
            health("HEALTH_ERR", ""),
            health("HEALTH_WARN", "PG_DEGRADED"),
            ceph(&json!({})),
            volume("degraded"),
            database(2, "a", ""),
            database(3, "b", ""),
        ];
        assert!(degraded.iter().all(Option::is_some), "{degraded:?}");
    }
}
