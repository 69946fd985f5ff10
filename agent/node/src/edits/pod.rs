//! Compares a static pod's manifest with the one that kubeadm would write, and converts the
//! differences to patches for kubeadm. If no patch can express a difference, that setting is lost
//! in the upgrade.

use std::collections::BTreeMap;

use liftlock_proto::v1::{Edit, EditFate};
use serde_json::{Map, Value, json};

use super::{Compared, Patch, PatchType, display_value, edit};
use crate::flags::{self, Flag};

/// The lists in a pod that a strategic merge patch merges item by item. Each entry has the list's
/// name and the field that identifies its items (`patchMergeKey` in k8s.io/api, core/v1/types.go).
/// A patch replaces any other list completely.
pub const KEYS: [(&str, &str); 8] = [
    ("containers", "name"),
    ("env", "name"),
    ("hostAliases", "ip"),
    ("imagePullSecrets", "name"),
    ("initContainers", "name"),
    ("ports", "containerPort"),
    ("volumeMounts", "mountPath"),
    ("volumes", "name"),
];

/// The multi-value flags that kubeadm sets. Liftlock does not patch these flags, because a patch
/// would repeat the flag instead of replacing it. The component would then use both kubeadm's value
/// and the patched value. If the same value appeared twice, an API server would not even start.
const LISTS: [&str; 9] = [
    "--authorization-mode",
    "--controllers",
    "--enable-admission-plugins",
    "--etcd-servers",
    "--requestheader-allowed-names",
    "--requestheader-extra-headers-prefix",
    "--requestheader-group-headers",
    "--requestheader-username-headers",
    "--service-account-issuer",
];

/// Finds the operator's changes in a component's manifest, and makes patches that keep as many of
/// them as possible.
///
/// - `found` is the manifest on the node.
/// - `made` is the manifest that kubeadm would write.
/// - `configured` contains the flags that kubeadm-config sets. These flags override the flags in
///   the manifest.
pub(super) fn compare(
    component: &str,
    made: &Value,
    found: &Value,
    configured: &[(String, String)],
) -> Compared {
    let mut edits = Vec::new();
    let (mut made, mut found) = (made.clone(), found.clone());
    let (ours, theirs) =
        (take_command_and_image(component, &mut made), take_command_and_image(component, &mut found));
    let added = compare_flags(&ours, &theirs, configured, &mut edits);
    if ours.image != theirs.image {
        edits.push(edit("image", &theirs.image, EditFate::Lost, &ours.image));
    }
    let mut merged = Vec::new();
    let difference = difference(&made, &found, "", &mut merged);
    edits.extend(merged.into_iter().map(|(field, value)| {
        let inside = format!("spec.containers[{component}].");
        edit(field.strip_prefix(&inside).unwrap_or(&field), &value, EditFate::Kept, &Value::Null)
    }));
    let add = |flag| json!({"op": "add", "path": "/spec/containers/0/command/-", "value": flag});
    let flags = (!added.is_empty()).then(|| added.into_iter().map(add).collect());
    let patch = |kind, content| Patch { target: component.to_owned(), kind, content };
    let patches = [
        flags.map(|content| patch(PatchType::Json, content)),
        difference.map(|content| patch(PatchType::Strategic, content)),
    ];
    Compared { edits, patches: patches.into_iter().flatten().collect() }
}

/// The command and the image of a control plane component's container. kubeadm rewrites both in
/// every upgrade.
#[derive(Default)]
struct CommandAndImage {
    command: Vec<String>,
    image: Value,
}

fn take_command_and_image(component: &str, manifest: &mut Value) -> CommandAndImage {
    let containers = manifest.pointer_mut("/spec/containers").and_then(Value::as_array_mut);
    let own = containers.into_iter().flatten().find(|container| container["name"] == component);
    let Some(own) = own.and_then(Value::as_object_mut) else { return CommandAndImage::default() };
    let args = own.remove("command");
    let args = args.as_ref().and_then(Value::as_array).into_iter().flatten();
    CommandAndImage {
        command: args.filter_map(Value::as_str).map(str::to_owned).collect(),
        image: own.remove("image").unwrap_or_default(),
    }
}

/// Maps each flag in a command to its values. If a flag is repeated, its values keep their order.
fn flags(command: &[String]) -> BTreeMap<String, Vec<String>> {
    let mut flags = BTreeMap::<_, Vec<_>>::new();
    for Flag { name, value, .. } in flags::parse(command) {
        flags.entry(format!("--{name}")).or_default().push(value.unwrap_or("true").to_owned());
    }
    flags
}

/// Compares a component's current flags with the flags that kubeadm would write. Adds the
/// operator's changes to `edits`.
///
/// Returns the flags that a patch must append to the component's command. These flags preserve the
/// operator's changes.
fn compare_flags(
    made: &CommandAndImage,
    found: &CommandAndImage,
    configured: &[(String, String)],
    edits: &mut Vec<Edit>,
) -> Vec<String> {
    let (made, found) = (flags(&made.command), flags(&found.command));
    let joined = |values: &[String]| Value::String(values.join(","));
    let mut added = Vec::new();
    for (name, values) in &found {
        let is_list = LISTS.contains(&name.as_str());
        let lost = |made: &[String]| edit(name, &joined(values), EditFate::Lost, &joined(made));
        match made.get(name) {
            // The operator has not changed this flag. A single-valued flag can appear several times
            // on the command line. The component then uses the last value, so compare only that
            // value.
            Some(made) if made == values || (!is_list && made.last() == values.last()) => {}
            Some(made) if is_list || configured.iter().any(|(flag, _)| flag == name) => {
                edits.push(lost(made));
            }
            kubeadms => {
                let anew = if kubeadms.is_some() { values.len().saturating_sub(1) } else { 0 };
                added.extend(values.iter().skip(anew).map(|value| format!("{name}={value}")));
                edits.push(edit(name, &joined(values), EditFate::Kept, &Value::Null));
            }
        }
    }
    let gone = made.iter().filter(|(name, _)| !found.contains_key(*name));
    edits.extend(gone.map(|(name, values)| edit(name, &Value::Null, EditFate::Lost, &joined(values))));
    added
}

/// Compares two values of one field: the generated value (`made`) and the value on the node
/// (`found`). Returns the strategic merge patch from the first to the second, or `None` if they are
/// equal. `field` is the path of the field.
///
/// Also adds the path and the new value of each changed field to `changes`. The new value of a
/// removed field is null.
pub(super) fn difference(
    made: &Value,
    found: &Value,
    field: &str,
    changes: &mut Vec<(String, Value)>,
) -> Option<Value> {
    match (made, found) {
        _ if made == found => None,
        (Value::Object(made), Value::Object(found)) => {
            let mut patch = Map::new();
            let inner =
                |name: &str| if field.is_empty() { name.to_owned() } else { format!("{field}.{name}") };
            for (name, value) in found {
                let before = made.get(name).unwrap_or(&Value::Null);
                if let Some(change) = difference(before, value, &inner(name), changes) {
                    patch.insert(name.clone(), change);
                }
            }
            for name in made.keys().filter(|name| !found.contains_key(*name)) {
                changes.push((inner(name), Value::Null));
                patch.insert(name.clone(), Value::Null);
            }
            if patch.is_empty() { None } else { Some(Value::Object(patch)) }
        }
        (_, Value::Array(found)) if key_of(field).is_some() => {
            let key = key_of(field)?;
            let empty = Vec::new();
            let made = made.as_array().unwrap_or(&empty);
            let (mut patch, known) = (Vec::new(), changes.len());
            // An unchanged item is skipped first, because two ports can share a number.
            for item in found.iter().filter(|item| !made.contains(item)) {
                let inner = format!("{field}[{}]", display_value(&item[key]));
                match made.iter().find(|other| other[key] == item[key]) {
                    None => {
                        changes.push((inner, item.get("value").unwrap_or(item).clone()));
                        patch.push(item.clone());
                    }
                    Some(before) => {
                        if let Some(Value::Object(mut change)) = difference(before, item, &inner, changes) {
                            change.insert(key.to_owned(), item[key].clone());
                            patch.push(Value::Object(change));
                        }
                    }
                }
            }
            let count =
                |list: &[Value], item: &Value| list.iter().filter(|other| other[key] == item[key]).count();
            for gone in
                made.iter().filter(|item| !found.contains(item) && count(found, item) < count(made, item))
            {
                changes.push((format!("{field}[{}]", display_value(&gone[key])), Value::Null));
                patch.push(json!({"$patch": "delete", key: gone[key]}));
            }
            // A patch finds an item only by its key. If that is ambiguous, it replaces the list.
            if patch.iter().any(|change| count(made, change) > 1 || count(found, change) > 1) {
                changes.truncate(known);
                changes.push((field.to_owned(), found.clone().into()));
                return Some(found.iter().cloned().chain([json!({"$patch": "replace"})]).collect());
            }
            // If the patch is empty, the two lists differ only in their order, which does not count
            // as a change.
            if patch.is_empty() { None } else { Some(Value::Array(patch)) }
        }
        _ => {
            changes.push((field.to_owned(), found.clone()));
            Some(found.clone())
        }
    }
}

fn key_of(field: &str) -> Option<&'static str> {
    let name = field.rsplit('.').next()?;
    KEYS.iter().find(|(list, _)| *list == name).map(|(_, key)| *key)
}

#[cfg(test)]
mod tests {
    use liftlock_model::patches::merge;
    use proptest::collection::{btree_map, vec};
    use proptest::strategy::{BoxedStrategy, Strategy};

    use super::*;

    const REAL: &str =
        include_str!("../../../../tests/fixtures/v1.36/files/manifest-kube-controller-manager/stdout");

    fn real() -> Value {
        serde_saphyr::from_str(REAL).unwrap()
    }

    fn compared(found: &Value, configured: &[(String, String)]) -> (Vec<String>, Vec<Value>) {
        let Compared { edits, patches } = compare("kube-controller-manager", &real(), found, configured);
        let descriptions = edits.iter().map(|edit| {
            let Edit { setting, value, instead, .. } = edit;
            format!("{} {setting}={value} not {instead}", edit.fate().as_str_name())
        });
        (descriptions.collect(), patches.into_iter().map(|patch| patch.content).collect())
    }

    fn command(manifest: &mut Value) -> &mut Vec<Value> {
        manifest["spec"]["containers"][0]["command"].as_array_mut().unwrap()
    }

    #[test]
    fn no_edit_is_found_in_an_unchanged_static_pod_manifest() {
        assert_eq!(compared(&real(), &[]), (vec![], vec![]));
    }

    #[test]
    fn kubeadm_patch_preserves_an_environment_variable_that_was_added_by_hand() {
        let mut found = real();
        found["spec"]["containers"][0]["env"] =
            json!([{"name": "HTTPS_PROXY", "value": "http://proxy:3128"}]);
        let (edits, patches) = compared(&found, &[]);
        assert_eq!(edits, ["EDIT_FATE_KEPT env[HTTPS_PROXY]=http://proxy:3128 not "]);
        let env = json!([{"name": "HTTPS_PROXY", "value": "http://proxy:3128"}]);
        let container = json!({"name": "kube-controller-manager", "env": env});
        assert_eq!(patches, [json!({"spec": {"containers": [container]}})]);
    }

    #[test]
    fn generated_patch_keeps_manually_added_and_changed_flags() {
        let mut found = real();
        command(&mut found).retain(|arg| arg != "--bind-address=127.0.0.1");
        command(&mut found).extend([json!("--bind-address=0.0.0.0"), json!("--profiling=false")]);
        let (edits, patches) = compared(&found, &[]);
        assert_eq!(
            edits,
            ["EDIT_FATE_KEPT --bind-address=0.0.0.0 not ", "EDIT_FATE_KEPT --profiling=false not "]
        );
        let added = patches[0].as_array().unwrap().iter().map(|patch| patch["value"].as_str().unwrap());
        assert_eq!(added.collect::<Vec<_>>(), ["--bind-address=0.0.0.0", "--profiling=false"]);
    }

    #[test]
    fn flag_and_value_as_two_items_keep_the_value() {
        let mut found = real();
        command(&mut found).extend([json!("--terminated-pod-gc-threshold"), json!("30")]);
        assert_eq!(compared(&found, &[]).1[0][0]["value"], "--terminated-pod-gc-threshold=30");
    }

    #[test]
    fn token_of_a_probe_is_in_the_patch_but_not_in_the_report() {
        let mut found = real();
        found["spec"]["containers"][0]["livenessProbe"]["httpGet"]["httpHeaders"] =
            json!([{"name": "Authorization", "value": "Bearer s3cret"}]);
        let (edits, patches) = compared(&found, &[]);
        assert!(edits[0].contains("Authorization") && !edits[0].contains("s3cret"), "{edits:?}");
        assert!(patches[0].to_string().contains("Bearer s3cret"));
    }

    #[test]
    fn second_upgrade_does_not_duplicate_a_patched_flag() {
        let mut found = real();
        command(&mut found).push(json!("--bind-address=0.0.0.0"));
        let (_, patches) = compared(&found, &[]);
        assert_eq!(patches[0].as_array().unwrap().len(), 1, "{patches:?}");
    }

    #[test]
    fn edits_are_reported_as_lost_if_no_kubeadm_patch_can_preserve_them() {
        let mut found = real();
        let controllers = "--controllers=*,bootstrapsigner,tokencleaner";
        command(&mut found)
            .retain(|arg| arg != controllers && arg != "--use-service-account-credentials=true");
        command(&mut found).push(json!("--controllers=*"));
        let cidrs = command(&mut found).iter_mut().find(|arg| **arg == "--allocate-node-cidrs=false");
        *cidrs.unwrap() = json!("--allocate-node-cidrs=true");
        let configured = [("--allocate-node-cidrs".to_owned(), "false".to_owned())];
        let (edits, patches) = compared(&found, &configured);
        assert_eq!(
            edits,
            [
                "EDIT_FATE_LOST --allocate-node-cidrs=true not false",
                "EDIT_FATE_LOST --controllers=* not *,bootstrapsigner,tokencleaner",
                "EDIT_FATE_LOST --use-service-account-credentials= not true",
            ]
        );
        assert!(patches.is_empty(), "{patches:?}");
    }

    #[test]
    fn patch_matches_volumes_by_name_and_volume_mounts_by_path() {
        let mut found = real();
        let volumes = found["spec"]["volumes"].as_array_mut().unwrap();
        volumes.insert(0, json!({"name": "logs", "hostPath": {"path": "/var/log/kcm"}}));
        let mounts = found["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap();
        let gone = mounts.remove(0);
        let (_, patches) = compared(&found, &[]);
        let mounts = json!([{"$patch": "delete", "mountPath": gone["mountPath"]}]);
        let spec = json!({
            "containers": [{"name": "kube-controller-manager", "volumeMounts": mounts}],
            "volumes": [{"name": "logs", "hostPath": {"path": "/var/log/kcm"}}],
        });
        assert_eq!(patches, [json!({"spec": spec})]);
    }

    /// Generates a JSON object with some fields of a pod. The object's field `resources` may
    /// contain a nested object of the same shape. Within each `env` list, the names are unique.
    fn fields() -> impl Strategy<Value = Value> {
        let env = btree_map("[A-C]", 0..3_u8, 0..4).prop_map(|env| {
            let variable = |(name, value): (String, u8)| json!({"name": name, "value": value});
            env.into_iter().map(variable).collect::<Value>()
        });
        let some = |value: BoxedStrategy<Value>| proptest::option::of(value);
        let words = vec("[a-c]", 0..3).prop_map(|words| json!(words)).boxed();
        let flat = (some(env.boxed()), some((0..3_u8).prop_map(|n| json!(n)).boxed()), some(words))
            .prop_map(|(env, priority, words)| json!({"env": env, "priority": priority, "words": words}))
            .prop_map(without_nulls);
        (flat.clone(), some(flat.boxed())).prop_map(|(mut object, inner)| {
            object["resources"] = json!(inner);
            without_nulls(object)
        })
    }

    fn without_nulls(mut object: Value) -> Value {
        object.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        object
    }

    /// Normalizes an object for comparison: sorts `env`, and removes fields that are null, an empty
    /// list or an empty object.
    fn meaning(mut object: Value) -> Value {
        if let Some(env) = object.get_mut("env").and_then(Value::as_array_mut) {
            env.sort_by_key(|variable| variable["name"].as_str().unwrap().to_owned());
        }
        let inner = object.get_mut("resources").map(Value::take);
        object["resources"] = inner.map_or_default(meaning);
        let is_something = |value: &Value| !value.is_null() && *value != json!([]) && *value != json!({});
        object.as_object_mut().unwrap().retain(|_, value| is_something(value));
        object
    }

    proptest::proptest! {
        // Invariant: NODE-6
        #[test]
        fn patch_turns_the_generated_manifest_into_the_edited_one(made in fields(), found in fields()) {
            let patch = difference(&made, &found, "", &mut Vec::new());
            let mut patched = made;
            if let Some(patch) = patch {
                merge(&mut patched, &patch, "", true);
            }
            proptest::prop_assert_eq!(meaning(patched), meaning(found));
        }
    }
}
