//! Compares the Nodes of the cluster with the agents that the coordinator knows.

use liftlock_core::rollout::absent::enrol_again;
use liftlock_proto::v1::{Check, NodeEntry};
use liftlock_view::time::{format_timestamp, from_unix_ms};

/// The name of the check that reports whether a Node has an agent.
const AGENT: &str = "agent";

/// Checks whether a control plane has reported the Nodes of the cluster.
pub(super) fn check_report(is_reported: bool) -> Check {
    const NAME: &str = "cluster";
    if is_reported {
        return Check::passed(NAME, "an agent on a control plane has reported the Nodes of the cluster");
    }
    Check::failed(
        NAME,
        "no agent on a control plane has reported the Nodes of the cluster",
        "`liftlock nodes` shows which agents are connected and what they could not read",
    )
}

/// Checks that a node has a connected agent and a Node object. Also checks that the agent has the
/// same version as the coordinator (`version`). `is_reported` is false if no control plane has
/// reported the cluster's Nodes yet.
pub(super) fn check(entry: &NodeEntry, is_reported: bool, version: &str) -> Vec<Check> {
    let NodeEntry { name, enrolled, connected, last_seen_ms, facts, cluster_node, revoked, .. } = entry;
    let mut labels = cluster_node.iter().flat_map(|node| &node.labels);
    let runs_windows = labels.any(|label| label.key == "kubernetes.io/os" && label.value == "windows");
    if !connected && runs_windows {
        return vec![Check::passed(AGENT, "the node runs Windows, so it needs no agent")];
    }
    if !enrolled && !connected {
        return vec![Check::failed(
            AGENT,
            "the node has no agent",
            format!(
                "install liftlock-agent on the node, and create its join token with \
                 `liftlock token create --node {name}`"
            ),
        )];
    }
    if *revoked {
        return vec![Check::failed(AGENT, "the certificate of the agent was revoked", enrol_again(name))];
    }
    if !connected {
        let seen = match from_unix_ms(*last_seen_ms) {
            None => String::new(),
            seen => format!(". It was last seen at {}", format_timestamp(seen)),
        };
        return vec![Check::failed(
            AGENT,
            format!("the agent is not connected{seen}"),
            format!("`systemctl status liftlock-agent` on {name} shows why"),
        )];
    }
    let facts = facts.as_ref();
    let agent = if cluster_node.is_some() || !is_reported {
        Check::passed(AGENT, "the agent is connected")
    } else if facts.is_some_and(|facts| facts.not_joined) {
        Check::passed(AGENT, "the agent is connected. Its machine has not joined the cluster yet")
    } else {
        Check::failed(
            AGENT,
            format!("the agent is connected, but the cluster has no Node {name}"),
            "enrol the agent with the name that `kubectl get nodes` shows. Hint: If the node was removed \
             from the cluster, run `liftlock token revoke ID` with the ID from `liftlock token list`",
        )
    };
    let found = facts.map_or("", |facts| facts.agent_version.as_str());
    let version = if found.is_empty() {
        Check::passed("version", "the agent has not reported its version yet")
    } else if found == version {
        Check::passed("version", "the agent and the coordinator have the same version")
    } else {
        Check::warning(
            "version",
            format!("the agent has version {found}, but the coordinator has {version}"),
            format!(
                "install the same version of Liftlock on both machines. To upgrade an older agent, run \
                 `liftlock upgrade-agents {name}`"
            ),
        )
    };
    vec![agent, version]
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::{CheckResult, ClusterNode, Label, NodeFacts};

    use super::*;

    /// The entry of a node that is in the cluster and whose agent is connected.
    fn node() -> NodeEntry {
        let facts = NodeFacts { agent_version: "1.2.0".to_owned(), ..NodeFacts::default() };
        NodeEntry {
            name: "w1".to_owned(),
            enrolled: true,
            connected: true,
            facts: Some(facts),
            cluster_node: Some(ClusterNode::default()),
            ..NodeEntry::default()
        }
    }

    /// The texts of the checks that did not pass.
    fn problems(entry: &NodeEntry) -> Vec<String> {
        let checks = check(entry, true, "1.2.0").into_iter();
        let found = checks.filter(|check| check.result() != CheckResult::Passed);
        found.map(|check| format!("{}: {}", check.finding, check.fix)).collect()
    }

    #[track_caller]
    fn one_problem(entry: &NodeEntry, parts: &[&str]) {
        let found = problems(entry);
        let [text] = found.as_slice() else { panic!("{found:?}") };
        liftlock_testing::assert_has(text, parts);
    }

    #[test]
    fn doctor_reports_nodes_without_agents_and_agents_without_nodes() {
        assert_eq!(problems(&node()), [""; 0]);
        let without_agent = NodeEntry { enrolled: false, connected: false, facts: None, ..node() };
        one_problem(&without_agent, &["no agent", "`liftlock token create --node w1`"]);
        let away = NodeEntry { connected: false, last_seen_ms: 1_767_268_800_000, ..node() };
        one_problem(&away, &["2026-01-01T12:00:00Z", "`systemctl status liftlock-agent` on w1"]);
        let revoked = NodeEntry { revoked: true, ..away };
        one_problem(&revoked, &["was revoked", "on w1", "`liftlock token create --nodes w1`"]);
        one_problem(&NodeEntry { cluster_node: None, ..node() }, &["the cluster has no Node w1"]);
        let mut outside = NodeEntry { cluster_node: None, ..node() };
        outside.facts.as_mut().unwrap().not_joined = true;
        assert_eq!(problems(&outside), [""; 0]);
        let label = Label { key: "kubernetes.io/os".to_owned(), value: "windows".to_owned() };
        let windows = ClusterNode { labels: vec![label], ..ClusterNode::default() };
        let windows = NodeEntry { cluster_node: Some(windows), ..without_agent };
        assert_eq!(problems(&windows), [""; 0]);
    }

    #[test]
    fn version_mismatch_between_agent_and_coordinator_is_reported() {
        let mut old = node();
        old.facts.as_mut().unwrap().agent_version = "1.1.0".to_owned();
        one_problem(&old, &["version 1.1.0", "1.2.0", "install the same version"]);
    }
}
