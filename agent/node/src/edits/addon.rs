//! Finds an operator's edits to the workloads of kubeadm's add-ons. kubeadm overwrites both,
//! except for the number of replicas. Only a recent kubeadm takes patches for them.

use std::sync::LazyLock;

use liftlock_proto::image::repository;
use liftlock_proto::v1::{Edit, EditFate};
use serde_json::{Map, Value, json};

use super::{Compared, Patch, PatchType, edit, pod};
use crate::kubeadm_addons::{Addon, COREDNS};

/// The first minor version in which kubeadm can patch the Deployment of `CoreDNS`.
const FIRST_WITH_COREDNS_PATCH: u16 = 32;

/// The first minor version in which kubeadm can patch the `DaemonSet` of kube-proxy.
pub const FIRST_WITH_KUBE_PROXY_PATCH: u16 = 37;

/// The start of the name of that patch. An earlier kubeadm ignores the file.
pub const KUBE_PROXY_PATCH_TARGET: &str = "kubeproxydaemonset";

/// The values that the API server gives to fields that kubeadm omits. They belong to the stable API
/// `v1`. A dry run would show them too, but then an admission webhook could stop every plan.
static API_DEFAULTS: LazyLock<Value> = LazyLock::new(|| {
    json!({
        "apiVersion": "v1", "defaultMode": 420, "dnsPolicy": "ClusterFirst", "failureThreshold": 3,
        "periodSeconds": 10, "protocol": "TCP", "resources": {}, "restartPolicy": "Always",
        "schedulerName": "default-scheduler", "scheme": "HTTP", "securityContext": {},
        "successThreshold": 1, "terminationGracePeriodSeconds": 30,
        "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
        "timeoutSeconds": 1, "type": "",
        "maxSurge": "25%", "progressDeadlineSeconds": 600, "revisionHistoryLimit": 10,
        "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1},
    })
});

/// kubeadm keeps the number of replicas, and the selector cannot change. A paused Deployment would
/// never get its new version. Of the template, only the pods' specification is compared, because
/// other programs write labels and annotations.
const NOT_COMPARED: [&str; 4] = ["paused", "replicas", "selector", "template"];

/// Compares an add-on's workload with `made`, which is the `spec` that the kubeadm of the minor
/// version `kubeadm` writes.
pub(super) fn compare(addon: &Addon, kubeadm: u16, made: &Value, workload: &Value) -> Compared {
    let (target, first) = if addon.name == COREDNS.name {
        ("corednsdeployment", FIRST_WITH_COREDNS_PATCH)
    } else {
        (KUBE_PROXY_PATCH_TARGET, FIRST_WITH_KUBE_PROXY_PATCH)
    };
    let kept = || with_patch(Some(target), made.clone(), workload);
    if kubeadm >= first {
        return kept();
    }
    let mut lost = with_patch(None, made.clone(), workload);
    // The kubeadm of the next minor version takes this patch, and a rollback restores kube-proxy from the
    // backup. Only the coordinator knows whether that minor is the target.
    if target == KUBE_PROXY_PATCH_TARGET && kubeadm + 1 == first {
        let Compared { edits, patches } = kept();
        for (edit, _) in lost.edits.iter_mut().zip(edits).filter(|(_, then)| then.fate() == EditFate::Kept) {
            edit.kept_from_minor = first.into();
        }
        lost.patches = patches;
    }
    lost
}

/// `target` is the name under which kubeadm takes a patch for the workload, if it takes one.
fn with_patch(target: Option<&str>, mut made: Value, workload: &Value) -> Compared {
    let fate = if target.is_some() { EditFate::Kept } else { EditFate::Lost };
    let (found, mut edits) = (&workload["spec"], Vec::new());
    add_api_defaults(&mut made, found);
    let mut spec = differences(&made, found, &NOT_COMPARED, fate, &mut edits);
    let [made, found] = [&made, found].map(|spec| spec.pointer("/template/spec").unwrap_or(&Value::Null));
    let pods = differences_of_pods(made, found.clone(), fate, &mut edits);
    spec.extend((!pods.is_empty()).then(|| ("template".to_owned(), json!({"spec": pods}))));
    let patch = target.filter(|_| !spec.is_empty()).map(|target| Patch {
        target: target.to_owned(),
        kind: PatchType::Strategic,
        content: json!({"spec": spec}),
    });
    Compared { edits, patches: patch.into_iter().collect() }
}

/// Like [`differences`], for the specification of the pods.
fn differences_of_pods(
    made: &Value,
    mut found: Value,
    fate: EditFate,
    edits: &mut Vec<Edit>,
) -> Map<String, Value> {
    // While kubeadm converts the Corefile, it points the volume at a copy. That is nobody's edit.
    let volumes = found.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten();
    let keys = volumes.filter_map(|volume| volume.pointer_mut("/configMap/items/0/key"));
    keys.filter(|key| **key == "Corefile-backup").for_each(|key| *key = "Corefile".into());

    let mut containers = Vec::new();
    // The API server copies `serviceAccountName` to `serviceAccount`.
    let mut patch = differences(made, &found, &["containers", "serviceAccount"], fate, edits);
    let ours = made.pointer("/containers/0").unwrap_or(&Value::Null);
    let all = found.get("containers").and_then(Value::as_array).into_iter().flatten();
    // A renamed container would run beside kubeadm's, on the same ports.
    let of_others = if all.clone().any(|one| one["name"] == ours["name"]) { fate } else { EditFate::Lost };
    for theirs in all {
        if theirs["name"] != ours["name"] {
            let setting = format!("containers[{}]", theirs["name"].as_str().unwrap_or_default());
            edits.push(edit(&setting, theirs, of_others, &Value::Null));
            containers.extend((of_others == fate).then(|| theirs.clone()));
            continue;
        }
        let mut own = differences(ours, theirs, &["image"], fate, edits);
        own.insert("name".to_owned(), ours["name"].clone());
        // kubeadm reads the add-on's version from the first container.
        containers.insert(0, own.into());
        // Another image is always lost, because a patch would also keep its version.
        let [usual, image] = [ours, theirs].map(|one| repository(one["image"].as_str().unwrap_or_default()));
        if image != usual {
            edits.push(edit("image", &theirs["image"], EditFate::Lost, &usual.into()));
        }
    }
    if containers.iter().any(|container| *container != json!({"name": ours["name"]})) {
        patch.insert("containers".to_owned(), containers.into());
    }
    patch
}

/// Makes `made` look as the API server has stored it, wherever `found` shows no edit.
fn add_api_defaults(made: &mut Value, found: &Value) {
    match (made, found) {
        (Value::Object(made), Value::Object(found)) => {
            // The API server leaves out most fields that are false.
            made.retain(|field, value| *value != false || found.contains_key(field));
            for (field, value) in found {
                if let Some(inner) = made.get_mut(field) {
                    add_api_defaults(inner, value);
                } else if API_DEFAULTS.get(field) == Some(value) {
                    made.insert(field.clone(), value.clone());
                }
            }
        }
        (Value::Array(made), Value::Array(found)) => {
            for item in made {
                if let Some(same) = found.iter().find(|other| other.get("name") == item.get("name")) {
                    add_api_defaults(item, same);
                }
            }
        }
        _ => {}
    }
}

/// Adds the edits of all fields but `except` to `edits`, and returns the patch that keeps them.
fn differences(
    made: &Value,
    found: &Value,
    except: &[&str],
    fate: EditFate,
    edits: &mut Vec<Edit>,
) -> Map<String, Value> {
    let [made, found] = [made, found].map(|object| {
        let mut fields = object.as_object().cloned().unwrap_or_default();
        fields.retain(|field, _| !except.contains(&field.as_str()));
        Value::from(fields)
    });
    let mut changes = Vec::new();
    let patch = pod::difference(&made, &found, "", &mut changes);
    edits.extend(changes.into_iter().map(|(field, value)| {
        let instead =
            made.pointer(&format!("/{}", field.replace('.', "/"))).filter(|_| fate == EditFate::Lost);
        edit(&field, &value, fate, instead.unwrap_or(&Value::Null))
    }));
    patch.as_ref().and_then(Value::as_object).cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::EditFate::{Kept, Lost};

    use super::*;
    use crate::edits::baseline::spec_in;
    use crate::kubeadm_addons::KUBE_PROXY;

    macro_rules! recorded {
        ($name:literal) => {
            include_str!(concat!("../../../../tests/fixtures/v1.33/", $name, "/stdout"))
        };
    }

    fn compared(addon: &Addon, kubeadm: u16, change: impl Fn(&mut Value)) -> Compared {
        compared_spec(addon, kubeadm, |spec| change(&mut spec["template"]["spec"]))
    }

    /// Compares what a real kubeadm has printed with what a real API server has stored, after an edit.
    fn compared_spec(addon: &Addon, kubeadm: u16, change: impl Fn(&mut Value)) -> Compared {
        let (printed, stored) = if addon.name == COREDNS.name {
            (recorded!("kubeadm/print-coredns"), recorded!("api/deployment-coredns"))
        } else {
            (recorded!("kubeadm/print-kube-proxy"), recorded!("api/daemonset-kube-proxy"))
        };
        let mut workload: Value = serde_json::from_str(stored).unwrap();
        change(&mut workload["spec"]);
        compare(addon, kubeadm, &spec_in(addon, printed).unwrap(), &workload)
    }

    fn fates(edits: &[Edit]) -> Vec<(&str, EditFate)> {
        let mut fates: Vec<_> = edits.iter().map(|edit| (edit.setting.as_str(), edit.fate())).collect();
        fates.sort_unstable();
        fates
    }

    fn push(list: &mut Value, item: Value) {
        list.as_array_mut().unwrap().push(item);
    }

    #[test]
    fn unchanged_add_ons_have_no_edits() {
        for addon in [COREDNS, KUBE_PROXY] {
            let Compared { edits, patches } = compared(&addon, 33, |_| {});
            assert!(edits.is_empty() && patches.is_empty(), "{edits:?}");
        }
    }

    #[test]
    fn patch_keeps_any_field_of_coredns() {
        let Compared { edits, patches } = compared(&COREDNS, 33, |pods| {
            pods["terminationGracePeriodSeconds"] = json!(77);
            pods.as_object_mut().unwrap().remove("nodeSelector");
            pods["containers"][0]["resources"]["limits"]["memory"] = json!("1Gi");
            pods["containers"][0]["livenessProbe"]["timeoutSeconds"] = json!(1);
        });
        let settings = [
            "livenessProbe.timeoutSeconds",
            "nodeSelector",
            "resources.limits.memory",
            "terminationGracePeriodSeconds",
        ];
        assert_eq!(fates(&edits), settings.map(|setting| (setting, Kept)));
        let container = json!({
            "name": "coredns", "livenessProbe": {"timeoutSeconds": 1}, "resources": {"limits": {"memory": "1Gi"}},
        });
        let pods =
            json!({"containers": [container], "nodeSelector": null, "terminationGracePeriodSeconds": 77});
        assert_eq!(patches[0].content, json!({"spec": {"template": {"spec": pods}}}));
        assert_eq!(patches[0].file_name(), "corednsdeployment+strategic.json");
    }

    #[test]
    fn ports_are_replaced_as_a_whole_if_one_of_the_two_with_number_53_changes() {
        let Compared { patches, .. } =
            compared(&COREDNS, 33, |pods| pods["containers"][0]["ports"][1]["hostPort"] = json!(53));
        let ports = &patches[0].content["spec"]["template"]["spec"]["containers"][0]["ports"];
        assert_eq!((ports[0].get("hostPort"), &ports[1]["hostPort"]), (None, &json!(53)));
        assert_eq!(ports[3], json!({"$patch": "replace"}));
    }

    #[test]
    fn added_port_leaves_the_others_to_kubeadm() {
        let port = json!({"containerPort": 853, "protocol": "TCP"});
        let Compared { edits, patches } =
            compared(&COREDNS, 33, |pods| push(&mut pods["containers"][0]["ports"], port.clone()));
        assert_eq!(fates(&edits), [("ports[853]", Kept)]);
        assert_eq!(patches[0].content["spec"]["template"]["spec"]["containers"][0]["ports"], json!([port]));
    }

    #[test]
    fn extra_mount_is_kept_and_a_private_image_is_listed_as_lost() {
        let (volume, mount) =
            (json!({"name": "zones", "emptyDir": {}}), json!({"name": "zones", "mountPath": "/z"}));
        let Compared { edits, patches } = compared(&COREDNS, 33, |pods| {
            push(&mut pods["volumes"], volume.clone());
            push(&mut pods["containers"][0]["volumeMounts"], mount.clone());
            pods["containers"][0]["image"] = json!("shop.example/coredns:v1.13.1");
        });
        assert_eq!(fates(&edits), [("image", Lost), ("volumeMounts[/z]", Kept), ("volumes[zones]", Kept)]);
        let pods = json!({"volumes": [volume], "containers": [{"name": "coredns", "volumeMounts": [mount]}]});
        assert_eq!(patches[0].content["spec"]["template"]["spec"], pods);
    }

    #[test]
    fn edit_of_coredns_is_lost_if_kubeadm_cannot_patch_it() {
        let Compared { edits, patches } = compared(&COREDNS, FIRST_WITH_COREDNS_PATCH - 1, |pods| {
            pods["containers"][0]["resources"]["limits"]["memory"] = json!("1Gi");
        });
        let limit = edit("resources.limits.memory", &json!("1Gi"), Lost, &json!("170Mi"));
        assert_eq!((edits, patches), (vec![limit], Vec::new()));
    }

    #[test]
    fn update_strategy_is_an_edit_but_replicas_and_a_restart_are_not() {
        let Compared { edits, patches } = compared_spec(&COREDNS, 33, |spec| {
            spec["strategy"]["rollingUpdate"]["maxUnavailable"] = json!(0);
            spec["replicas"] = json!(9);
            spec["template"]["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/restartedAt": "now"});
        });
        assert_eq!(fates(&edits), [("strategy.rollingUpdate.maxUnavailable", Kept)]);
        assert_eq!(
            patches[0].content,
            json!({"spec": {"strategy": {"rollingUpdate": {"maxUnavailable": 0}}}})
        );
        let faster = |spec: &mut Value| spec["updateStrategy"]["rollingUpdate"]["maxUnavailable"] = json!(2);
        assert_eq!(
            fates(&compared_spec(&KUBE_PROXY, 33, faster).edits),
            [("updateStrategy.rollingUpdate", Lost)]
        );
    }

    #[test]
    fn edit_of_kube_proxy_gets_a_patch_from_the_upgrade_to_1_37_on() {
        let change = |pods: &mut Value| {
            pods["priorityClassName"] = json!("own");
            pods["containers"][0]["image"] = json!("shop.example/proxy:v1.36.2");
        };
        let [before, after] = [36, 37].map(|kubeadm| compared(&KUBE_PROXY, kubeadm, change));
        let kept_from: Vec<_> =
            before.edits.iter().map(|edit| (&*edit.setting, edit.kept_from_minor)).collect();
        assert_eq!(kept_from, [("priorityClassName", 37), ("image", 0)]);
        assert_eq!(fates(&before.edits), [("image", Lost), ("priorityClassName", Lost)]);
        assert_eq!(fates(&after.edits), [("image", Lost), ("priorityClassName", Kept)]);
        assert_eq!(before.patches, after.patches);
        assert_eq!(after.patches[0].file_name(), "kubeproxydaemonset+strategic.json");
        assert_eq!(
            after.patches[0].content,
            json!({"spec": {"template": {"spec": {"priorityClassName": "own"}}}})
        );
    }

    #[test]
    fn every_edit_of_kube_proxy_is_lost_before_that() {
        let Compared { edits, patches } = compared(&KUBE_PROXY, 33, |pods| {
            pods["priorityClassName"] = json!("own");
            pods["containers"][0]["resources"] = json!({"requests": {"memory": "64Mi"}});
            push(
                &mut pods["containers"][0]["env"],
                json!({"name": "HTTPS_PROXY", "value": "http://proxy:3128"}),
            );
        });
        assert_eq!(
            fates(&edits),
            [("env[HTTPS_PROXY]", Lost), ("priorityClassName", Lost), ("resources", Lost)]
        );
        assert_eq!(patches, []);
    }
}
