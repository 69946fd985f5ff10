//! Combines the facts from all agents into the report that the module `core` uses for its
//! decisions.

use std::collections::BTreeSet;
use std::time::Duration;

use liftlock_core::cluster::{
    AgentReport, ClusterReport, ControlPlaneReport, DISK_SPACE, Drift, KUBELET_STATE, NodeObject, Obstacle,
    PACKAGE_LISTS, Redeploy, UNREADABLE_FILE,
};
use liftlock_core::etcdctl::CERTIFICATES;
use liftlock_core::plan::gates;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::Rollout;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;

use super::{Keeper, State, findings};

/// The time limit for agents to report facts. It includes the time in which they update their
/// package lists.
const LIMIT: Duration = Duration::from_mins(1);

/// Facts of this age are as good as new ones for a list of the nodes.
const FRESH: Duration = Duration::from_secs(3);

pub(super) struct Reported {
    pub(super) facts: v1::NodeFacts,
    pub(super) at_ms: u64,
    /// The sequence number of the newest request for facts that the agent has answered.
    answered: u64,
}

/// A request for facts, and the agents that must answer it.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingFactsRequest {
    pub(super) number: u64,
    pub(super) nodes: BTreeSet<NodeName>,
}

/// The machine that the coordinator runs on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoordinatorHost {
    /// The coordinator runs on the node with this name.
    Node(NodeName),
    /// The coordinator runs on the machine whose machine-id has this
    /// [hash](liftlock_proto::machine::mark).
    Marked(String),
}

impl CoordinatorHost {
    fn is(&self, node: &NodeName, mark: &str) -> bool {
        match self {
            Self::Node(name) => name == node,
            Self::Marked(own) => own == mark,
        }
    }
}

impl Keeper {
    /// Asks every connected agent for new facts and waits at most one minute for the answers.
    /// Returns the nodes that did not answer. If `refresh_packages` is true, the agents also update
    /// their package lists. During a rollout, the package lists are not updated, because a step may
    /// need the package manager's lock.
    pub async fn refresh_facts(&self, refresh_packages: bool) -> Vec<NodeName> {
        let asked = self.lock().ask_for_facts(refresh_packages);
        self.wait_for_facts(&asked, LIMIT).await;
        let silent = self.lock().unanswered(&asked);
        // If a lease ended during the wait, the agents' answers may be outdated. The end of a lease
        // triggers a new request for facts, so wait for those facts too.
        if silent.is_empty() {
            self.facts_after_leases(LIMIT).await;
        }
        silent
    }

    /// If the state of the Nodes is outdated, asks the control planes for it, and the agents that
    /// have reported an error. Waits at most `limit` for the answers.
    pub async fn refresh_nodes(&self, limit: Duration) {
        if self.cluster_facts_age().is_some_and(|age| age < FRESH) {
            return;
        }
        let asked = {
            let mut state = self.lock();
            let mut nodes = state.connected();
            let matters =
                |reported: &Reported| reported.facts.control_plane || !reported.facts.errors.is_empty();
            nodes.retain(|node| state.facts.get(node).is_some_and(matters));
            PendingFactsRequest { number: state.ask(&nodes, false, 0), nodes }
        };
        self.wait_for_facts(&asked, limit).await;
    }

    /// How long ago a control plane has reported the state of the cluster; `None` if none has.
    pub fn cluster_facts_age(&self) -> Option<Duration> {
        let state = self.lock();
        let reports = state.facts.values().filter(|reported| reported.facts.cluster.is_some());
        let at_ms = reports.map(|reported| reported.at_ms).max()?;
        Some(Duration::from_millis(self.clock.unix_ms().saturating_sub(at_ms)))
    }

    /// What to call the cluster; `None` if no control plane has reported a name.
    pub fn cluster_name(&self) -> Option<String> {
        non_empty(&self.lock().cluster()?.name)
    }

    /// Asks the agents for new facts, and does not wait for their answers.
    pub fn request_facts(&self) {
        self.lock().ask_for_facts(false);
    }

    /// Asks every connected agent for new facts and waits for the answers
    /// ([`Keeper::refresh_facts`]). If any agents do not answer, returns a refusal that names them.
    pub async fn require_facts(&self, refresh_packages: bool) -> Vec<Refusal> {
        let silent = self.refresh_facts(refresh_packages).await;
        let refusal = |node: &NodeName| {
            Refusal::of(
                &gates::request::AGENT_SILENT,
                format!(
                    "{node}'s agent is connected but did not report the node's state within {} s. \
                     Hint: Check `journalctl -u liftlock-agent` on that node",
                    LIMIT.as_secs()
                ),
            )
        };
        Refusal::joined(silent.iter().map(|node| (node, refusal(node))))
    }

    /// When a lease ends, the coordinator requests new facts from the agents. This function waits
    /// at most `limit` for the answers to the last such request.
    pub async fn facts_after_leases(&self, limit: Duration) {
        let asked = self.lock().after_leases.clone();
        self.wait_for_facts(&asked, limit).await;
    }

    async fn wait_for_facts(&self, asked: &PendingFactsRequest, limit: Duration) {
        let mut changes = self.changes();
        let answers = async {
            while !self.lock().unanswered(asked).is_empty() {
                // This task wakes up for every answer, and checking thousands of agents each time
                // would be slow. So wait for the agents one at a time.
                for node in &asked.nodes {
                    while self.lock().awaits_answer(node, asked.number) {
                        if changes.changed().await.is_err() {
                            return;
                        }
                    }
                }
            }
        };
        let _ = tokio::time::timeout(limit, answers).await;
    }
}

impl State {
    pub(super) fn report_facts(&mut self, node: &NodeName, facts: v1::NodeFacts, at_ms: u64) {
        // `facts.answers` is the number of the request that these facts answer. Ignore the number
        // if this coordinator process has not sent that request yet.
        let asked = Some(facts.answers).filter(|number| *number <= self.last_question);
        let answered = asked.unwrap_or_default().max(self.facts_answer(node));
        let facts = self.within_role(node, facts);
        self.facts.insert(node.clone(), Reported { facts, at_ms, answered });
        self.confirm_control_planes();
    }

    fn ask_for_facts(&mut self, refresh_packages: bool) -> PendingFactsRequest {
        let idle = self.rollout().is_none_or(Rollout::is_final);
        let refresh_packages = refresh_packages && idle;
        let nodes = self.connected();
        PendingFactsRequest { number: self.ask(&nodes, refresh_packages, 0), nodes }
    }

    /// Asks these agents for new facts, and returns the request's sequence number. Each agent puts
    /// this number into its answer. Without the number, a late answer to an earlier request would
    /// look like the answer to this request.
    pub(super) fn ask(&mut self, nodes: &BTreeSet<NodeName>, refresh_packages: bool, pause_ms: u32) -> u64 {
        self.last_question += 1;
        let number = self.last_question;
        let request =
            v1::FactsRequest { refresh_packages, pause_ms, number, objects: self.checked_objects() };
        for node in nodes {
            self.send(node, ToAgent::FactsRequest(request.clone()));
        }
        number
    }

    /// The sequence number of the last request for facts that this node's agent has answered. 0 if
    /// the agent has answered none.
    pub(super) fn facts_answer(&self, node: &NodeName) -> u64 {
        self.facts.get(node).map_or(0, |reported| reported.answered)
    }

    /// The agents that are still connected and have not answered this request for facts.
    pub(super) fn unanswered(&self, asked: &PendingFactsRequest) -> Vec<NodeName> {
        asked.nodes.iter().filter(|node| self.awaits_answer(node, asked.number)).cloned().collect()
    }

    /// Returns whether the agent of `node` is still connected and has not yet answered the request
    /// for facts with this `number`.
    pub(super) fn awaits_answer(&self, node: &NodeName, number: u64) -> bool {
        self.sessions.contains_key(node) && self.facts_answer(node) < number
    }

    /// The newest facts about the cluster that any control plane has reported.
    pub(super) fn cluster(&self) -> Option<&v1::ClusterFacts> {
        self.newest_cluster_facts(|_, _| true)
    }

    /// The path of the folder in which each control plane has its certificates. All control planes
    /// use the same path, because kubeadm reads it from `kubeadm-config`.
    pub(super) fn certificates(&self) -> &str {
        let reported = self.newest_cluster_facts(|_, cluster| !cluster.certificates.is_empty());
        reported.map_or(CERTIFICATES, |cluster| cluster.certificates.as_str())
    }

    /// The hashes of the cluster's CA certificates. Empty if no control plane has reported them.
    pub(super) fn cluster_ca(&self) -> Vec<String> {
        let reported = self.newest_cluster_facts(|_, cluster| !cluster.ca_cert_hashes.is_empty());
        reported.map(|cluster| cluster.ca_cert_hashes.clone()).unwrap_or_default()
    }

    fn newest_cluster_facts(
        &self,
        counts: impl Fn(&NodeName, &v1::ClusterFacts) -> bool,
    ) -> Option<&v1::ClusterFacts> {
        let reports = self
            .facts
            .iter()
            .filter_map(|(name, reported)| Some((name, reported.at_ms, reported.facts.cluster.as_ref()?)))
            .filter(|(name, _, cluster)| counts(name, cluster));
        reports.max_by_key(|(_, at_ms, _)| *at_ms).map(|(_, _, cluster)| cluster)
    }

    /// All facts about the cluster, in the form that the core needs.
    pub(super) fn report(&self) -> ClusterReport {
        let connected: BTreeSet<NodeName> = self.connected();
        let mut report = ClusterReport::default();
        if let Some(cluster) = self.cluster() {
            // A control plane reports no etcd members in two cases: etcd is external, or the
            // control plane's own member is down. So etcd counts as external only if every
            // connected control plane reports zero members. Reports of disconnected agents are
            // ignored, because they can be outdated.
            let members_known = |name: &NodeName, cluster: &v1::ClusterFacts| {
                cluster.etcd_members > 0 && connected.contains(name)
            };
            let etcd = self.newest_cluster_facts(members_known).unwrap_or(cluster);
            report = cluster_report(cluster, etcd, self.certificates());
        }
        report.enrolled = self.saved.enrolled.keys().cloned().collect();
        for (name, reported) in &self.facts {
            let facts = &reported.facts;
            if self.machine.as_ref().is_some_and(|machine| machine.is(name, &facts.machine)) {
                report.coordinator_on.insert(name.clone());
            }
            let entry = report.nodes.entry(name.clone()).or_default();
            // The agent is disconnected and the cluster has no Node with this name. Assume that the
            // machine no longer exists.
            if entry.object.is_none() && !connected.contains(name) {
                report.nodes.remove(name);
                continue;
            }
            entry.agent = Some(agent_report(facts, connected.contains(name)));
        }
        report
    }
}

/// Converts the facts about a cluster to a report without agents. The facts about etcd come from
/// `etcd`. `certificates` is the folder with the certificates on the control planes.
pub fn cluster_report(
    cluster: &v1::ClusterFacts,
    etcd: &v1::ClusterFacts,
    certificates: &str,
) -> ClusterReport {
    let reported =
        cluster.kubeadm_config_version.parse().ok().map(|kubeadm_config_version| ControlPlaneReport {
            kubeadm_config_version,
            etcd_members: etcd.etcd_members,
            etcd_healthy_members: etcd.etcd_healthy_members,
            dns: findings::fact_unless_unread(&cluster.dns_unread, cluster.dns.map(findings::replicas)),
            findings: findings::of_cluster(cluster, etcd, certificates),
        });
    let mut report = ClusterReport { cluster: reported, ..ClusterReport::default() };
    for node in &cluster.nodes {
        let Ok(name) = node.name.parse::<NodeName>() else { continue };
        report.nodes.entry(name).or_default().object = Some(NodeObject {
            kubelet_version: node.kubelet_version.parse().ok(),
            control_plane: node.control_plane,
            ready: node.ready,
            unschedulable: node.unschedulable,
            tainted: node.tainted,
            container_runtime: node.container_runtime.clone(),
            zone: non_empty(&node.zone),
            labels: (!node.labels_left_out)
                .then(|| node.labels.iter().map(|label| (label.key.clone(), label.value.clone())).collect()),
            on_blocked: non_empty(&node.on_blocked),
        });
    }
    report
}

/// Converts the facts that an agent has reported to an [`AgentReport`].
pub(super) fn agent_report(facts: &v1::NodeFacts, connected: bool) -> AgentReport {
    AgentReport {
        connected,
        not_joined: facts.not_joined,
        control_plane: facts.control_plane,
        control_plane_version: facts.control_plane_version.parse().ok(),
        offered: facts.offered_versions.iter().filter_map(|text| text.parse().ok()).collect(),
        packages: facts.packages.clone().map(Into::into).unwrap_or_default(),
        errors: facts.errors.clone(),
        obstacles: findings::fact_unless_unread(
            &facts.obstacles_unread,
            facts
                .obstacles
                .iter()
                .map(|one| Obstacle { rule: rule_of(one.kind()), message: one.message.clone() })
                .collect(),
        ),
        drift: findings::fact_unless_unread(
            &facts.drift_unread,
            facts
                .drift
                .iter()
                .map(|drift| Drift { path: drift.path.clone(), lines: drift.lines.clone() })
                .collect(),
        ),
        findings: findings::of_node(facts),
        hooks: facts.hooks.iter().map(|hook| (hook.name.clone(), non_empty(&hook.refusal))).collect(),
        redeploy: facts.redeploy.as_ref().map(|redeploy| Redeploy {
            command: redeploy.command.clone(),
            refusal: non_empty(&redeploy.refusal),
        }),
    }
}

/// Converts a string field of a gRPC message to an `Option`. An empty string becomes `None`.
fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// The name of the gate that this kind of obstacle closes.
fn rule_of(kind: v1::ObstacleKind) -> &'static str {
    match kind {
        v1::ObstacleKind::StrayManifest => "stray-manifest",
        v1::ObstacleKind::CertificateExpired => "certificate-expired",
        v1::ObstacleKind::UnreadableFile => UNREADABLE_FILE,
        v1::ObstacleKind::DiskSpace => DISK_SPACE,
        v1::ObstacleKind::PackageLists => PACKAGE_LISTS,
        v1::ObstacleKind::KubeletState => KUBELET_STATE,
        v1::ObstacleKind::Unspecified => "obstacle",
    }
}
