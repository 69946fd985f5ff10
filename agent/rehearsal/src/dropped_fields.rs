//! Finds the fields that today's API server shows, and an earlier one does not. The earlier server
//! drops such a field when it next writes the object. No value is kept, because it may be a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

/// The paths of an object's fields, such as `spec.containers[].image`.
type Shape = BTreeSet<String>;

/// The objects of one kind, as the earlier server shows them.
#[derive(Default)]
pub(crate) struct Earlier {
    /// Thousands of objects share a few shapes.
    shapes: BTreeSet<Arc<Shape>>,
    by_edition: BTreeMap<String, Arc<Shape>>,
}

impl Earlier {
    pub(crate) fn add(&mut self, object: &Value) {
        let shape = Arc::new(shape(object));
        let shape = Arc::clone(self.shapes.get(&shape).unwrap_or(&shape));
        self.shapes.insert(Arc::clone(&shape));
        self.by_edition.insert(edition(object), shape);
    }

    /// The outermost fields of today's object that the earlier server lacks. Empty if the object has
    /// changed since the copy was made.
    pub(crate) fn dropped_from(&self, today: &Value) -> Vec<String> {
        let Some(earlier) = self.by_edition.get(&edition(today)) else { return Vec::new() };
        let mut dropped = Vec::new();
        visit(today, "", &mut |path| {
            let is_known = earlier.contains(path);
            if !is_known && !dropped.iter().any(|other| other == path) {
                dropped.push(path.to_owned());
            }
            is_known
        });
        dropped
    }
}

/// Equal for two views of an object unless more than its status has changed between them.
fn edition(object: &Value) -> String {
    let metadata = &object["metadata"];
    format!("{}{}", metadata["uid"], metadata.get("generation").unwrap_or(&metadata["resourceVersion"]))
}

fn shape(object: &Value) -> Shape {
    let mut shape = Shape::new();
    visit(object, "", &mut |path| {
        shape.insert(path.to_owned());
        true
    });
    shape
}

/// Calls `enter` with the path of each field, and descends if it returns true. Every version has the
/// same metadata, and the controllers write the status anew.
fn visit(value: &Value, path: &str, enter: &mut impl FnMut(&str) -> bool) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| visit(item, &format!("{path}[]"), enter)),
        Value::Object(fields) => {
            for (name, inner) in fields.iter().filter(|(_, inner)| !inner.is_null()) {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                if !["metadata", "status"].contains(&path.as_str()) && enter(&path) {
                    visit(inner, &path, enter);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_outermost_unknown_field_of_an_unchanged_object_is_named() {
        let object = |generation: u8, container: Value, status: Value| json!({"metadata": {"uid": "a", "generation": generation}, "spec": {"containers": [container, container]}, "status": status});
        let mut earlier = Earlier::default();
        earlier.add(&object(1, json!({"image": "x"}), json!({})));
        let container = json!({"image": "x", "rules": [{"action": "Restart"}], "unset": null});
        assert_eq!(
            earlier.dropped_from(&object(1, container.clone(), json!({"new": 1}))),
            ["spec.containers[].rules"]
        );
        assert!(earlier.dropped_from(&object(2, container, json!({}))).is_empty());
    }
}
