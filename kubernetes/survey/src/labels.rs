//! Selects which Node labels the agent includes in its report to the coordinator. The size of the
//! report is limited, so some labels may be left out.

use liftlock_agent_host::NodeState;
use liftlock_proto::v1::Label;

/// The maximum total size of one Node's labels, in bytes. A Node at a large cloud provider has
/// about 40 labels.
const MAX_NODE_LABELS_BYTES: usize = 8 * 1024;

/// The maximum total size, in bytes, of all Node labels in one report. This is enough for 5,000
/// Nodes with 40 long labels each, and leaves room for the other facts in a message of 32 MiB.
const MAX_LABELS_BYTES: usize = 20 << 20;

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
        let many: Vec<NodeState> = (0..6000).map(|_| node(40)).collect();
        let per_node = of_nodes(&many);
        assert!(per_node[..5000].iter().all(Option::is_some) && per_node[5999].is_none());
        let bytes: usize =
            per_node.iter().flatten().flatten().map(|label| label.key.len() + label.value.len()).sum();
        assert!(bytes <= MAX_LABELS_BYTES, "{bytes}");
    }
}
