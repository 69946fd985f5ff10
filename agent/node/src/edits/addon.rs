//! Finds an operator's edits to the pods of one of kubeadm's add-ons.

use liftlock_proto::v1::{Edit, EditFate};
use serde_json::{Map, Value, json};

use super::{edit, pod};

/// The fields of a pod that kubeadm sets for neither add-on.
const UNSET_IN_PODS: [&str; 6] = [
    "dnsConfig",
    "hostAliases",
    "imagePullSecrets",
    "initContainers",
    "runtimeClassName",
    "topologySpreadConstraints",
];

/// The fields of a container that kubeadm sets for neither add-on.
const UNSET_IN_CONTAINERS: [&str; 3] = ["envFrom", "lifecycle", "startupProbe"];

/// What kubeadm writes, with the defaults that the API server adds. Null is a field that it omits.
pub(super) struct Generated<'a> {
    /// The name of the add-on's container.
    pub(super) name: &'a str,
    /// The registry that kubeadm-config names for the image.
    pub(super) registry: &'a str,
    pub(super) pods: Value,
    pub(super) container: Value,
}

impl Generated<'_> {
    /// Returns the edits, and the patch of the pods that would keep them. `fate` is that of the
    /// edits in the patch. Another image is always lost, because a patch would also keep its version.
    pub(super) fn compare(&self, workload: &Value, fate: EditFate) -> (Vec<Edit>, Map<String, Value>) {
        let pods = workload.pointer("/spec/template/spec").unwrap_or(&Value::Null);
        let mut edits = Vec::new();
        let mut patch = differences(&self.pods, &UNSET_IN_PODS, pods, fate, &mut edits);
        let mut containers = Vec::new();
        let all = pods["containers"].as_array().into_iter().flatten();
        // A renamed container would run beside kubeadm's, on the same ports.
        let of_others = if all.clone().any(|one| one["name"] == self.name) { fate } else { EditFate::Lost };
        for found in all {
            let name = found["name"].as_str().unwrap_or_default();
            if name != self.name {
                edits.push(edit(&format!("containers[{name}]"), found, of_others, &Value::Null));
                containers.extend((of_others == fate).then(|| found.clone()));
                continue;
            }
            let mut own = differences(&self.container, &UNSET_IN_CONTAINERS, found, fate, &mut edits);
            own.insert("name".to_owned(), name.into());
            // kubeadm reads the add-on's version from the first container.
            containers.insert(0, own.into());
            let registry = format!("{}/", self.registry.trim_end_matches('/'));
            if found["image"].as_str().is_some_and(|image| !image.starts_with(&registry)) {
                edits.push(edit("image", &found["image"], EditFate::Lost, &format!("{registry}…").into()));
            }
        }
        if containers.iter().any(|container| *container != json!({"name": self.name})) {
            patch.insert("containers".to_owned(), containers.into());
        }
        (edits, patch)
    }
}

fn differences(
    made: &Value,
    unset: &[&str],
    found: &Value,
    fate: EditFate,
    edits: &mut Vec<Edit>,
) -> Map<String, Value> {
    let (mut changes, mut patch) = (Vec::new(), Map::new());
    let set = made.as_object().into_iter().flat_map(Map::keys).map(String::as_str);
    for field in set.chain(unset.iter().copied()) {
        let change = pod::difference(&made[field], &found[field], field, &mut changes);
        patch.extend(change.map(|change| (field.to_owned(), change)));
    }
    edits.extend(changes.into_iter().map(|(field, value)| {
        let instead =
            made.pointer(&format!("/{}", field.replace('.', "/"))).filter(|_| fate == EditFate::Lost);
        edit(&field, &value, fate, instead.unwrap_or(&Value::Null))
    }));
    patch
}
