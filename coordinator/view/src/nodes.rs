//! The nodes that the coordinator knows.

use std::fmt::Write as _;

use jiff::Timestamp;
use liftlock_proto::packages::{PackageSource, in_words};
use liftlock_proto::v1;
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::rollout::RolloutView;
use crate::table::{Cell, Table};
use crate::time::{format_timestamp, from_unix_ms};
use crate::{View, non_empty};

/// All nodes, sorted by name.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct NodesView(pub Vec<NodeView>);

/// A node that exists in the cluster or has an agent.
#[derive(Debug, Serialize)]
pub struct NodeView {
    /// The Node's name.
    pub name: String,
    /// `control-plane` or `worker`.
    pub role: &'static str,
    /// Whether the node's agent has a certificate.
    pub enrolled: bool,
    /// Whether the node's agent is connected.
    pub connected: bool,
    /// The time at which the agent last sent a message or disconnected; null if it has done
    /// neither.
    pub last_seen: Option<Timestamp>,
    /// Whether the cluster has a Node object with this name.
    pub in_cluster: bool,
    /// Whether the Node is Ready. Null if no control plane has reported the Node's state.
    pub ready: Option<bool>,
    /// Whether the Node is cordoned. Null if no control plane has reported the Node's state.
    pub unschedulable: Option<bool>,
    /// The version of the running kubelet, as the cluster reports it. If there is no such report,
    /// this is the version of the installed kubelet package.
    pub kubelet_version: Option<String>,
    /// The version of the installed kubeadm.
    pub kubeadm_version: Option<String>,
    /// The version of the node's kube-apiserver; null on workers.
    pub control_plane_version: Option<String>,
    /// The Kubernetes versions for which the node's package repositories offer kubeadm, kubelet and
    /// kubectl, oldest first.
    pub offered_versions: Vec<String>,
    /// The source of the node's packages, such as `apt` or `files in /var/lib/liftlock/offline`.
    /// The text ends with `, split by minor` if each minor version has its own repository.
    pub packages: Option<String>,
    /// The agent's version.
    pub agent_version: Option<String>,
    /// The agent's resident memory in bytes.
    pub agent_memory_bytes: Option<u64>,
    /// One message for each fact that the agent could not read, with the reason.
    pub errors: Vec<String>,
    /// True if the machine has not joined any cluster, otherwise omitted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub not_joined: bool,
    /// Whether the agent's certificate was revoked, so that the agent cannot connect.
    #[serde(skip)]
    pub revoked: bool,
    /// The reason why the current rollout is stuck at this node; `None` if it is not stuck here.
    #[serde(skip)]
    pub stuck: Option<String>,
    /// Whether the node's role is known. The node's agent or a control plane reports the role.
    #[serde(skip)]
    role_is_known: bool,
    /// Whether a control plane has reported the Nodes of the cluster.
    #[serde(skip)]
    cluster_is_known: bool,
}

impl NodesView {
    /// Marks the node at which a rollout is stuck.
    pub fn mark(&mut self, rollout: &RolloutView, now: Timestamp) {
        let Some(standstill) = rollout.standstill(now).filter(|standstill| standstill.stuck) else { return };
        for node in self.0.iter_mut().filter(|node| standstill.node.as_ref() == Some(&node.name)) {
            node.stuck = Some(standstill.line(now, Paint::OFF));
        }
    }
}

impl From<v1::ListNodesResponse> for NodesView {
    fn from(message: v1::ListNodesResponse) -> Self {
        // Every cluster has at least one Node. So an answer without any Node means that no control
        // plane has reported the Nodes yet, for example because the coordinator has just started.
        let cluster_is_known = message.nodes.iter().any(|node| node.cluster_node.is_some());
        let nodes = message.nodes.into_iter();
        Self(nodes.map(|node| NodeView { cluster_is_known, ..node.into() }).collect())
    }
}

impl From<v1::NodeEntry> for NodeView {
    fn from(message: v1::NodeEntry) -> Self {
        let role_is_known = message.cluster_node.is_some() || message.facts.is_some();
        let (object, facts) = (message.cluster_node, message.facts.unwrap_or_default());
        let control_plane = facts.control_plane || object.as_ref().is_some_and(|object| object.control_plane);
        let running = object.as_ref().map(|object| object.kubelet_version.clone());
        Self {
            name: message.name,
            role: if control_plane { "control-plane" } else { "worker" },
            enrolled: message.enrolled,
            connected: message.connected,
            last_seen: from_unix_ms(message.last_seen_ms),
            in_cluster: object.is_some(),
            ready: object.as_ref().map(|object| object.ready),
            unschedulable: object.as_ref().map(|object| object.unschedulable),
            kubelet_version: running.and_then(non_empty).or_else(|| non_empty(facts.kubelet_version)),
            kubeadm_version: non_empty(facts.kubeadm_version),
            control_plane_version: non_empty(facts.control_plane_version),
            offered_versions: facts.offered_versions,
            packages: facts.packages.map(|source| PackageSource::from(source).describe()),
            agent_version: non_empty(facts.agent_version),
            agent_memory_bytes: Some(facts.agent_memory_bytes).filter(|&bytes| bytes > 0),
            errors: facts.errors,
            not_joined: facts.not_joined,
            revoked: message.revoked,
            stuck: None,
            role_is_known,
            cluster_is_known: true,
        }
    }
}

impl NodeView {
    /// Whether this is a machine that has not joined the cluster.
    pub fn is_outside(&self) -> bool {
        self.not_joined && !self.in_cluster
    }

    /// Returns whether this machine is a node of the cluster.
    ///
    /// The cluster's nodes are unknown until a control plane reports them. Until then, a machine
    /// counts as a node unless its agent says that it has not joined.
    pub fn is_inside(&self) -> bool {
        self.in_cluster || (!self.cluster_is_known && !self.not_joined)
    }

    fn state(&self) -> Cell {
        let (tone, state) = match (self.ready, self.unschedulable) {
            _ if self.is_outside() => (Tone::Notice, "not joined"),
            (None, _) if !self.cluster_is_known => (Tone::Plain, "unknown yet"),
            (None, _) => (Tone::Bad, "not in the cluster"),
            (Some(false), _) => (Tone::Bad, "not ready"),
            (Some(true), Some(true)) => (Tone::Notice, "ready, cordoned"),
            (Some(true), _) => (Tone::Good, "ready"),
        };
        match self.stuck {
            Some(_) => Cell::new(Tone::Bad, format!("{state}, upgrade stuck")),
            None => Cell::new(tone, state),
        }
    }

    fn agent(&self) -> Cell {
        match (self.enrolled, self.connected) {
            (_, true) => {
                let version = self.agent_version.as_ref().map(|version| format!(", {version}"));
                Cell::new(Tone::Good, format!("connected{}", version.unwrap_or_default()))
            }
            (true, false) if self.revoked => Cell::new(Tone::Bad, "certificate revoked"),
            (true, false) => Cell::new(Tone::Bad, "not connected"),
            (false, false) => Cell::new(Tone::Bad, "none"),
        }
    }
}

impl View for NodesView {
    fn table(&self, paint: Paint) -> String {
        if self.0.is_empty() {
            return "There are no nodes yet: `liftlock token create --nodes NAMES` prints the command that connects the agent of \
                    each node.\n"
                .to_owned();
        }
        let mut table =
            Table::new(&["NODE", "ROLE", "STATE", "KUBELET", "CONTROL PLANE", "AGENT", "PACKAGES"])
                .optional_columns(&["PACKAGES", "ROLE"]);
        for node in &self.0 {
            let cell = |text: &Option<String>| Cell::plain(text.clone().unwrap_or_default());
            table.row(vec![
                Cell::plain(&node.name),
                Cell::plain(if node.role_is_known { node.role } else { "" }),
                node.state(),
                cell(&node.kubelet_version),
                cell(&node.control_plane_version),
                node.agent(),
                cell(&node.packages.as_deref().map(in_words)),
            ]);
        }
        let mut text = table.render(paint);
        for node in &self.0 {
            if !node.connected && node.last_seen.is_some() {
                let name = paint.paint(Tone::Notice, &format!("{}:", node.name));
                let _ =
                    writeln!(text, "{name} the agent was last seen at {}", format_timestamp(node.last_seen));
            }
            for error in &node.errors {
                let _ = writeln!(text, "{} {error}", paint.paint(Tone::Notice, &format!("{}:", node.name)));
            }
        }
        for stuck in self.0.iter().filter_map(|node| node.stuck.as_ref()) {
            let _ = writeln!(text, "{}", paint.paint(Tone::Bad, stuck));
        }
        text
    }
}
