//! Gates for the agents: every node must have a connected agent and must be able to download the
//! target version.

use liftlock_proto::message;

use super::Occasion::{Maintenance, Renewal, Replacement, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, When};
use crate::cluster::{self, MAX_RECONNECT_S};
use crate::lists::listed_if_any;

/// Refuses an upgrade if an agent's name matches no Node. That agent's machine may belong to
/// another cluster.
pub(super) static WITHOUT_NODE: Gate = Gate {
    name: "agent-without-node",
    about: "every agent belongs to a Node of the cluster",
    occasions: &[Upgrade, Undo, Maintenance, Renewal],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Nodes(|_, node| {
        node.object().is_none().then(|| {
            Finding::closed(format!(
                "{0} has an agent, but the cluster has no Node named {0}. Hint: If the machine's Node has \
                 another name, enrol the agent under that name. Start with `liftlock token create --nodes \
                 NODE`",
                node.name
            ))
        })
    }),
};

/// Refuses an upgrade if a Linux node has no agent. No plan can upgrade such a node, so its kubelet
/// would fall too far behind the control plane.
pub(super) static MISSING: Gate = Gate {
    name: "node-without-agent",
    about: "every Node of the cluster that runs Linux has an agent",
    occasions: &[Upgrade, Undo, Maintenance, Renewal],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Nodes(|situation, node| {
        let is_missing = node.object().is_some() && node.agent().is_none() && !node.raised_by_hand();
        is_missing.then(|| {
            Finding::closed(if situation.is_enrolled(node) {
                format!(
                    "{}'s agent has not connected since the coordinator started. Note: Agents normally \
                     reconnect within {MAX_RECONNECT_S} s. Hint: If this agent takes longer, see `systemctl \
                     status liftlock-agent` on that node",
                    node.name
                )
            } else {
                format!(
                    "{0} is in the cluster but has no agent. Hint: First install liftlock-agent on {0}. \
                     Then run `liftlock token create --nodes {0}`, and run the printed command on {0}",
                    node.name
                )
            })
        })
    }),
};

/// Refuses a node whose agent is not connected, because the last report of this agent may be
/// outdated.
pub(in crate::plan) static NOT_CONNECTED: Gate = Gate {
    name: "agent-not-connected",
    about: "every agent is connected",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Replacement],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Nodes(|_, node| {
        let is_silent = node.object().is_some() && node.agent().is_some_and(|agent| !agent.connected);
        is_silent.then(|| {
            Finding::closed(format!(
                "{}'s agent is not connected. Hint: See `systemctl status liftlock-agent` on that node",
                node.name
            ))
        })
    }),
};

/// Refuses an upgrade that would halt at the step `refresh-packages`. The node's old lists may still
/// offer the target version.
pub(super) static PACKAGE_LISTS: Gate = Gate {
    name: cluster::PACKAGE_LISTS,
    about: "every node can refresh its package lists",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Nodes(|situation, node| {
        let why =
            node.agent().filter(|_| situation.raises(node))?.obstacles_of(cluster::PACKAGE_LISTS).next()?;
        Some(Finding::closed(format!("{} cannot refresh its package lists. Cause: {why}", node.name)))
    }),
};

/// Refuses a target version that the nodes cannot download.
pub(in crate::plan) static VERSION_NOT_OFFERED: Gate = Gate {
    name: "version-not-offered",
    about: "the nodes' package repositories offer the target version",
    occasions: &[Upgrade, Replacement],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Nodes(|situation, node| {
        let target = situation.target;
        node.object().filter(|_| situation.raises(node))?;
        let agent = node.agent().filter(|agent| agent.connected && !agent.offered.contains(&target))?;
        let offered = listed_if_any(&agent.offered)
            .unwrap_or_else(|| "no Kubernetes version that the agent could find".to_owned());
        let cause = agent.repository_error(target).map_or_default(|why| format!(". Cause: {why}"));
        // Add the agent's errors to the message. They may reveal the real cause, such as an
        // unreadable repository.
        let errors = if agent.errors.is_empty() {
            String::new()
        } else {
            format!(". Also: the node's agent reports a problem. Cause: {}", message::joined(&agent.errors))
        };
        Some(Finding::closed(format!(
            "{}'s package repositories do not offer {target} of kubeadm, kubelet and kubectl{cause}. Note: The \
             repositories offer {offered}. Hint: Add {} on that node. Hint: Or choose a version that \
             `liftlock versions` shows{errors}",
            node.name,
            agent.missing_repository(target)
        )))
    }),
};
