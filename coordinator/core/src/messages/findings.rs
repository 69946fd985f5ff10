//! Converts the results of agents' checks from gRPC messages to the types of this crate. A result
//! counts as unknown if part of its message is missing.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cluster::edits::{Edit, RewrittenFile, RewrittenFiles};
use crate::cluster::{
    Addons, Admission, AgentReport, ApiServer, ClusterFindings, ClusterReport, ControlPlaneReport,
    DISK_SPACE, Drift, Etcd, EtcdMember, EtcdPin, ExpiringCertificate, ExtraArgument, Fact, KUBELET_STATE,
    Kubelet, Labels, LoneWebhook, NodeFindings, NodeObject, NodeReport, Obstacle, PACKAGE_LISTS, Redeploy,
    Replicas, RequestedApi, RuntimeOffer, Setting, StoredKind, UNREADABLE_FILE, Workload, not_reported,
};
use liftlock_proto::frozen;
use liftlock_proto::v1;

/// Converts a fact from an agent's gRPC message to the type that the core uses. If the agent could
/// not collect the fact, the field `unread` says why, and the macro returns this reason as an
/// error.
macro_rules! fact {
    ($message:expr, $found:ident => $read:expr) => {
        $message.as_ref().map_or_else(not_reported, |$found| fact_unless_unread(&$found.unread, $read))
    };
}

/// Converts the result of an agent's check to a [`Fact`]. `unread` says why the agent could not
/// make the check. Returns `Ok(found)` if `unread` is empty, and `Err(unread)` otherwise.
fn fact_unless_unread<T>(unread: &str, found: T) -> Fact<T> {
    if unread.is_empty() { Ok(found) } else { Err(unread.to_owned()) }
}

fn of_node(facts: &v1::NodeFacts) -> NodeFindings {
    NodeFindings {
        kubelet: fact!(facts.kubelet, found => kubelet(found)),
        cgroup_v2: fact!(facts.cgroup, found => found.v2),
        swap: fact!(facts.swap, found => found.areas.clone()),
        kubelet_api_server: fact!(facts.kubelet_kubeconfig, found => found.server.clone()),
        expiring: fact!(facts.certificates, found => found.expiring.iter().map(expiring).collect()),
        api_server: fact!(facts.api_server, found => api_server(found)),
        // Treat a missing report as "no add-ons". Most nodes have no add-ons, and older agents do
        // not report any.
        addons: facts
            .addons
            .as_ref()
            .map_or(Ok(BTreeMap::new()), |found| fact_unless_unread(&found.unread, addons(found))),
        edits: facts.edits.as_ref().map(|found| fact_unless_unread(&found.unread, edits(found))),
        rewritten: facts.rewritten.iter().map(rewritten).collect(),
        next_repository_unread: Some(facts.next_repository_unread.clone()).filter(|why| !why.is_empty()),
        rehearses: facts.rehearses,
        downgrades: facts.downgrades,
        external_etcd_unread: external_etcd_unread(facts),
        locked_packages: facts.locked_packages.clone(),
        kubeadm_flags_are_empty: facts.kubeadm_flags_are_empty,
        limits: facts.limits().collect(),
        runtime: facts.maintenance.as_ref().and_then(|found| found.runtime.as_ref()).map(|found| {
            RuntimeOffer {
                package: Some(found.package.clone()).filter(|name| !name.is_empty()),
                versions: found.versions.clone(),
            }
        }),
        swap_at_boot: facts.maintenance.iter().flat_map(|found| found.swap_at_boot.clone()).collect(),
        lost_at_boot: facts.maintenance.iter().flat_map(|found| found.lost_at_boot.clone()).collect(),
        needs_reboot: facts
            .maintenance
            .as_ref()
            .map(|found| fact_unless_unread(&found.reboot_unread, found.needs_reboot)),
        installed_kubeadm: facts.kubeadm_version.parse().ok(),
        installed_kubelet: facts.kubelet_version.parse().ok(),
        etcd_folder_refusal: Some(facts.etcd_folder_refusal.clone()).filter(|why| !why.is_empty()),
    }
}

fn external_etcd_unread(facts: &v1::NodeFacts) -> Option<String> {
    let why = match facts.cluster.as_ref().and_then(|cluster| cluster.external_etcd.as_ref()) {
        _ if !facts.control_plane => "",
        Some(etcd) => &etcd.unread,
        None if facts.backs_up_external_etcd => "its agent finds no external etcd in kubeadm-config",
        None => "its agent is too old. Hint: Run `liftlock upgrade-agents`",
    };
    (!why.is_empty()).then(|| why.to_owned())
}

/// Converts the gRPC message `v1::RewrittenFile`, which describes a file that kubeadm overwrites.
/// Returns the file's path and its description.
pub fn rewritten(message: &v1::RewrittenFile) -> (String, RewrittenFile) {
    let v1::RewrittenFile { path, sha256, lost } = message.clone();
    (path, RewrittenFile { sha256, lost: lost.into_iter().collect() })
}

/// Converts the list of files that kubeadm overwrites to gRPC messages for a node's agent.
pub fn rewritten_files(known: &RewrittenFiles) -> Vec<v1::RewrittenFile> {
    let message = |(path, file): (&String, &RewrittenFile)| {
        let RewrittenFile { sha256, lost } = file.clone();
        v1::RewrittenFile { path: path.clone(), sha256, lost: lost.into_iter().collect() }
    };
    known.iter().map(message).collect()
}

fn edits(message: &v1::EditFacts) -> Vec<Edit> {
    let in_file = |file: &v1::EditedFile| {
        let path = file.path.clone();
        file.edits.clone().into_iter().map(move |edit| Edit::read(path.clone(), edit))
    };
    message.files.iter().flat_map(in_file).collect()
}

fn addons(message: &v1::AddonFacts) -> BTreeMap<String, Addons> {
    let read = |set: &v1::AddonSet| {
        let is_digest = set.digest.len() == 64 && set.digest.bytes().all(|byte| byte.is_ascii_hexdigit());
        let addons = match &set.refusal {
            why if !why.is_empty() => Addons::Refused { why: why.clone() },
            _ if is_digest => Addons::Whole { digest: set.digest.clone() },
            _ => Addons::Refused {
                why: format!(
                    "the agent sent {:?} instead of the SHA-256 checksum of the add-ons. Hint: Install the \
                     same version of Liftlock on this node and on the coordinator",
                    set.digest
                ),
            },
        };
        (set.name.clone(), addons)
    };
    message.sets.iter().map(read).collect()
}

/// Converts the facts about a cluster, apart from its Nodes. The arguments are as for [`of_cluster`].
pub fn control_plane_report(
    cluster: &v1::ClusterFacts,
    etcd: &v1::ClusterFacts,
    certificates: &str,
) -> Option<ControlPlaneReport> {
    Some(ControlPlaneReport {
        kubeadm_config_version: cluster.kubeadm_config_version.parse().ok()?,
        etcd_members: etcd.etcd_members,
        etcd_healthy_members: etcd.etcd_healthy_members,
        dns: fact_unless_unread(&cluster.dns_unread, cluster.dns.map(replicas)),
        findings: of_cluster(cluster, etcd, certificates),
    })
}

/// Builds [`ClusterFindings`] from a control plane's `facts`. The etcd facts come from
/// `seeing_etcd`, the report of a control plane that can reach etcd. `certificates` is the
/// certificate folder on the control planes.
fn of_cluster(
    facts: &v1::ClusterFacts,
    seeing_etcd: &v1::ClusterFacts,
    certificates: &str,
) -> ClusterFindings {
    ClusterFindings {
        etcd: fact!(seeing_etcd.etcd, found => etcd(found, certificates)),
        external_etcd: fact!(facts.external_etcd, found => etcd(found, certificates)),
        unready_workloads: fact!(facts.workloads, found => found.unready.iter().map(|one| workload(one, facts)).collect()),
        starting_kube_proxies: facts
            .workloads
            .iter()
            .flat_map(|found| found.starting_kube_proxies.clone())
            .collect(),
        extra_arguments: fact!(facts.arguments, found => found.arguments.iter().map(argument).collect()),
        kubeadm_api_version: facts.kubeadm_api_version.clone(),
        etcd_pin: fact!(facts.etcd_pin, found => etcd_pin(found)),
        stored: fact!(facts.stored, found => found.kinds.iter().map(stored).collect()),
        degraded_storage: facts
            .storage
            .as_ref()
            .map_or(Ok(Vec::new()), |found| fact_unless_unread(&found.unread, found.degraded.clone())),
        admission: facts.admission.as_ref().map(|found| fact_unless_unread(&found.unread, admission(found))),
    }
}

fn admission(message: &v1::AdmissionFacts) -> Admission {
    let lone = |one: &v1::LoneWebhook| LoneWebhook {
        name: one.name.clone(),
        service: one.service.clone(),
        node: one.node.clone(),
    };
    Admission {
        job_refused: message.job_refused.clone(),
        job_without_node: message.job_without_node,
        lone_webhooks: message.lone_webhooks.iter().map(lone).collect(),
    }
}

fn etcd_pin(message: &v1::EtcdPinFacts) -> EtcdPin {
    EtcdPin { image_tag: message.image_tag.clone(), replaced_by: message.replaced_by.parse().ok() }
}

fn replicas(v1::Replicas { wanted, ready }: v1::Replicas) -> Replicas {
    Replicas { wanted, ready }
}

fn kubelet(message: &v1::KubeletFacts) -> Kubelet {
    let setting = |one: &v1::FileSetting| Setting { name: one.name.clone(), file: one.file.clone() };
    Kubelet {
        flags: message.flags.iter().map(setting).collect(),
        feature_gates: message.feature_gates.iter().map(setting).collect(),
        fails_on_swap: message.fails_on_swap,
        starts_on_cgroup_v1: message.starts_on_cgroup_v1,
    }
}

fn expiring(message: &v1::ExpiringCertificate) -> ExpiringCertificate {
    let v1::ExpiringCertificate { path, ends, why } = message.clone();
    ExpiringCertificate { path, ends: frozen::expiry(&ends).to_owned(), why }
}

fn api_server(message: &v1::ApiServerFacts) -> ApiServer {
    let requested = |one: &v1::RequestedApi| RequestedApi {
        api: one.api.clone(),
        removed_in: one.removed_in.try_into().unwrap_or(u16::MAX),
    };
    ApiServer {
        address: message.address.clone(),
        unready: message.unready.clone(),
        deprecated: message.deprecated.iter().map(requested).collect(),
    }
}

fn etcd(message: &v1::EtcdFacts, certificates: &str) -> Etcd {
    let member = |one: &v1::EtcdMemberFacts| EtcdMember {
        name: one.name.clone(),
        version: one.version.clone(),
        db_bytes: one.db_bytes,
        learner: one.learner,
    };
    Etcd {
        members: message.members.iter().map(member).collect(),
        alarms: message.alarms.clone(),
        quota_bytes: message.quota_bytes,
        certificates: certificates.to_owned(),
    }
}

fn workload(message: &v1::Workload, facts: &v1::ClusterFacts) -> Workload {
    let is_meant = |v1::WorkloadName { kind, namespace, name }: &v1::WorkloadName| {
        let namespace = if namespace == "kube-system" { String::new() } else { format!("{namespace}/") };
        message.name == format!("{kind} {namespace}{name}")
    };
    let mut errors = facts.health.iter().flat_map(|health| &health.errors);
    let error =
        errors.find(|error| error.workload.as_ref().is_some_and(is_meant)).map(|error| error.text.clone());
    Workload { name: message.name.clone(), pods: replicas(message.pods.unwrap_or_default()), error }
}

fn argument(message: &v1::ExtraArgument) -> ExtraArgument {
    let v1::ExtraArgument { component, flag, value } = message.clone();
    ExtraArgument { component, flag, value }
}

fn stored(message: &v1::StoredKind) -> StoredKind {
    StoredKind { kind: message.kind.clone(), objects: message.objects }
}

/// Converts the facts that an agent has reported to an [`AgentReport`].
pub fn agent_report(facts: &v1::NodeFacts, connected: bool) -> AgentReport {
    AgentReport {
        connected,
        not_joined: facts.not_joined,
        control_plane: facts.control_plane,
        control_plane_version: facts.control_plane_version.parse().ok(),
        controllers_version: facts.controllers_version.parse().ok(),
        offered: facts.offered_versions.iter().filter_map(|text| text.parse().ok()).collect(),
        packages: facts.packages.clone().map_or_default(Into::into),
        errors: facts.errors.clone(),
        obstacles: fact_unless_unread(
            &facts.obstacles_unread,
            facts
                .obstacles
                .iter()
                .map(|one| Obstacle { rule: rule_of(one.kind()), message: one.message.clone() })
                .collect(),
        ),
        drift: fact_unless_unread(
            &facts.drift_unread,
            facts
                .drift
                .iter()
                .map(|drift| Drift { path: drift.path.clone(), lines: drift.lines.clone() })
                .collect(),
        ),
        findings: of_node(facts),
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

/// Converts a Node. `labels` replace those in the message, so that reports can share them.
pub fn node_object(node: &v1::ClusterNode, labels: &Arc<Labels>) -> NodeObject {
    NodeObject {
        kubelet_version: node.kubelet_version.parse().ok(),
        control_plane: node.control_plane,
        ready: node.ready,
        unschedulable: node.unschedulable,
        tainted: node.tainted,
        container_runtime: node.container_runtime.clone(),
        zone: non_empty(&node.zone),
        labels: (!node.labels_left_out).then(|| Arc::clone(labels)),
        on_blocked: non_empty(&node.on_blocked),
    }
}

/// Converts the facts about a cluster to a report without agents. The facts about etcd come from
/// `etcd`. `certificates` is the folder with the certificates on the control planes.
pub fn cluster_report(
    cluster: &v1::ClusterFacts,
    etcd: &v1::ClusterFacts,
    certificates: &str,
) -> ClusterReport {
    let node = |node: &v1::ClusterNode| {
        let labels = node.labels.iter().map(|label| (label.key.clone(), label.value.clone())).collect();
        let object = Some(node_object(node, &Arc::new(labels)));
        Some((node.name.parse().ok()?, NodeReport { agent: None, object }))
    };
    let nodes = cluster.nodes.iter().filter_map(node).collect();
    ClusterReport {
        cluster: control_plane_report(cluster, etcd, certificates),
        nodes,
        ..ClusterReport::default()
    }
}
