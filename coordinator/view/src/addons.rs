//! Shows what a plan's add-ons would change in the cluster. Operators read this output before they
//! confirm the plan.

use std::fmt::Write as _;

use liftlock_proto::v1;
use serde::Serialize;

use super::plan::quote_argument;
use super::{non_empty, value_name};
use crate::paint::{Paint, Tone};

/// The maximum number of add-on objects that the table lists for one stop of a path. Unchanged
/// objects are never listed.
const MAX_OBJECTS_SHOWN: usize = 40;

/// The changes that the add-ons of one stop would make to the current cluster.
#[derive(Debug, Serialize)]
pub struct AddonsView {
    /// The Kubernetes version that the cluster has after this stop of the upgrade path.
    pub to_version: String,
    /// The node that applies the add-ons.
    pub node: String,
    /// SHA-256 of the add-ons' manifests.
    pub digest: String,
    /// Why Liftlock cannot predict the changes to the add-ons; null if it can.
    pub unknown: Option<String>,
    /// The changes, with one entry per object.
    pub changes: Vec<AddonChangeView>,
}

/// How one object in the cluster would change if the add-ons were applied.
#[derive(Debug, Serialize)]
pub struct AddonChangeView {
    /// The kind of change: `created`, `changed`, `unchanged`, `pruned`, `left`, `refused` or
    /// `unknown`.
    pub kind: String,
    /// The object's kind, namespace and name: `Deployment kube-system/coredns`.
    pub object: String,
    /// The manifest that contains the object; null if the object was removed from the manifests.
    pub file: Option<String>,
    /// The names of the fields that would change. Their values are not included.
    pub fields: Vec<String>,
    /// The number of changed fields that are not listed in `fields`.
    pub more_fields: u32,
    /// Why the API server refuses this object, or why Liftlock cannot predict the object's changes.
    /// Null if there is no such problem.
    pub message: Option<String>,
}

impl From<v1::StopAddons> for AddonsView {
    fn from(message: v1::StopAddons) -> Self {
        let v1::StopAddons { to_version, node, digest, changes, unknown } = message;
        let changes = changes.into_iter().map(Into::into).collect();
        Self { to_version, node, digest, unknown: non_empty(unknown), changes }
    }
}

impl From<v1::AddonChange> for AddonChangeView {
    fn from(message: v1::AddonChange) -> Self {
        let kind = value_name(message.kind().as_str_name(), "ADDON_CHANGE_KIND_");
        let v1::AddonChange { kind: _, object, file, fields, more_fields, message } = message;
        Self { kind, object, file: non_empty(file), fields, more_fields, message: non_empty(message) }
    }
}

impl AddonsView {
    /// Renders the changes to the add-ons. The first line says how many objects are created,
    /// changed, pruned and so on. Below it, each object that changes has its own line.
    pub fn table(&self, paint: Paint) -> String {
        let title = format!(
            "Expected result of applying your add-on manifests for {} on {}:",
            self.to_version, self.node
        );
        let title = paint.paint(Tone::Strong, &title);
        if let Some(unknown) = &self.unknown {
            return format!("{title} unknown. Cause: {unknown}\n");
        }
        let kinds = ["refused", "unknown", "created", "changed", "pruned", "left", "unchanged"];
        let counts: Vec<String> = kinds
            .into_iter()
            .map(|kind| (kind, self.changes.iter().filter(|change| change.kind == kind).count()))
            .filter(|(_, count)| *count > 0)
            .map(|(kind, count)| format!("{count} {kind}"))
            .collect();
        let mut text = format!("{title} {}\n", counts.join(", "));
        let changed: Vec<&AddonChangeView> =
            self.changes.iter().filter(|change| change.kind != "unchanged").collect();
        for change in changed.iter().take(MAX_OBJECTS_SHOWN) {
            let _ = writeln!(text, "  {:<9}{}", change.kind, change.describe());
        }
        if let Some(more) = changed.len().checked_sub(MAX_OBJECTS_SHOWN).filter(|more| *more > 0) {
            let _ = writeln!(text, "  and {more} more: see -o json");
        }
        text
    }
}

impl AddonChangeView {
    fn describe(&self) -> String {
        let mut fields: Vec<String> = self.fields.iter().map(|field| quote_argument(field)).collect();
        if self.more_fields > 0 {
            fields.push(format!("{} more", self.more_fields));
        }
        let mut text = self.object.clone();
        if !fields.is_empty() {
            let _ = write!(text, ": {}", fields.join(", "));
        }
        if let Some(message) = &self.message {
            let _ = write!(text, ": {message}");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::AddonChangeKind;

    use super::*;

    fn change(kind: AddonChangeKind, object: &str, fields: &[&str]) -> v1::AddonChange {
        v1::AddonChange {
            kind: kind.into(),
            object: object.to_owned(),
            file: "dns.yaml".to_owned(),
            fields: fields.iter().map(|field| (*field).to_owned()).collect(),
            ..v1::AddonChange::default()
        }
    }

    #[test]
    fn addon_table_counts_all_objects_and_lists_the_changed_ones() {
        let view = AddonsView::from(v1::StopAddons {
            to_version: "v1.20.2".to_owned(),
            node: "cp3".to_owned(),
            digest: "0".repeat(64),
            changes: vec![
                change(AddonChangeKind::Created, "ConfigMap kube-system/new", &[]),
                change(
                    AddonChangeKind::Changed,
                    "Deployment kube-system/dns",
                    &["spec.template.spec.containers[0].image"],
                ),
                change(AddonChangeKind::Unchanged, "Service kube-system/dns", &[]),
                change(AddonChangeKind::Pruned, "ConfigMap kube-system/old", &[]),
            ],
            unknown: String::new(),
        });
        let text = "Expected result of applying your add-on manifests for v1.20.2 on cp3: 1 created, 1 \
                    changed, 1 pruned, 1 unchanged\n  created  ConfigMap kube-system/new\n  changed  \
                    Deployment kube-system/dns: spec.template.spec.containers[0].image\n  pruned   \
                    ConfigMap kube-system/old\n";
        assert_eq!(view.table(Paint::OFF), text);
        let json = serde_json::to_value(&view).unwrap();
        assert_eq!(json["changes"][1]["fields"][0], "spec.template.spec.containers[0].image");
        assert_eq!(json["changes"][3]["kind"], "pruned");
    }
}
