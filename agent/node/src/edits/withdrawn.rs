//! Keeps a backup's patches from bringing back a setting that the operator has removed since. Often
//! that setting is why the upgrade has failed.

use std::collections::BTreeMap;

use liftlock_proto::v1::EditFate;
use serde_json::Value;

use super::{Edits, KUBELET_CONFIGURATION, Patch, PatchType, component, kubelet};
use crate::static_pod::StaticPod;
use crate::yaml;

/// Removes from `patches`, which maps file names to contents, what the file at `file_path` no longer has in
/// `edited`. Marks these removals as kept in `late`, the edits of this file since the backup.
pub fn remove(patches: &mut BTreeMap<String, Vec<u8>>, late: &mut Edits, file_path: &str, edited: &[u8]) {
    let (target, kind) = match file_path {
        KUBELET_CONFIGURATION => (kubelet::TARGET, PatchType::Merge),
        _ => (component(file_path), PatchType::Json),
    };
    let mut patch = Patch { target: target.to_owned(), kind, content: Value::Null };
    let Some(stored) = patches.get_mut(&patch.file_name()) else { return };
    let Ok(content) = serde_json::from_slice(stored) else { return };
    patch.content = content;
    if let (Some(additions), Ok(pod)) = (patch.content.as_array_mut(), StaticPod::parse(target, edited)) {
        let flag =
            |addition: &Value| addition.get("value").and_then(Value::as_str).unwrap_or_default().to_owned();
        let present: Vec<_> =
            pod.flags().map(|(name, value)| format!("--{name}={}", value.unwrap_or("true"))).collect();
        for edit in
            late.files.iter_mut().flat_map(|file| &mut file.edits).filter(|edit| edit.value.is_empty())
        {
            if additions.iter().any(|addition| flag(addition).split('=').next() == Some(&edit.setting)) {
                edit.set_fate(EditFate::Kept);
            }
        }
        additions.retain(|addition| present.contains(&flag(addition)));
        if additions.is_empty() {
            patches.remove(&patch.file_name());
            return;
        }
    } else if let Ok(settings) = yaml::parse(file_path, edited) {
        retain_present(&mut patch.content, &settings);
    }
    *stored = patch.content().into_bytes();
}

fn retain_present(patch: &mut Value, settings: &Value) {
    if let Some(fields) = patch.as_object_mut() {
        fields
            .retain(|name, value| settings.get(name).inspect(|inner| retain_present(value, inner)).is_some());
    }
}
