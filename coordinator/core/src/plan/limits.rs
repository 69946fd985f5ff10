//! Tells the operator which limits of Liftlock apply to a path on this cluster. None refuses a plan.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode};
use liftlock_proto::step::Step;
use liftlock_proto::strategy::Part;
use liftlock_proto::v1::NodeLimit;

use crate::cluster::{ClusterReport, DISK_SPACE};
use crate::lists::listed;
use crate::plan::external_etcd;
use crate::plan::membership::removed_by;
use crate::plan::path::Path;
use crate::plan::situation::Situation;

/// Stands for the names of the nodes in a sentence that several nodes share.
const NODES: &str = "{nodes}";

/// One sentence for each limit, with the nodes that it concerns.
pub fn notes(path: &Path, report: &ClusterReport) -> Vec<String> {
    let situation = Situation::new(report, path.first.to_version);
    let has_others = situation.control_planes().nth(1).is_some();
    let mut concerned = BTreeMap::<String, BTreeSet<&NodeName>>::new();
    for node in path.plans().flat_map(|plan| &plan.nodes) {
        for note in of_node(node, report, has_others) {
            concerned.entry(note).or_default().insert(&node.name);
        }
    }
    let of_nodes = concerned.into_iter().map(|(note, nodes)| note.replace(NODES, &listed(nodes)));
    let of_etcd = of_external_etcd(path, &situation).into_iter().chain(even_etcd(&path.first, report));
    of_etcd.chain(of_nodes).collect()
}

/// A replacement adds a member to etcd if the old node's member has been removed before.
fn even_etcd(plan: &Plan, report: &ClusterReport) -> Option<String> {
    let members = &report.cluster.as_ref()?.findings.etcd.as_ref().ok()?.members;
    let joins = plan.nodes.iter().any(|node| node.part() == Part::Join && node.role.is_control_plane());
    let mut removed = plan.nodes.iter().flat_map(removed_by);
    let grows = joins && !removed.any(|old| members.iter().any(|member| member.name == old.as_str()));
    let (now, then) = (members.len(), members.len() + 1);
    (grows && then.is_multiple_of(2)).then(|| {
        format!(
            "etcd grows from {now} to {then} members, because the old node is no member any more. Its quorum \
             grows too, so etcd survives no more failures than now."
        )
    })
}

fn reboots(node: &PlannedNode) -> bool {
    node.steps.iter().any(|step| matches!(step, Step::Reboot { .. } | Step::Redeploy { .. }))
}

/// `has_others` says that the cluster has several control planes.
fn of_node(node: &PlannedNode, report: &ClusterReport, has_others: bool) -> Vec<String> {
    let Some(agent) = report.agent(&node.name) else { return Vec::new() };
    let findings = &agent.findings;
    let has = |wanted: fn(&Step) -> bool| node.steps.iter().any(wanted);
    let is = |limit| findings.limits.contains(&limit);
    let runtime = report.object(&node.name).map(|object| object.container_runtime.as_str());
    let is_rehearsed = findings.rehearses && has(|step| matches!(step, Step::InstallKubeadm { .. }));
    // A control plane that only cleans up after a node that has left keeps its API server.
    let stops_one_of_several = has_others && !has(|step| matches!(step, Step::DeleteNode { .. }));
    let lost = format!(
        "A reboot of {NODES} can lose {}, because no file in sysctl.d or modules-load.d asks for it.",
        listed(&findings.lost_at_boot)
    );
    let notes = [
        (has(|step| matches!(step, Step::Reboot { .. })) && !findings.lost_at_boot.is_empty(), lost.as_str()),
        (
            has_others && node.role.is_control_plane() && reboots(node),
            "During the reboot of {nodes}, your load balancer must notice that the API server is away.",
        ),
        (
            has(|step| matches!(step, Step::Redeploy { .. })),
            "What you change on {nodes} during the step `redeploy` is erased with the old system.",
        ),
        (
            stops_one_of_several && is(NodeLimit::NoDetour),
            "Requests to the API can fail on {nodes}, where the package nftables is missing.",
        ),
        (
            stops_one_of_several && is(NodeLimit::KubeVip),
            "kube-vip's address must move at least once, which breaks the open connections to it.",
        ),
        (
            is(NodeLimit::NoProbe) && has(|step| matches!(step, Step::RestoreSchedulability {})),
            "No pod can try the network of {nodes}: this needs `staticPodPath` and an image named pause.",
        ),
        // The gate spares nodes that leave: they need less space, and a full disk may be why they leave.
        (
            has(|step| matches!(step, Step::BackUpNode { .. }))
                && agent.obstacles_of(DISK_SPACE).next().is_some(),
            "Disk space is short on {nodes}. If the backup does not fit, the rollout halts there.",
        ),
        (
            is_rehearsed && is(NodeLimit::Kms),
            "The stored objects are not rehearsed, because a KMS plug-in encrypts them.",
        ),
        (
            is_rehearsed
                && node.role.is_control_plane()
                && runtime.is_some_and(|name| !name.starts_with("containerd") && !name.starts_with("cri-o")),
            "The static pods of {nodes} are not rehearsed, because the runtime is neither containerd nor CRI-O.",
        ),
        (
            node.packages.directory.is_some()
                && has(|step| matches!(step, Step::UpgradeRuntime { .. } | Step::UpdateSystem {})),
            "The runtime and the updates of {nodes} come from the system's repositories, not from the package folder.",
        ),
        (
            has(|step| matches!(step, Step::UpgradeRuntime { .. }))
                && has(|step| matches!(step, Step::InstallKubelet { .. })),
            "`liftlock undo` does not take the container runtime back.",
        ),
    ];
    notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()).collect()
}

fn of_external_etcd(path: &Path, situation: &Situation<'_>) -> Vec<String> {
    let mut notes = Vec::new();
    let Some(state) = external_etcd::state(situation) else { return notes };
    notes.push(match state {
        Err(_) => {
            "Liftlock cannot read the external etcd, so it neither checks it nor backs it up.".to_owned()
        }
        Ok(_) if path.first.policy.accepts(external_etcd::GATE) => {
            "Without `--accept external-etcd`, Liftlock would check the external etcd and back it up."
                .to_owned()
        }
        Ok(etcd) => {
            let versions: BTreeSet<_> = etcd.members.iter().map(|member| &member.version).collect();
            format!(
                "The external etcd stays at {}. Liftlock does not upgrade or restore it.",
                listed(versions)
            )
        }
    });
    if path.plans().flat_map(|plan| &plan.nodes).any(reboots)
        && !state.is_ok_and(|etcd| etcd.members.len() > 2)
    {
        notes.push(
            "If a member of the external etcd runs on a node, that node's reboot can stop the API."
                .to_owned(),
        );
    }
    notes
}
