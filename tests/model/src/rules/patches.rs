//! Applies patches as `kubeadm --patches` does.

use liftlock_agent_node::edits::KEYS;
use serde_json::Value;

/// Applies patches to `text`, which is a manifest or a kubelet configuration. A file in `folder` is
/// a patch for `text` if its name starts with `target`. The patches are applied in the order of
/// their file names.
pub fn patched(text: String, target: &str, folder: &[(String, Vec<u8>)]) -> String {
    let mut patches: Vec<_> = folder.iter().filter(|(name, _)| name.starts_with(target)).collect();
    if patches.is_empty() {
        return text;
    }
    patches.sort();
    let mut object = serde_saphyr::from_str(&text).unwrap_or_default();
    for (name, content) in patches {
        let patch: Value = serde_json::from_slice(content).unwrap_or_default();
        if name.contains("+json") {
            add(&mut object, &patch);
        } else {
            merge(&mut object, &patch, "", name.contains("+strategic"));
        }
    }
    serde_saphyr::to_string(&object).unwrap_or(text)
}

/// Applies a JSON patch (RFC 6902). Supports only the operation that adds an item to the end of a
/// list.
fn add(object: &mut Value, patch: &Value) {
    for one in patch.as_array().into_iter().flatten() {
        let list = one["path"].as_str().and_then(|path| path.strip_suffix("/-"));
        if let Some(list) = list.and_then(|path| object.pointer_mut(path)).and_then(Value::as_array_mut) {
            list.push(one["value"].clone());
        }
    }
}

/// Applies a merge patch (RFC 7386) to `object`. The argument `field` is the name of the field that
/// holds `object`. If `strategic` is true, the lists in `KEYS` are merged instead of replaced.
/// Their items are matched by a key such as `name`.
pub fn merge(object: &mut Value, patch: &Value, field: &str, strategic: bool) {
    let key = KEYS.iter().find(|(list, _)| strategic && *list == field).map(|(_, key)| *key);
    match (patch, key) {
        (Value::Object(patch), _) => {
            if !object.is_object() {
                *object = Value::Object(serde_json::Map::new());
            }
            for (name, value) in patch {
                if value.is_null() {
                    object.as_object_mut().map(|object| object.remove(name));
                } else {
                    merge(&mut object[name], value, name, strategic);
                }
            }
        }
        (Value::Array(items), Some(_)) if items.iter().any(|item| item["$patch"] == "replace") => {
            *object = items.iter().filter(|item| item.get("$patch").is_none()).cloned().collect();
        }
        (Value::Array(items), Some(key)) => {
            let mut list = object.as_array().cloned().unwrap_or_default();
            for item in items {
                let is_it = |other: &Value| other[key] == item[key];
                if item["$patch"] == "delete" {
                    list.retain(|other| !is_it(other));
                } else if let Some(other) = list.iter_mut().find(|other| is_it(other)) {
                    merge(other, item, "", strategic);
                } else {
                    list.push(item.clone());
                }
            }
            *object = Value::Array(list);
        }
        _ => *object = patch.clone(),
    }
}
