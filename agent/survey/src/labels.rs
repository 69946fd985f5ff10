//! Selects which Node labels the agent includes in its report to the coordinator. The size of the
//! report is limited, so some labels may be left out.

use liftlock_agent_host::NodeState;
use liftlock_proto::v1::Label;

/// The maximum total size of one Node's labels, in bytes. A Node at a large cloud provider has
/// about 40 labels.
const MAX_NODE_LABELS_BYTES: usize = 8 * 1024;

/// The maximum total size, in bytes, of all Node labels in one report. A report must stay far below
/// 1 MiB, because the first release of the coordinator accepts only messages of up to 1 MiB.
const MAX_LABELS_BYTES: usize = 256 * 1024;

/// The overhead of each label in a report, in bytes, on top of its key and value.
const LABEL_OVERHEAD_BYTES: usize = 8;

/// Returns the labels of each Node. A Node's entry is `None` if its labels do not fit into the
/// report. A Node's labels are reported completely or not at all, because a selector would give
/// wrong results if some labels were missing.
pub(crate) fn of_nodes(nodes: &[NodeState]) -> Vec<Option<Vec<Label>>> {
    let mut left = MAX_LABELS_BYTES;
    let per_node = nodes.iter().map(|node| {
        let bytes: usize =
            node.labels.iter().map(|(key, value)| key.len() + value.len() + LABEL_OVERHEAD_BYTES).sum();
        left = left.checked_sub(bytes).filter(|_| bytes <= MAX_NODE_LABELS_BYTES)?;
        let label = |(key, value): (&String, &String)| Label { key: key.clone(), value: value.clone() };
        Some(node.labels.iter().map(label).collect())
    });
    per_node.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(labels: usize) -> NodeState {
        let label = |number| (format!("example.com/label-{number:04}"), "x".repeat(63));
        NodeState { labels: (0..labels).map(label).collect(), ..NodeState::default() }
    }

    #[test]
    fn agent_reports_either_all_labels_of_a_node_or_none() {
        let few: Vec<NodeState> = (0..3).map(|_| node(40)).collect();
        assert!(of_nodes(&few).iter().all(|labels| labels.as_ref().is_some_and(|labels| labels.len() == 40)));
        assert_eq!(of_nodes(&[node(40), node(1000)])[1], None);
        let many: Vec<NodeState> = (0..500).map(|_| node(20)).collect();
        let per_node = of_nodes(&many);
        assert!(per_node[0].is_some() && per_node[499].is_none());
        let bytes: usize =
            per_node.iter().flatten().flatten().map(|label| label.key.len() + label.value.len()).sum();
        assert!(bytes <= MAX_LABELS_BYTES, "{bytes}");
    }
}
