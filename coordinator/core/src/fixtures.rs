//! Clusters, plans, rollouts and events for tests.

use std::collections::BTreeMap;

use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::packages::PackageSource;
use liftlock_proto::plan::{Plan, PlannedNode, Policy, Purpose, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::{Place, PlannedPool, Workers};

use crate::cluster::edits::RewrittenFiles;
use crate::cluster::{
    Admission, AgentReport, ApiServer, ClusterFindings, ClusterReport, ControlPlaneReport, Etcd, EtcdMember,
    EtcdPin, Kubelet, NodeFindings, NodeObject, NodeReport, Replicas, not_reported,
};
use crate::etcdctl::CERTIFICATES;
use crate::plan::refusal::Refusal;
use crate::rollout::{Event, Lease, Rollout, Timings};

pub(super) fn name(text: &str) -> NodeName {
    text.parse().unwrap()
}

pub(super) fn owned(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

/// The version 1.`minor`.2.
pub(super) fn version(minor: u16) -> KubernetesVersion {
    KubernetesVersion::new(1, minor, 2)
}

/// Returns a policy that accepts the gates named in `gates`, as `--accept` does.
pub(super) fn accepting(gates: &[&str]) -> Policy {
    Policy { accepted: owned(gates), ..Policy::default() }
}

pub(super) fn rules(refusals: &[Refusal]) -> Vec<&'static str> {
    refusals.iter().map(|refusal| refusal.rule).collect()
}

/// A healthy cluster with three control planes and two workers at 1.`minor`.2.
pub(super) fn cluster_at(minor: u16) -> ClusterReport {
    cluster(3, 2, version(minor))
}

/// A healthy cluster that runs version `present`. It has the control planes cp1, cp2, … and the
/// workers w1, w2, …. The nodes' package repositories also offer the next three minor versions.
pub(super) fn cluster(control_planes: u32, workers: u32, present: KubernetesVersion) -> ClusterReport {
    let node = |(text, control_plane): (String, bool)| {
        let agent = AgentReport {
            not_joined: false,
            connected: true,
            control_plane,
            control_plane_version: control_plane.then_some(present),
            controllers_version: None,
            offered: (present.minor..=present.minor + 3).map(version).collect(),
            packages: PackageSource::default(),
            errors: Vec::new(),
            drift: Ok(Vec::new()),
            obstacles: Ok(Vec::new()),
            redeploy: None,
            hooks: BTreeMap::new(),
            findings: healthy_node(&text, control_plane),
        };
        let object = NodeObject {
            kubelet_version: Some(present),
            control_plane,
            ready: true,
            tainted: control_plane,
            container_runtime: "containerd://1.7.2".to_owned(),
            labels: Some(BTreeMap::new().into()),
            ..NodeObject::default()
        };
        (name(&text), NodeReport { agent: Some(agent), object: Some(object) })
    };
    let names = (1..=control_planes).map(|number| (format!("cp{number}"), true));
    let names = names.chain((1..=workers).map(|number| (format!("w{number}"), false)));
    let member = |number| EtcdMember {
        name: format!("cp{number}"),
        version: "3.5.12".to_owned(),
        db_bytes: 20 << 20,
        learner: false,
    };
    let members = (1..=control_planes).map(member).collect();
    ClusterReport {
        cluster: Some(ControlPlaneReport {
            kubeadm_config_version: present,
            etcd_members: control_planes,
            etcd_healthy_members: control_planes,
            dns: Ok(Some(Replicas { wanted: 2, ready: 2 })),
            findings: ClusterFindings {
                etcd: Ok(Etcd {
                    members,
                    alarms: Vec::new(),
                    quota_bytes: 2 << 30,
                    certificates: CERTIFICATES.to_owned(),
                }),
                external_etcd: not_reported(),
                kubeadm_api_version: String::new(),
                unready_workloads: Ok(Vec::new()),
                starting_kube_proxies: Vec::new(),
                extra_arguments: Ok(Vec::new()),
                etcd_pin: Ok(EtcdPin::default()),
                degraded_storage: Ok(Vec::new()),
                stored: Ok(Vec::new()),
                admission: Some(Ok(Admission::default())),
            },
        }),
        nodes: names.map(node).collect(),
        ..ClusterReport::default()
    }
}

/// The facts that an agent reports about a healthy machine.
fn healthy_node(name: &str, control_plane: bool) -> NodeFindings {
    let address = format!("https://{name}:6443");
    let server = ApiServer { address: address.clone(), ..ApiServer::default() };
    NodeFindings {
        kubelet: Ok(Kubelet { fails_on_swap: true, ..Kubelet::default() }),
        cgroup_v2: Ok(true),
        swap: Ok(Vec::new()),
        kubelet_api_server: Ok(address),
        expiring: Ok(Vec::new()),
        api_server: if control_plane { Ok(server) } else { Err("workers have no API server".to_owned()) },
        ..NodeFindings::default()
    }
}

impl ClusterReport {
    pub(super) fn node_mut(&mut self, node: &str) -> &mut NodeReport {
        self.nodes.get_mut(&name(node)).unwrap()
    }

    pub(super) fn agent_mut(&mut self, node: &str) -> &mut AgentReport {
        self.node_mut(node).agent.as_mut().unwrap()
    }

    pub(super) fn object_mut(&mut self, node: &str) -> &mut NodeObject {
        self.node_mut(node).object.as_mut().unwrap()
    }

    pub(super) fn kubelet_mut(&mut self, node: &str) -> &mut Kubelet {
        self.agent_mut(node).findings.kubelet.as_mut().unwrap()
    }

    pub(super) fn api_server_mut(&mut self, node: &str) -> &mut ApiServer {
        self.agent_mut(node).findings.api_server.as_mut().unwrap()
    }

    pub(super) fn report_mut(&mut self) -> &mut ControlPlaneReport {
        self.cluster.as_mut().unwrap()
    }

    pub(super) fn etcd_mut(&mut self) -> &mut Etcd {
        self.report_mut().findings.etcd.as_mut().unwrap()
    }

    /// Sets the release that every etcd member runs.
    pub(super) fn run_etcd(&mut self, release: &str) {
        for member in &mut self.etcd_mut().members {
            release.clone_into(&mut member.version);
        }
    }

    /// Changes the report as if kubeadm did not manage etcd (`etcd.external` in kubeadm-config).
    pub(super) fn use_external_etcd(&mut self) {
        let cluster = self.report_mut();
        (cluster.etcd_members, cluster.etcd_healthy_members) = (0, 0);
        cluster.findings.etcd = not_reported();
    }

    /// Like [`Self::use_external_etcd`], with agents that can read this etcd.
    pub(super) fn use_readable_external_etcd(&mut self) -> &mut Etcd {
        let etcd = self.report_mut().findings.etcd.clone();
        self.use_external_etcd();
        self.report_mut().findings.external_etcd = etcd;
        self.report_mut().findings.external_etcd.as_mut().unwrap()
    }

    /// Upgrades these nodes to `version`. If one of them is a control plane, also sets `version` in
    /// kubeadm-config.
    pub(super) fn run(&mut self, nodes: &[&str], version: KubernetesVersion) {
        for node in nodes {
            self.object_mut(node).kubelet_version = Some(version);
            if self.agent_mut(node).control_plane {
                self.agent_mut(node).control_plane_version = Some(version);
                self.report_mut().kubeadm_config_version = version;
            }
        }
    }

    /// Adds a machine that has not joined the cluster.
    pub(super) fn add_machine(&mut self, machine: &str) {
        let mut agent = self.agent_mut("w1").clone();
        agent.not_joined = true;
        agent.findings = healthy_node(machine, false);
        self.nodes.insert(name(machine), NodeReport { agent: Some(agent), object: None });
    }
}

pub(super) fn planned(node: &str, role: Role, steps: Vec<Step>) -> PlannedNode {
    let packages = PackageSource::default();
    PlannedNode { name: name(node), role, prepare: Vec::new(), steps, place: None, packages }
}

/// A plan from v1.30.4 to v1.31.2.
pub(super) fn plan(nodes: Vec<PlannedNode>) -> Plan {
    Plan {
        id: "p-0123456789ab".parse().unwrap(),
        hash: "0123456789ab".to_owned(),
        from_version: KubernetesVersion::new(1, 30, 4),
        to_version: version(31),
        nodes,
        policy: Policy::default(),
        pools: Vec::new(),
    }
}

/// The names of the plan's nodes, in order.
pub(super) fn order(plan: &Plan) -> Vec<&str> {
    plan.nodes.iter().map(|node| node.name.as_str()).collect()
}

pub(super) fn pool(name: &str, max_unavailable: u32) -> PlannedPool {
    PlannedPool {
        name: name.to_owned(),
        max_unavailable: Some(max_unavailable),
        canary: None,
        pause_after: false,
        on_blocked: None,
    }
}

/// A rollout of this plan in which every node is prepared.
pub(super) fn ready(plan: Plan) -> Rollout {
    let events: Vec<Event> = plan.nodes.iter().map(|node| prepared(node.name.as_str())).collect();
    after(&Rollout::start(plan, "alice".to_owned(), 0), &events)
}

/// Creates a rollout in which every node is prepared. In `nodes`, `w1@gpu/a` means the worker w1 in
/// the pool `gpu` and the zone `a`. A name without `@` means a control plane.
pub(super) fn pooled(nodes: &[&str], pools: Vec<PlannedPool>, failure_budget: u32) -> Rollout {
    let node = |text: &&str| {
        let Some((node, place)) = text.split_once('@') else {
            return planned(text, Role::ControlPlane, Vec::new());
        };
        let (pool, zone) = place.split_once('/').map_or((place, None), |(pool, zone)| (pool, Some(zone)));
        let place = Some(Place { pool: pool.to_owned(), zone: zone.map(str::to_owned) });
        PlannedNode { place, ..planned(node, Role::Worker, Vec::new()) }
    };
    let policy = Policy { workers: Workers { failure_budget, ..Workers::default() }, ..Policy::default() };
    ready(Plan { policy, pools, ..plan(nodes.iter().map(node).collect()) })
}

pub(super) fn after(rollout: &Rollout, events: &[Event]) -> Rollout {
    events.iter().fold(rollout.clone(), |rollout, event| rollout.after(event).unwrap())
}

/// The nodes that can get a lease now.
pub(super) fn due(rollout: &Rollout) -> Vec<&str> {
    due_at(rollout, 0)
}

pub(super) fn due_at(rollout: &Rollout, now_ms: u64) -> Vec<&str> {
    let due = rollout.due(now_ms).unwrap_or_default();
    due.into_iter().map(|(planned, _)| planned.name.as_str()).collect()
}

pub(super) fn lease(token: u64) -> Lease {
    Lease { token: FencingToken(token), granted_at_ms: 0 }
}

pub(super) fn prepared(node: &str) -> Event {
    Event::PrepareReported { node: name(node), failure: None }
}

pub(super) fn granted(node: &str, token: u64) -> Event {
    granted_to(node, token, Purpose::Raise)
}

pub(super) fn granted_rollback(node: &str, token: u64) -> Event {
    granted_to(node, token, Purpose::RollBack)
}

fn granted_to(node: &str, token: u64, purpose: Purpose) -> Event {
    let files = RewrittenFiles::new();
    Event::LeaseGranted { node: name(node), lease: lease(token), purpose, soak_time_ms: 0, files }
}

pub(super) fn ended(node: &str, token: u64, failure: Option<&str>) -> Event {
    ended_at(node, token, failure, 9)
}

pub(super) fn failed(node: &str, token: u64) -> Event {
    ended(node, token, Some("it broke"))
}

pub(super) fn ended_at(node: &str, token: u64, failure: Option<&str>, at_ms: u64) -> Event {
    let (token, failure) = (FencingToken(token), failure.map(str::to_owned));
    Event::LeaseEnded { node: name(node), token, failure, timings: Timings::default(), at_ms }
}

/// Creates the event for a blocked drain of `node`, with the placeholder `a budget` as its failure
/// message.
pub(super) fn blocked(node: &str, token: u64) -> Event {
    let (token, failure) = (FencingToken(token), "a budget".to_owned());
    Event::DrainBlocked { node: name(node), token, failure, timings: Timings::default(), at_ms: 9 }
}

pub(super) fn retry(node: &str) -> Event {
    Event::Retried { node: name(node) }
}

/// [`Event::RollbackOrdered`] for one node.
pub(super) fn rollback(node: &str) -> Event {
    Event::RollbackOrdered { node: Some(name(node)) }
}
