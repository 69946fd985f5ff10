//! Compares an `UpgradePlan` document with the current rollout, and shows the differences. If there
//! is no rollout, compares the document with the nodes.

use liftlock_document::{Difference, Spec, differences};
use liftlock_proto::version::KubernetesVersion;
use serde::Serialize;
use serde_json::Value;

use crate::View;
use crate::nodes::NodeView;
use crate::paint::{Paint, Tone};
use crate::table::{Cell, Table};
use crate::upgrade_plan::UpgradePlanView;

/// The result of `liftlock diff`.
#[derive(Debug, Serialize)]
pub struct DiffView {
    /// The plan id of the current rollout. The document is compared with this rollout. Null if
    /// there is no rollout; the document is then compared with the nodes.
    pub rollout: Option<String>,
    /// The differences, sorted by field, then by node; empty if nothing differs.
    pub differences: Vec<DifferenceView>,
}

/// A field whose value in the document differs from the value in the rollout or on a node.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct DifferenceView {
    /// The path of the field in the document, such as `spec.policy.onFailure`.
    pub field: String,
    /// The value that the field has in the `UpgradePlan` document.
    pub document: Value,
    /// The value that the field has in the rollout or on the node; null if it is unknown.
    pub runs: Value,
    /// The node that does not match the `UpgradePlan` document. Null if the document was
    /// compared with a rollout instead of with nodes.
    pub node: Option<String>,
    /// The component whose version differs: `kubelet` or `control-plane`. Null if the document was
    /// compared with a rollout.
    pub component: Option<&'static str>,
}

impl DiffView {
    /// Compares the document with the settings of the current rollout.
    pub fn against_rollout(spec: &Spec, rollout: UpgradePlanView) -> Result<Self, serde_json::Error> {
        let view = |Difference { field, one, other }| DifferenceView {
            field,
            document: one,
            runs: other,
            node: None,
            component: None,
        };
        let differences = differences(spec, &rollout.document.spec)?.into_iter().map(view).collect();
        Ok(Self { rollout: Some(rollout.status.plan.id), differences })
    }

    /// Compares the document's target version with the versions that the cluster's nodes run. The
    /// document's policy is not compared, because nodes have no policy; only a rollout has one.
    pub fn against_nodes(target: KubernetesVersion, nodes: &[NodeView]) -> Self {
        let target = target.to_string();
        let difference = |node: &NodeView, component, version: &Option<String>| {
            (version.as_ref() != Some(&target)).then(|| DifferenceView {
                field: "spec.toVersion".to_owned(),
                document: target.clone().into(),
                runs: version.clone().into(),
                node: Some(node.name.clone()),
                component: Some(component),
            })
        };
        let of_node = |node: &NodeView| {
            let control_plane = || difference(node, "control-plane", &node.control_plane_version);
            let api = if node.role == "control-plane" { control_plane() } else { None };
            [difference(node, "kubelet", &node.kubelet_version), api]
        };
        // Ignore machines that have not joined the cluster, because a plan does not upgrade them.
        let inside = nodes.iter().filter(|node| node.is_inside());
        Self { rollout: None, differences: inside.flat_map(of_node).flatten().collect() }
    }
}

impl View for DiffView {
    fn table(&self, paint: Paint) -> String {
        if self.differences.is_empty() {
            return match &self.rollout {
                Some(plan) => format!("The UpgradePlan matches the current rollout ({plan}).\n"),
                None => "Every node runs the version that the UpgradePlan specifies.\n".to_owned(),
            };
        }
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            Value::Null => String::new(),
            other => other.to_string(),
        };
        let mut table = Table::new(&["FIELD", "DESIRED", "ACTUAL", "WHERE"]);
        for difference in &self.differences {
            let place = match (&difference.node, difference.component) {
                (Some(node), Some(component)) => format!("{component} on {node}"),
                _ => format!("rollout of {}", self.rollout.as_deref().unwrap_or_default()),
            };
            table.row(vec![
                Cell::plain(&difference.field).full(),
                Cell::new(Tone::Good, text(&difference.document)).full(),
                Cell::new(Tone::Notice, text(&difference.runs)).full(),
                Cell::plain(place),
            ]);
        }
        table.render(paint)
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1;

    use super::*;
    use crate::nodes::NodesView;

    fn node(name: &str, version: &str, joined: bool) -> v1::NodeEntry {
        let kubelet_version = version.to_owned();
        let cluster_node = v1::ClusterNode { kubelet_version, ..v1::ClusterNode::default() };
        let kubelet_version = version.to_owned();
        let facts = v1::NodeFacts { kubelet_version, not_joined: !joined, ..v1::NodeFacts::default() };
        v1::NodeEntry {
            name: name.to_owned(),
            facts: Some(facts),
            cluster_node: joined.then_some(cluster_node),
            ..v1::NodeEntry::default()
        }
    }

    #[test]
    fn diff_ignores_machines_that_are_not_in_the_cluster() {
        let nodes_that_differ = |nodes: Vec<v1::NodeEntry>| -> Vec<String> {
            let NodesView(nodes) = v1::ListNodesResponse { nodes, age_s: 0 }.into();
            let view = DiffView::against_nodes(KubernetesVersion::new(1, 36, 2), &nodes);
            view.differences.into_iter().filter_map(|difference| difference.node).collect()
        };
        let spare = || node("n1", "v1.35.3", false);
        let removed = v1::NodeEntry { name: "w9".to_owned(), enrolled: true, ..v1::NodeEntry::default() };
        assert_eq!(nodes_that_differ(vec![node("w1", "v1.36.2", true), spare(), removed]), [""; 0]);
        assert_eq!(nodes_that_differ(vec![node("w1", "v1.35.3", true), spare()]), ["w1"]);
        let unreported = v1::NodeEntry { cluster_node: None, ..node("w1", "v1.35.3", true) };
        assert_eq!(nodes_that_differ(vec![unreported, spare()]), ["w1"]);
    }
}
