//! Plans the way back from an upgrade that has ended.
//!
//! An undo restores no backup, so everything that was written since stays. It is a path whose stops
//! follow the version skew policy backwards: nothing is ever newer than an API server that it uses.
//! Each stop has only the nodes that still need it, so an aborted undo can be planned again.
//!
//! The newer kubelet may be the very reason why a node is not Ready. So such a node goes first, and
//! without a drain, because only a working kubelet ends pods.

use std::collections::BTreeSet;

use liftlock_proto::argv::SKIP_PHASES_MIN_MINOR;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode, Policy, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::{ClusterReport, ControlPlaneReport, NodeReport};
use crate::plan::catalogue::Catalogue;
use crate::plan::pipeline::{self, Draft};
use crate::plan::refusal::Refusal;
use crate::plan::sequence::{back_up, drain, prepare, prepare_etcd};
use crate::plan::situation::{Candidate, Situation};
use crate::plan::{etcd_minors, gates};

/// The minor version whose kubeadm moves the container runtime's socket to instance-config.yaml.
const MOVES_CRI_SOCKET: u16 = 34;

/// What one stop of an undo downgrades.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The kubelets of the workers, and then those of the control planes.
    Kubelets,
    /// kube-proxy, the control planes, and then `CoreDNS` and the operator's add-ons.
    ControlPlanes,
    /// etcd, if the upgrade has changed its minor version.
    Etcd,
}

impl Stage {
    /// All stages, in the order in which they run.
    pub const ALL: [Self; 3] = [Self::Kubelets, Self::ControlPlanes, Self::Etcd];

    /// What the stage downgrades, in words.
    pub fn subject(self) -> &'static str {
        match self {
            Self::Kubelets => "the kubelets",
            Self::ControlPlanes => "the control planes and add-ons",
            Self::Etcd => "etcd",
        }
    }
}

/// Whether an undo can lead from one version to the other: back by at most one minor version.
pub fn is_possible(from: KubernetesVersion, to: KubernetesVersion) -> bool {
    to < from && from.minor <= to.minor.saturating_add(1)
}

/// The first nodes of an undo, whose kubelets go back without a drain. They need not be Ready.
pub fn undrained(plan: &Plan) -> impl Iterator<Item = &NodeName> {
    let is_undrained = |planned: &&PlannedNode| {
        plan.policy.kind.is_undo()
            && planned.steps.iter().any(|step| matches!(step, Step::InstallKubelet { .. }))
            && !planned.steps.iter().any(|step| matches!(step, Step::Drain { .. }))
    };
    plan.nodes.iter().take_while(is_undrained).map(|planned| &planned.name)
}

/// The steps of an undo, for each kind of node.
#[derive(Clone, Copy)]
pub struct Sequence<'a> {
    /// The version that the cluster leaves.
    pub from: KubernetesVersion,
    /// The version that it returns to.
    pub to: KubernetesVersion,
    /// The options for drains and for kubeadm.
    pub policy: &'a Policy,
}

impl Sequence<'_> {
    /// A control plane keeps its kubeadm for now, because only that one can tell an operator's edits
    /// of the manifests. After an aborted upgrade, a worker may have nothing newer but kubeadm.
    pub fn kubelet(&self, role: Role, has_newer_kubelet: bool) -> Vec<Step> {
        let (version, mut steps) = (self.to, back_up(role, self.policy));
        if !role.is_control_plane() {
            steps.extend(self.kubeadm());
        }
        if has_newer_kubelet {
            steps.extend([
                drain(self.policy),
                Step::InstallKubelet { version },
                Step::RestartKubelet { version },
                Step::VerifyKubelet { version },
            ]);
        }
        steps.extend([Step::RestoreSchedulability {}, Step::VerifyProtectedPaths {}]);
        steps
    }

    /// The steps of the control plane at `position`, counted from 0, of `count`.
    pub fn control_plane(&self, role: Role, position: usize, count: usize) -> Vec<Step> {
        let (version, mut steps) = (self.to, back_up(role, self.policy));
        // CoreDNS comes last, with two exceptions. A kubeadm that cannot skip it fails on a newer one.
        // And after an outage of the API, kube-proxy would learn too late of its new pods.
        let is_dns_early = version.minor < SKIP_PHASES_MIN_MINOR || count < 3;
        let dns_if = |is_due: bool| is_due.then_some(Step::DowngradeCoredns { version });
        steps.extend(self.kubeadm());
        steps.extend((position == 0).then_some(Step::DowngradeKubeProxy { version }));
        steps.extend(dns_if(is_dns_early && position == 0));
        let ignore_preflight_errors = self.policy.ignore_preflight_errors.clone();
        steps.extend([
            Step::KubeadmDowngrade { version, ignore_preflight_errors },
            Step::VerifyControlPlane { version },
        ]);
        steps.extend(dns_if(!is_dns_early && position + 1 == count));
        // An aborted upgrade may have left the node cordoned.
        steps.extend([Step::RestoreSchedulability {}, Step::VerifyProtectedPaths {}]);
        steps
    }

    /// The steps that take a control plane's etcd to `release`.
    pub fn etcd(&self, role: Role, release: EtcdRelease) -> Vec<Step> {
        let mut steps = back_up(role, self.policy);
        steps.extend([
            Step::DowngradeEtcd { release },
            Step::VerifyControlPlane { version: self.to },
            Step::VerifyProtectedPaths {},
        ]);
        steps
    }

    fn kubeadm(&self) -> Vec<Step> {
        let mut steps = vec![Step::InstallKubeadm { version: self.to }];
        if self.to.minor < MOVES_CRI_SOCKET && MOVES_CRI_SOCKET <= self.from.minor {
            steps.push(Step::RestoreCriSocket {});
        }
        steps
    }
}

/// Plans the stops that are left on the way back from `from` to `to`: the first, and the others.
///
/// # Errors
///
/// Returns a refusal for each closed gate that the operator has not accepted.
pub(super) fn stops(
    report: &ClusterReport,
    from: KubernetesVersion,
    to: KubernetesVersion,
    policy: &Policy,
    catalogue: &Catalogue,
) -> Result<(Plan, Vec<Plan>), Vec<Refusal>> {
    let everybody = Situation::new(report, to).with_catalogue(catalogue);
    let cluster = pipeline::cluster(&everybody, policy)?;
    let etcd = etcd_minors::downgrade_due(cluster, from, to, catalogue);
    let undo = Undo { sequence: Sequence { from, to, policy }, cluster, etcd };
    let untouched = |stages: &[Stage]| -> BTreeSet<_> {
        let nodes = everybody.nodes().filter(|node| !stages.iter().any(|stage| undo.needs(*stage, node)));
        nodes.map(|node| node.name.clone()).collect()
    };
    let unready = everybody.nodes().filter(|node| undo.may_mend(node)).map(|node| node.name.clone());
    let unready = unready.collect();
    let situation = |stages: &[Stage]| {
        let situation = Situation::new(report, to).with_catalogue(catalogue);
        situation.changing_all_but(&untouched(stages)).excusing(&unready)
    };
    pipeline::admit(undo.refusals(report, &situation(&Stage::ALL)), policy)?;
    let stops = Stage::ALL.into_iter().filter_map(|stage| undo.stop(stage, &situation(&[stage])));
    let mut plans = stops.collect::<Result<Vec<_>, _>>()?.into_iter();
    let nothing =
        || vec![refusal!(&gates::NOTHING_TO_DO, "nothing is newer than {to}: there is nothing to undo")];
    Ok((plans.next().ok_or_else(nothing)?, plans.collect()))
}

struct Undo<'a> {
    sequence: Sequence<'a>,
    cluster: &'a ControlPlaneReport,
    /// The release that etcd returns to, if it changes its minor version.
    etcd: Option<EtcdRelease>,
}

impl Undo<'_> {
    fn has_newer_kubelet(&self, node: &Candidate<'_>) -> bool {
        node.kubelet_version().max(node.agent().and_then(|agent| agent.findings.installed_kubelet))
            > Some(self.sequence.to)
    }

    /// Whether the node is not Ready, and the earlier kubelet may change that.
    fn may_mend(&self, node: &Candidate<'_>) -> bool {
        node.object().is_some_and(|object| !object.ready)
            && node.agent().is_some()
            && self.has_newer_kubelet(node)
    }

    fn needs(&self, stage: Stage, node: &Candidate<'_>) -> bool {
        let Some(agent) = node.agent() else { return false };
        let is_newer = |version| version > Some(self.sequence.to);
        match (stage, node.control_plane()) {
            (Stage::Kubelets, true) => self.has_newer_kubelet(node),
            (Stage::Kubelets, false) => {
                self.has_newer_kubelet(node) || is_newer(agent.findings.installed_kubeadm)
            }
            (Stage::ControlPlanes, true) => [
                agent.control_plane_version,
                agent.findings.installed_kubeadm,
                Some(self.cluster.kubeadm_config_version),
            ]
            .into_iter()
            .any(is_newer),
            (Stage::Etcd, true) => self.etcd.is_some(),
            (Stage::ControlPlanes | Stage::Etcd, false) => false,
        }
    }

    fn refusals(&self, report: &ClusterReport, situation: &Situation<'_>) -> Vec<Refusal> {
        let (Sequence { from, to, policy }, gate) = (self.sequence, &gates::request::UNDO);
        let configured = self.cluster.kubeadm_config_version;
        // A restored coordinator may not know of a later rollout that has left one control plane ahead.
        let installed = report.nodes.values().flat_map(NodeReport::control_plane_versions);
        let present = installed.filter(|one| one.minor > from.minor).max().unwrap_or(configured);
        if !is_possible(from, to) || present.minor > from.minor || present < to {
            return vec![refusal!(
                gate,
                "the cluster runs {present}, so it cannot go back from {from} to {to}. Note: Someone has changed its \
                 version without Liftlock, or the coordinator was restored from a backup that lacks a later rollout"
            )];
        }
        if !policy.is_in_place() {
            return vec![refusal!(
                gate,
                "an undo changes the nodes in place. Hint: Remove `redeploy` and the strategies from its settings"
            )];
        }
        let mut refusals = pipeline::refusals(situation, policy);
        refusals.extend(Refusal::joined(
            situation.nodes().filter_map(|node| Some((node.name, self.refusal_of(node)?))),
        ));
        refusals
    }

    fn refusal_of(&self, node: &Candidate<'_>) -> Option<Refusal> {
        let (name, to) = (node.name, self.sequence.to);
        if node.raised_by_hand() && node.kubelet_version()?.minor > to.minor {
            return Some(refusal!(
                &gates::request::UNDO,
                "{name} runs Windows, and its kubelet is too new for {to}. Hint: Downgrade it by hand first"
            ));
        }
        (!node.spared && !node.agent()?.findings.downgrades).then(|| {
            refusal!(
                &gates::request::AGENT_TOO_OLD,
                "{name}'s agent is too old for an undo. Hint: Run `liftlock upgrade-agents`"
            )
        })
    }

    /// `None` if no node needs this stage.
    fn stop(&self, stage: Stage, situation: &Situation<'_>) -> Option<Result<Plan, Vec<Refusal>>> {
        let sequence @ Sequence { from, to, policy } = self.sequence;
        situation.to_raise().next()?;
        let mut draft = Draft::new(situation, policy);
        let nodes = draft.nodes_to_change().into_iter().map(|(node, _)| node);
        let (control_planes, workers): (Vec<_>, Vec<_>) = nodes.partition(|node| node.control_plane());
        let mut nodes: Vec<_> = workers.iter().enumerate().chain(control_planes.iter().enumerate()).collect();
        if stage == Stage::Kubelets {
            nodes.sort_by_key(|(_, node)| !node.excused);
        }
        for (position, node) in nodes {
            let role = match position {
                _ if !node.control_plane() => Role::Worker,
                0 => Role::FirstControlPlane,
                _ => Role::ControlPlane,
            };
            let (prepare, mut steps) = match (stage, self.etcd) {
                (Stage::Kubelets, _) => {
                    (prepare(role, to), sequence.kubelet(role, self.has_newer_kubelet(node)))
                }
                (Stage::Etcd, Some(release)) => {
                    (prepare_etcd(role, to, release), sequence.etcd(role, release))
                }
                _ => (prepare(role, to), sequence.control_plane(role, position, control_planes.len())),
            };
            steps.retain(|step| !(node.excused && matches!(step, Step::Drain { .. })));
            draft.push(node, role, prepare, steps);
        }
        if stage == Stage::ControlPlanes {
            draft.apply_addons();
        }
        Some(draft.seal(from))
    }
}

#[cfg(test)]
mod tests;
