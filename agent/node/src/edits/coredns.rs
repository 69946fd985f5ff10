//! Finds an operator's edits to the pods of `CoreDNS`. kubeadm overwrites the whole Deployment
//! except for the number of replicas.

use liftlock_proto::v1::EditFate;
use serde_json::{Value, json};

use super::addon::Generated;
use super::{Compared, Patch, PatchType};

/// The first Kubernetes minor version in which kubeadm can patch the `CoreDNS` Deployment.
const FIRST_PATCHABLE_MINOR: u16 = 32;

/// The first minor version whose affinity and tolerations are known to be those below.
const FIRST_WITH_KNOWN_PLACEMENT: u16 = 31;

/// The values that kubeadm writes into the Deployment of `CoreDNS`, as `kubeadm init phase addon
/// coredns --print-manifest` shows them.
fn generated(kubeadm: u16, registry: &str) -> Generated<'_> {
    let dns = json!({"matchExpressions": [{"key": "k8s-app", "operator": "In", "values": ["kube-dns"]}]});
    let apart = json!({"labelSelector": dns, "topologyKey": "kubernetes.io/hostname"});
    let corefile =
        json!({"name": "coredns", "items": [{"key": "Corefile", "path": "Corefile"}], "defaultMode": 420});
    let mut pods = json!({
        "affinity": {"podAntiAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": [{"podAffinityTerm": apart, "weight": 100}]
        }},
        "dnsPolicy": "Default",
        "hostNetwork": null,
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "tolerations": [
            {"key": "CriticalAddonsOnly", "operator": "Exists"},
            {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}
        ],
        "volumes": [{"name": "config-volume", "configMap": corefile}],
    });
    if let Some(pods) = pods.as_object_mut().filter(|_| kubeadm < FIRST_WITH_KNOWN_PLACEMENT) {
        pods.retain(|field, _| field != "affinity" && field != "tolerations");
    }
    let container = json!({
        "args": ["-conf", "/etc/coredns/Corefile"],
        "env": null,
        "resources": {"limits": {"memory": "170Mi"}, "requests": {"cpu": "100m", "memory": "70Mi"}},
        "volumeMounts": [{"name": "config-volume", "readOnly": true, "mountPath": "/etc/coredns"}],
    });
    Generated { name: "coredns", registry, pods, container }
}

/// Compares the cluster's `CoreDNS` Deployment with the one that kubeadm writes. The argument
/// `kubeadm` is the minor version of kubeadm. If that version of kubeadm does not support patches
/// for this Deployment, an upgrade overwrites the operator's changes.
pub(super) fn compare(deployment: &Value, kubeadm: u16, registry: &str) -> Compared {
    let fate = if kubeadm < FIRST_PATCHABLE_MINOR { EditFate::Lost } else { EditFate::Kept };
    let mut found = deployment.clone();
    // While kubeadm converts the Corefile, it points the volume at a copy. That is nobody's edit.
    let volumes = found.pointer_mut("/spec/template/spec/volumes").and_then(Value::as_array_mut);
    let keys =
        volumes.into_iter().flatten().filter_map(|volume| volume.pointer_mut("/configMap/items/0/key"));
    keys.filter(|key| **key == "Corefile-backup").for_each(|key| *key = "Corefile".into());
    let (edits, pods) = generated(kubeadm, registry).compare(&found, fate);
    let patch = (fate == EditFate::Kept && !pods.is_empty()).then(|| {
        let content = json!({"spec": {"template": {"spec": pods}}});
        Patch { target: "corednsdeployment".to_owned(), kind: PatchType::Strategic, content }
    });
    Compared { edits, patches: patch.into_iter().collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edits::edit;

    const REGISTRY: &str = "registry.k8s.io";

    fn real() -> Value {
        serde_json::from_str(include_str!("../../../../tests/fixtures/v1.36/api/deployment-coredns/stdout"))
            .unwrap()
    }

    #[test]
    fn no_edit_is_found_in_an_unchanged_coredns_deployment() {
        let Compared { edits, patches } = compare(&real(), FIRST_PATCHABLE_MINOR, REGISTRY);
        assert!(edits.is_empty() && patches.is_empty(), "{edits:?}");
    }

    #[test]
    fn patch_preserves_the_edited_memory_limit_and_tolerations_of_coredns() {
        let mut found = real();
        let pods = &mut found["spec"]["template"]["spec"];
        pods["containers"][0]["resources"]["limits"]["memory"] = json!("1Gi");
        pods["tolerations"].as_array_mut().unwrap().push(json!({"operator": "Exists"}));
        let tolerations = pods["tolerations"].clone();
        let Compared { edits, patches } = compare(&found, FIRST_PATCHABLE_MINOR, REGISTRY);
        let settings: Vec<&str> = edits.iter().map(|edit| edit.setting.as_str()).collect();
        assert_eq!(settings, ["tolerations", "resources.limits.memory"]);
        let container = json!({"name": "coredns", "resources": {"limits": {"memory": "1Gi"}}});
        let pods = json!({"containers": [container], "tolerations": tolerations});
        assert_eq!(patches[0].content, json!({"spec": {"template": {"spec": pods}}}));
        assert_eq!(patches[0].file_name(), "corednsdeployment+strategic.json");
    }

    #[test]
    fn extra_mount_is_kept_and_a_private_image_is_listed_as_lost() {
        let mut found = real();
        let pods = &mut found["spec"]["template"]["spec"];
        let (volume, mount) =
            (json!({"name": "zones", "emptyDir": {}}), json!({"name": "zones", "mountPath": "/z"}));
        pods["volumes"].as_array_mut().unwrap().push(volume.clone());
        pods["containers"][0]["volumeMounts"].as_array_mut().unwrap().push(mount.clone());
        pods["containers"][0]["image"] = json!("shop.example/coredns:v1.13.1");
        let Compared { edits, patches } = compare(&found, FIRST_PATCHABLE_MINOR, REGISTRY);
        let fates: Vec<_> = edits.iter().map(|edit| (edit.setting.as_str(), edit.fate())).collect();
        let kept = EditFate::Kept;
        assert_eq!(fates, [("volumes[zones]", kept), ("volumeMounts[/z]", kept), ("image", EditFate::Lost)]);
        let pods = json!({"volumes": [volume], "containers": [{"name": "coredns", "volumeMounts": [mount]}]});
        assert_eq!(patches[0].content["spec"]["template"]["spec"], pods);
        assert_eq!(compare(&found, FIRST_PATCHABLE_MINOR, "shop.example").edits.len(), 2);
    }

    #[test]
    fn custom_coredns_memory_limit_is_lost_if_kubeadm_cannot_patch_coredns() {
        let recorded = include_str!("../../../../tests/fixtures/real/api/deployment-coredns/stdout");
        let mut found: Value = serde_json::from_str(recorded).unwrap();
        assert!(compare(&found, FIRST_WITH_KNOWN_PLACEMENT - 1, "k8s.gcr.io").edits.is_empty());
        found["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["memory"] = json!("1Gi");
        let Compared { edits, patches } = compare(&found, FIRST_WITH_KNOWN_PLACEMENT - 1, "k8s.gcr.io");
        let limit = edit("resources.limits.memory", &json!("1Gi"), EditFate::Lost, &json!("170Mi"));
        assert_eq!((edits, patches), (vec![limit], Vec::new()));
    }
}
