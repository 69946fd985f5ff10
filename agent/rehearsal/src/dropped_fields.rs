//! Finds the fields that today's API server shows, and an earlier one does not. The earlier server
//! drops such a field when it next writes the object. No value is reported, because it may be a secret.
//!
//! A field whose feature gate is off in the earlier server is harder to see. It stays in a stored
//! workload, but the server drops it from every new object, and so from the workload's next pod.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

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
        // A pod's generation stays when the scheduler binds it, and every version knows this field.
        beyond(earlier, today).into_iter().filter(|field| field != "spec.nodeName").collect()
    }
}

/// One sample for each shape that the workloads of a kind have.
#[derive(Default)]
pub(crate) struct Samples(BTreeMap<Shape, Sample>);

/// A copy of a workload that a server can create.
pub(crate) struct Sample {
    pub(crate) object: Value,
    /// The workloads that have the same fields.
    pub(crate) names: Vec<String>,
}

impl Samples {
    pub(crate) fn add(&mut self, workload: &Value, name: String) {
        let object = json!({"metadata": {"name": "liftlock-trial"}, "spec": workload["spec"]});
        self.0.entry(shape(&object)).or_insert(Sample { object, names: Vec::new() }).names.push(name);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Sample> {
        self.0.values()
    }
}

impl Sample {
    /// The outermost fields that a server has left out when it created this sample.
    pub(crate) fn dropped_in(&self, created: &Value) -> Vec<String> {
        beyond(&shape(created), &self.object)
    }
}

/// The outermost fields of an object that are not in the shape.
fn beyond(shape: &Shape, object: &Value) -> Vec<String> {
    let mut fields = Vec::new();
    visit(object, "", &mut |path| {
        let is_known = shape.contains(path);
        if !is_known && !fields.iter().any(|other| other == path) {
            fields.push(path.to_owned());
        }
        is_known
    });
    fields
}

/// Equal for two views of an object unless more than its status or its node has changed.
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
    use super::*;

    #[test]
    fn workloads_with_the_same_fields_share_one_sample() {
        let workload = |context: Value| json!({"metadata": {"uid": "a"}, "spec": {"context": context}});
        let mut samples = Samples::default();
        samples.add(&workload(json!({"policy": "Strict"})), "a".to_owned());
        samples.add(&workload(json!({})), "b".to_owned());
        samples.add(&workload(json!({"policy": "Merge"})), "c".to_owned());
        let created = workload(json!({"default": 1}));
        let found = samples.iter().map(|sample| (sample.names.join(" "), sample.dropped_in(&created)));
        let expected = [("b".to_owned(), vec![]), ("a c".to_owned(), vec!["spec.context.policy".to_owned()])];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn pod_that_was_scheduled_after_the_copy_keeps_its_node() {
        let pod = |spec: Value| json!({"metadata": {"uid": "a", "generation": 1}, "spec": spec});
        let mut earlier = Earlier::default();
        earlier.add(&pod(json!({})));
        assert_eq!(earlier.dropped_from(&pod(json!({"nodeName": "w1", "new": 1}))), ["spec.new"]);
    }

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
