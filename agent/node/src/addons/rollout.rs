//! Checks whether a workload is completely rolled out.

use serde_json::Value;

/// Returns the reason why the rollout of a Deployment or a `DaemonSet` is not complete yet; `None`
/// if it is complete.
///
/// Also returns `None` for objects that have no rollout to wait for. These are other kinds of
/// objects, a paused Deployment, and a `DaemonSet` whose pods are replaced by hand (`OnDelete`).
pub fn incomplete_reason(object: &Value) -> Option<String> {
    let number = |pointer: &str| object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default();
    let seen = number("/status/observedGeneration") >= number("/metadata/generation");
    let (wanted, updated, available, all) = match object["kind"].as_str() {
        Some("Deployment") if object.pointer("/spec/paused") != Some(&Value::Bool(true)) => (
            object.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or(1),
            number("/status/updatedReplicas"),
            number("/status/availableReplicas"),
            number("/status/replicas"),
        ),
        Some("DaemonSet")
            if object.pointer("/spec/updateStrategy/type").and_then(Value::as_str) != Some("OnDelete") =>
        {
            let wanted = number("/status/desiredNumberScheduled");
            (wanted, number("/status/updatedNumberScheduled"), number("/status/numberAvailable"), wanted)
        }
        _ => return None,
    };
    if !seen {
        return Some("the object's controller has not processed the change yet".to_owned());
    }
    if updated < wanted || available < wanted {
        return Some(format!(
            "{updated} of {wanted} pods have the new template, and {available} of {wanted} pods are available"
        ));
    }
    (all > updated).then(|| "pods with the old template have not stopped yet".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn deployment_is_complete_when_all_pods_are_new_and_available() {
        let deployment = |status: Value| {
            incomplete_reason(
                &json!({"kind": "Deployment", "metadata": {"generation": 2}, "spec": {"replicas": 2}, "status": status}),
            )
        };
        let counts = |updated: u8, available: u8, all: u8| json!({"observedGeneration": 2, "updatedReplicas": updated, "availableReplicas": available, "replicas": all});
        assert_eq!(deployment(counts(2, 2, 2)), None);
        assert!(deployment(counts(1, 2, 2)).is_some());
        assert!(deployment(counts(2, 1, 2)).is_some());
        assert!(deployment(counts(2, 2, 3)).unwrap().contains("old template"));
        assert!(
            deployment(json!({"observedGeneration": 1, "updatedReplicas": 2, "availableReplicas": 2}))
                .is_some()
        );
    }

    /// The agent does not wait for a `DaemonSet` whose update strategy is `OnDelete`.
    #[test]
    fn agent_waits_for_a_daemon_set_only_if_its_update_strategy_is_rolling_update() {
        let set = |strategy: &str, updated: u8| {
            incomplete_reason(&json!({
                "kind": "DaemonSet", "metadata": {"generation": 1}, "spec": {"updateStrategy": {"type": strategy}},
                "status": {"observedGeneration": 1, "desiredNumberScheduled": 3, "updatedNumberScheduled": updated,
                    "numberAvailable": 3},
            }))
        };
        assert_eq!(set("RollingUpdate", 3), None);
        assert!(set("RollingUpdate", 2).is_some());
        assert_eq!(set("OnDelete", 0), None);
        assert_eq!(incomplete_reason(&json!({"kind": "ConfigMap"})), None);
    }
}
