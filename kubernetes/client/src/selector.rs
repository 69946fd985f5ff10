//! Evaluates label selectors.

use std::collections::BTreeMap;

use serde::Deserialize;

type Labels = BTreeMap<String, String>;

/// A `LabelSelector` of the API.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Selector {
    match_labels: Labels,
    match_expressions: Vec<Requirement>,
}

/// One requirement of a selector. It tests either a label or a Node's field.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Requirement {
    pub(super) key: String,
    pub(super) operator: String,
    #[serde(default)]
    pub(super) values: Vec<String>,
}

impl Selector {
    /// Whether the selector has no conditions. The meaning of an empty selector depends on the kind
    /// of object that contains it.
    pub fn is_empty(&self) -> bool {
        self.match_labels.is_empty() && self.match_expressions.is_empty()
    }

    /// The value that `matchLabels` requires for this label.
    pub(super) fn required(&self, key: &str) -> Option<&str> {
        self.match_labels.get(key).map(String::as_str)
    }

    /// The values of all labels in `matchLabels`.
    pub(super) fn required_values(&self) -> impl Iterator<Item = &str> {
        self.match_labels.values().map(String::as_str)
    }

    /// `matchLabels` as the value of the query parameter `labelSelector`. It selects at least what
    /// this selector does. The API server allows no character in a label that a query must escape.
    pub(super) fn as_query(&self) -> String {
        let pairs: Vec<String> =
            self.match_labels.iter().map(|(key, value)| format!("{key}%3D{value}")).collect();
        pairs.join("%2C")
    }

    /// Whether the labels match all conditions. An empty selector matches everything.
    pub fn selects(&self, labels: &Labels) -> bool {
        self.match_labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self.match_expressions.iter().all(|requirement| requirement.is_met(labels))
    }
}

impl Requirement {
    fn is_met(&self, labels: &Labels) -> bool {
        let value = labels.get(&self.key);
        let among = value.is_some_and(|value| self.values.contains(value));
        match self.operator.as_str() {
            "In" => among,
            "NotIn" => !among,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn label_selector_supports_exact_matches_and_all_expression_operators() {
        let labels: Labels =
            [("app", "shop"), ("tier", "web")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let selects = |selector: serde_json::Value| {
            serde_json::from_value::<Selector>(selector).unwrap().selects(&labels)
        };
        let by = |key: &str, operator: &str, values: &[&str]| {
            selects(json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]}))
        };
        assert!(selects(json!({"matchLabels": {"app": "shop"}})));
        assert!(!selects(json!({"matchLabels": {"app": "shop", "tier": "db"}})));
        assert!(selects(json!({})));
        assert!(by("app", "In", &["cart", "shop"]) && !by("app", "In", &["cart"]) && !by("x", "In", &["y"]));
        assert!(!by("app", "NotIn", &["shop"]) && by("app", "NotIn", &["cart"]) && by("x", "NotIn", &["y"]));
        assert!(by("app", "Exists", &[]) && !by("x", "Exists", &[]));
        assert!(!by("app", "DoesNotExist", &[]) && by("x", "DoesNotExist", &[]));
        assert!(!by("app", "Like", &["shop"]));
    }
}
