//! Adds and removes Liftlock's own taint on a Node. All other taints stay unchanged.

use liftlock_proto::not_raised::{EFFECT, KEY};
use serde::Deserialize;
use serde_json::{Value, json};

/// The metadata and the taints of a Node. The taints are stored as raw JSON, so none of their
/// fields is lost.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Taints {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Spec {
    taints: Vec<Value>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    name: String,
    resource_version: String,
}

impl Taints {
    pub(super) fn name(&self) -> &str {
        &self.metadata.name
    }

    /// The merge patch that adds or removes Liftlock's taint; `None` if nothing has to change. The
    /// patch replaces the whole list of taints. To avoid overwriting another client's change, the
    /// patch includes the Node's `resourceVersion`. The API server then refuses the patch (409) if
    /// the Node was changed after the agent read it.
    pub(super) fn patch(&self, marked: bool) -> Option<Value> {
        let mut taints = self.spec.taints.clone();
        if marked {
            // The API server refuses a second taint with the same key and effect. So add nothing if
            // the Node already has such a taint. The existing taint works just as well, even if
            // another client added it.
            if taints.iter().any(has_our_key_and_effect) {
                return None;
            }
            taints.push(json!({"key": KEY, "effect": EFFECT}));
        } else {
            taints.retain(|taint| !is_ours(taint));
            if taints.len() == self.spec.taints.len() {
                return None;
            }
        }
        // In a merge patch, null removes a field.
        let taints = if taints.is_empty() { Value::Null } else { Value::Array(taints) };
        Some(json!({
            "metadata": {"resourceVersion": self.metadata.resource_version},
            "spec": {"taints": taints},
        }))
    }
}

fn text<'a>(taint: &'a Value, field: &str) -> &'a str {
    taint.get(field).and_then(Value::as_str).unwrap_or_default()
}

fn has_our_key_and_effect(taint: &Value) -> bool {
    text(taint, "key") == KEY && text(taint, "effect") == EFFECT
}

/// Whether this is Liftlock's own taint: it has Liftlock's key and effect, and an empty value.
fn is_ours(taint: &Value) -> bool {
    has_our_key_and_effect(taint) && text(taint, "value").is_empty()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn node(taints: &Value) -> Taints {
        let node = json!({"metadata": {"name": "w1", "resourceVersion": "7"}, "spec": {"taints": taints}});
        serde_json::from_value(node).unwrap()
    }

    fn ours() -> Value {
        json!({"key": KEY, "effect": EFFECT})
    }

    #[test]
    fn node_is_patched_only_if_the_liftlock_taint_must_be_added_or_removed() {
        let bare: Taints = serde_json::from_value(json!({"metadata": {"name": "w1"}})).unwrap();
        assert_eq!(bare.patch(true).unwrap()["spec"], json!({"taints": [ours()]}));
        assert_eq!(bare.patch(false), None);
        let marked = node(&json!([ours()]));
        assert_eq!(marked.patch(true), None);
        let patch = json!({"metadata": {"resourceVersion": "7"}, "spec": {"taints": null}});
        assert_eq!(marked.patch(false), Some(patch));
    }

    #[test]
    fn taint_from_another_tool_is_kept_even_if_it_uses_liftlocks_key() {
        let valued = json!({"key": KEY, "effect": EFFECT, "value": "theirs"});
        let stronger = json!({"key": KEY, "effect": "NoSchedule", "timeAdded": "2026-01-01T00:00:00Z"});
        assert_eq!(node(&json!([valued])).patch(true), None, "the API accepts one taint per key and effect");
        assert_eq!(node(&json!([valued, stronger])).patch(false), None);
        let added = node(&json!([stronger])).patch(true).unwrap();
        assert_eq!(added["spec"]["taints"], json!([stronger, ours()]));
        let removed = node(&json!([ours(), stronger])).patch(false).unwrap();
        assert_eq!(removed["spec"]["taints"], json!([stronger]));
    }

    fn taint() -> impl Strategy<Value = Value> {
        let keys = prop::sample::select(vec![KEY, "node.kubernetes.io/unschedulable", "shop"]);
        let effects = prop::sample::select(vec![EFFECT, "NoSchedule", "NoExecute"]);
        let values = prop::sample::select(vec!["", "x"]);
        (keys, effects, values).prop_map(|(key, effect, value)| match value {
            "" => json!({"key": key, "effect": effect}),
            value => json!({"key": key, "effect": effect, "value": value}),
        })
    }

    proptest! {
        // Invariant: NODE-5
        #[test]
        fn adding_or_removing_the_liftlock_taint_keeps_all_other_taints(
            taints in prop::collection::vec(taint(), 0..5), marked: bool,
        ) {
            let foreign = |taints: &[Value]| -> Vec<Value> {
                taints.iter().filter(|taint| !is_ours(taint)).cloned().collect()
            };
            if let Some(patch) = node(&json!(taints)).patch(marked) {
                let after = patch["spec"]["taints"].as_array().cloned().unwrap_or_default();
                prop_assert_eq!(foreign(&after), foreign(&taints));
                prop_assert_eq!(after.contains(&ours()), marked);
                prop_assert_eq!(node(&json!(after)).patch(marked), None);
            }
        }
    }
}
