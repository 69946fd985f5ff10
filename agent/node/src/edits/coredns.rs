//! Finds common manual edits to the `CoreDNS` Deployment: changed pod resources and changed
//! scheduling fields. kubeadm overwrites the whole Deployment except for the number of replicas.

use liftlock_proto::v1::EditFate;
use serde_json::{Value, json};

use super::{Compared, Patch, PatchType, edit, pod};

/// The first Kubernetes minor version in which kubeadm can patch the `CoreDNS` Deployment.
const FIRST_PATCHABLE_MINOR: u16 = 32;

/// The fields of the `CoreDNS` pod template that the agent checks for manual edits. They are not
/// checked if kubeadm is older than [`FIRST_PATCHABLE_MINOR`], because the agent does not know
/// their defaults in those versions.
const FIELDS: [&str; 4] = ["affinity", "nodeSelector", "tolerations", "topologySpreadConstraints"];

/// The values that kubeadm writes into the Deployment of `CoreDNS`
/// (cmd/kubeadm/app/phases/addons/dns/manifests.go).
fn generated() -> Value {
    let dns = json!({"matchExpressions": [{"key": "k8s-app", "operator": "In", "values": ["kube-dns"]}]});
    let apart = json!({"labelSelector": dns, "topologyKey": "kubernetes.io/hostname"});
    json!({
        "affinity": {"podAntiAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": [{"podAffinityTerm": apart, "weight": 100}]
        }},
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "tolerations": [
            {"key": "CriticalAddonsOnly", "operator": "Exists"},
            {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}
        ],
        "resources": {"limits": {"memory": "170Mi"}, "requests": {"cpu": "100m", "memory": "70Mi"}},
    })
}

/// Compares the cluster's `CoreDNS` Deployment with the one that kubeadm writes. The argument
/// `kubeadm` is the minor version of kubeadm. If that version of kubeadm does not support patches
/// for this Deployment, an upgrade overwrites the operator's changes.
pub(super) fn compare(deployment: &Value, kubeadm: u16) -> Compared {
    let pods = deployment.pointer("/spec/template/spec").unwrap_or(&Value::Null);
    let mut containers = pods.get("containers").and_then(Value::as_array).into_iter().flatten();
    let own = containers.find(|container| container["name"] == "coredns").unwrap_or(&Value::Null);
    let made = generated();
    let mut changes = Vec::new();
    let mut change = |found: &Value, field: &str| {
        let before = made.get(field).unwrap_or(&Value::Null);
        pod::difference(before, found.get(field)?, field, &mut changes)
    };
    let mut of_pods = serde_json::Map::new();
    for field in FIELDS.into_iter().filter(|_| kubeadm >= FIRST_PATCHABLE_MINOR) {
        of_pods.extend(change(pods, field).map(|change| (field.to_owned(), change)));
    }
    let resources = change(own, "resources");
    let containers = resources.map(|resources| json!([{"name": "coredns", "resources": resources}]));
    of_pods.extend(containers.map(|containers| ("containers".to_owned(), containers)));
    if changes.is_empty() {
        return Compared::default();
    }
    if kubeadm < FIRST_PATCHABLE_MINOR {
        let lost = |(field, value): (String, Value)| {
            let instead = made.pointer(&format!("/{}", field.replace('.', "/")));
            edit(&field, &value, EditFate::Lost, instead.unwrap_or(&Value::Null))
        };
        return Compared { edits: changes.into_iter().map(lost).collect(), patches: Vec::new() };
    }
    let content = json!({"spec": {"template": {"spec": of_pods}}});
    let kept = |(field, value): (String, Value)| edit(&field, &value, EditFate::Kept, &Value::Null);
    Compared {
        edits: changes.into_iter().map(kept).collect(),
        patches: vec![Patch { target: "corednsdeployment".to_owned(), kind: PatchType::Strategic, content }],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn real() -> Value {
        serde_json::from_str(include_str!("../../../../tests/fixtures/v1.36/api/deployment-coredns/stdout"))
            .unwrap()
    }

    #[test]
    fn no_edit_is_found_in_an_unchanged_coredns_deployment() {
        let Compared { edits, patches } = compare(&real(), FIRST_PATCHABLE_MINOR);
        assert!(edits.is_empty() && patches.is_empty(), "{edits:?}");
    }

    #[test]
    fn patch_preserves_the_edited_memory_limit_and_tolerations_of_coredns() {
        let mut found = real();
        let pods = &mut found["spec"]["template"]["spec"];
        pods["containers"][0]["resources"]["limits"]["memory"] = json!("1Gi");
        pods["tolerations"].as_array_mut().unwrap().push(json!({"operator": "Exists"}));
        let tolerations = pods["tolerations"].clone();
        let Compared { edits, patches } = compare(&found, FIRST_PATCHABLE_MINOR);
        let settings: Vec<&str> = edits.iter().map(|edit| edit.setting.as_str()).collect();
        assert_eq!(settings, ["tolerations", "resources.limits.memory"]);
        let container = json!({"name": "coredns", "resources": {"limits": {"memory": "1Gi"}}});
        let pods = json!({"containers": [container], "tolerations": tolerations});
        assert_eq!(patches[0].content, json!({"spec": {"template": {"spec": pods}}}));
        assert_eq!(patches[0].file_name(), "corednsdeployment+strategic.json");
    }

    #[test]
    fn custom_coredns_memory_limit_is_lost_if_kubeadm_cannot_patch_coredns() {
        let recorded = include_str!("../../../../tests/fixtures/real/api/deployment-coredns/stdout");
        let mut found: Value = serde_json::from_str(recorded).unwrap();
        assert!(compare(&found, FIRST_PATCHABLE_MINOR - 1).edits.is_empty());
        found["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["memory"] = json!("1Gi");
        let Compared { edits, patches } = compare(&found, FIRST_PATCHABLE_MINOR - 1);
        let limit = edit("resources.limits.memory", &json!("1Gi"), EditFate::Lost, &json!("170Mi"));
        assert_eq!((edits, patches), (vec![limit], Vec::new()));
    }
}
