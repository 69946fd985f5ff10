//! Makes a path: one plan for each stop on the way to the target version. The target may be any
//! number of minor versions away.
//!
//! kubeadm upgrades one minor version at a time, so the path has a stop in each intermediate minor
//! version. The stop is the newest usable patch release of that minor version. A release is usable
//! if the catalogue approves it and every node's package repositories offer it.
//!
//! The catalogue can also require a stop at a certain version. In an intermediate minor version,
//! such a required stop replaces the usual stop at the newest patch release. Stopping at both would
//! drain every node twice for no benefit. If etcd is too old for the next minor version, the path
//! first gets an extra stop that upgrades only etcd.
//!
//! The first plan is made from the cluster's current state. Each later plan is made from the state
//! that the previous plan is expected to produce.
//!
//! A worker skips a stop if the policy allows this and the worker's kubelet is new enough for the
//! next stop. A worker never skips a required stop, because the catalogue requires it for every
//! node. kubeadm before 1.29 allows kubelets to be only one minor version behind. So a worker can
//! skip a minor version only if the next stop is 1.29 or later. If a node's kubelet is already too
//! old for the next stop, the node is first upgraded to the control plane's current version.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::limits::MAX_NODES;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlanKind, Policy};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::edits::{Edit, Fate};
use crate::cluster::{ClusterReport, NodeReport};
use crate::lists::{listed, listed_if_any};
use crate::plan::catalogue::Catalogue;
use crate::plan::etcd_minors::{self, EtcdMinor};
use crate::plan::gates::kubelets::is_too_old;
use crate::plan::gates::{self, Causes, Gate, Verdict};
use crate::plan::planning::{plan_for, plan_for_etcd};
use crate::plan::refusal::Refusal;
use crate::plan::replace::replacement;
use crate::plan::replace::surge;
use crate::plan::situation::Situation;
use crate::plan::{maintenance, strategy, undo};

/// The plans that lead to a target, one for each stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path {
    /// The plan for the first stop.
    pub first: Plan,
    /// The plans for the stops after the first, in order.
    pub onward: Vec<Plan>,
}

impl Path {
    /// All plans in order.
    pub fn plans(&self) -> impl Iterator<Item = &Plan> {
        std::iter::once(&self.first).chain(&self.onward)
    }

    /// The path's last plan, which reaches the target version.
    pub fn last(&self) -> &Plan {
        self.onward.last().unwrap_or(&self.first)
    }

    /// The version before the first stop, and the version after the last.
    pub fn versions(&self) -> (KubernetesVersion, KubernetesVersion) {
        (self.first.from_version, self.last().to_version)
    }

    /// Whether both paths have the same plans.
    pub fn is(&self, other: &Self) -> bool {
        self.plans().map(|plan| &plan.hash).eq(other.plans().map(|plan| &plan.hash))
    }

    /// The control planes on which `kubeadm upgrade` replaces static pods.
    pub fn upgraded_control_planes(&self) -> BTreeSet<&NodeName> {
        let upgrades = |step: &Step| {
            matches!(
                step,
                Step::KubeadmUpgradeApply { .. }
                    | Step::KubeadmUpgradeNode { .. }
                    | Step::UpgradeEtcd { .. }
                    | Step::KubeadmDowngrade { .. }
            )
        };
        let nodes = self.plans().flat_map(|plan| &plan.nodes).filter(|node| node.role.is_control_plane());
        nodes.filter(|node| node.steps.iter().any(upgrades)).map(|node| &node.name).collect()
    }

    /// The settings that operators have changed by hand on the nodes that this path upgrades. Maps
    /// each setting to the nodes that have it. The nodes are listed in upgrade order.
    pub fn edits(&self, report: &ClusterReport) -> BTreeMap<Edit, Vec<NodeName>> {
        let mut found = BTreeMap::<_, Vec<NodeName>>::new();
        // The first kubeadm that runs decides what is kept.
        let first = self.plans().find(|plan| plan.from_version != plan.to_version).unwrap_or(&self.first);
        for planned in
            self.plans().filter(|plan| !plan.policy.kind.is_maintenance()).flat_map(|plan| &plan.nodes)
        {
            let edits =
                report.agent(&planned.name).and_then(|agent| agent.findings.edits.as_ref()?.as_ref().ok());
            for edit in edits.into_iter().flatten() {
                let nodes = found.entry(edit.at(first.to_version.minor)).or_default();
                if !nodes.contains(&planned.name) {
                    nodes.push(planned.name.clone());
                }
            }
        }
        found
    }
}

/// Plans the path that upgrades this cluster to `target`. The result is deterministic: the same
/// arguments always give the same path with the same hashes.
///
/// # Errors
///
/// Returns a refusal for each closed gate that the operator did not accept. If a refusal applies to
/// several stops, it is reported only for the first of them.
pub fn make_path(
    report: &ClusterReport,
    target: KubernetesVersion,
    policy: &Policy,
    catalogue: &Catalogue,
) -> Result<Path, Vec<Refusal>> {
    let nodes = report.nodes.values().filter(|node| node.object.is_some()).count();
    if nodes > MAX_NODES {
        let why = format!(
            "the cluster has {nodes} Nodes, but Liftlock upgrades clusters of at most {MAX_NODES}. \
             Hint: Remove workers from the cluster for the time of the upgrade"
        );
        return Err(vec![Refusal::of(&gates::request::CLUSTER_SIZE, why)]);
    }
    let (first, onward) = match &policy.kind {
        PlanKind::Upgrade => upgrade_stops(report, target, policy, catalogue)?,
        PlanKind::Undo { from } => undo::stops(report, *from, target, policy, catalogue)?,
        PlanKind::Maintenance(selection) => {
            (maintenance::plan(report, target, selection, policy)?, Vec::new())
        }
        PlanKind::Replacement(machines) => (replacement::plan(report, target, machines, policy)?, Vec::new()),
    };
    Ok(Path { first, onward })
}

/// Plans the stops of an upgrade: the first, and the others.
fn upgrade_stops(
    report: &ClusterReport,
    target: KubernetesVersion,
    policy: &Policy,
    catalogue: &Catalogue,
) -> Result<(Plan, Vec<Plan>), Vec<Refusal>> {
    let (mut plans, mut refusals) = (Vec::new(), Vec::new());
    let (mut seen, mut nothing) = (BTreeSet::new(), Vec::new());
    let replaces = strategy::replaces_workers(policy);
    let anybody = replaces || strategy::replaces_control_planes(policy);
    for approach in predicted_stops(report, target, policy, catalogue) {
        if let Some(situation) = approach.direct_upgrade_situation(target) {
            // Put the refusal from the gate `unknown-minor` first, because it can explain the other
            // refusals. If a minor version does not exist yet, no repository can offer its
            // packages.
            let unknown = gates::UNKNOWN_MINOR.refusals(&situation, policy, &mut Causes::new());
            if let Some(unknown) = unknown.into_iter().find(|refusal| !refusal.is_accepted(policy)) {
                refusals.insert(0, unknown);
            }
        }
        if let Some(refusal) = approach.missing {
            refusals.push(refusal);
            break;
        }
        match approach.plan(policy) {
            Ok(plan) => plans.push(plan),
            // This stop upgrades no node in place. That is not an error if nodes are replaced with
            // new machines, or if an earlier stop upgrades etcd.
            Err(found) if (anybody || !plans.is_empty()) && found.iter().all(Refusal::is_nothing_to_do) => {
                nothing = found;
            }
            Err(found) => {
                let news = found.into_iter().filter(|refusal| seen.insert(refusal.message.clone()));
                let with_stop = |mut refusal: Refusal| {
                    refusal.message = approach.prefix_with_stop(refusal.message);
                    refusal
                };
                refusals.extend(news.map(with_stop));
            }
        }
    }
    if anybody && refusals.is_empty() {
        let mut reached = report.clone();
        raise(&mut reached, target, &if replaces { surge::workers(report) } else { BTreeSet::new() });
        plans.extend(surge::control_planes::replacements(&mut reached, target, policy)?);
        if replaces {
            plans.extend(surge::replacements(&reached, target, policy)?);
        }
    }
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let mut plans = plans.into_iter();
    let first = plans.next().ok_or(nothing)?;
    Ok((first, plans.collect()))
}

/// Makes the plan for one stop of a path. The argument `after` is the version of the next stop, if
/// there is one.
///
/// # Errors
///
/// Returns the same errors as [`make_path`].
pub fn make_stop(
    report: &ClusterReport,
    version: KubernetesVersion,
    after: Option<KubernetesVersion>,
    policy: &Policy,
    catalogue: &Catalogue,
) -> Result<Plan, Vec<Refusal>> {
    if let PlanKind::Undo { from } = policy.kind {
        return undo::stops(report, from, version, policy, catalogue).map(|(first, _)| first);
    }
    let all = catalogue.requires(version) && !strategy::replaces_workers(policy);
    let spared = if all { BTreeSet::new() } else { spared(report, after, policy) };
    plan_for(&Situation::new(report, version).sparing(&spared).with_catalogue(catalogue), policy)
}

/// Makes a plan that upgrades only etcd. This plan runs before the upgrade to the Kubernetes
/// version `next`.
///
/// # Errors
///
/// The same errors as [`make_path`].
pub fn make_etcd_stop(
    report: &ClusterReport,
    next: KubernetesVersion,
    policy: &Policy,
    catalogue: &Catalogue,
) -> Result<Plan, Vec<Refusal>> {
    // Plan the etcd upgrade even if the previous upgrade has already installed a new enough etcd.
    // The steps then do nothing.
    let due = report.cluster.as_ref().and_then(|cluster| etcd_minors::due(cluster, next, catalogue));
    let release = due.or_else(|| EtcdMinor::of(next).map(|minor| catalogue.etcd_before(minor)));
    match (&report.cluster, release) {
        (Some(cluster), Some(release)) => {
            let everybody = report.nodes.keys().cloned().collect();
            let situation = Situation::new(report, cluster.kubeadm_config_version).sparing(&everybody);
            plan_for_etcd(&situation.with_catalogue(catalogue), release, policy)
        }
        // No control plane has reported its facts, or the required etcd release is unknown.
        // `make_stop` returns refusals that explain the problem.
        _ => make_stop(report, next, None, policy, catalogue),
    }
}

/// Checks every gate at every stop on the way to a target. Returns each gate with its worst verdict
/// and its findings.
///
/// Unlike [`make_path`], this function also checks the gates at an impossible stop, such as one
/// whose release is not available. So it may report more closed gates.
///
/// Some gates cannot be checked, for example if no control plane has sent a report. Such a gate can
/// have the verdict `Unknown` and no findings.
pub fn gates_on_the_way(
    report: &ClusterReport,
    target: KubernetesVersion,
    policy: &Policy,
    catalogue: &Catalogue,
) -> Vec<(&'static Gate, Verdict, Vec<String>)> {
    let refusals = make_path(report, target, policy, catalogue).err().unwrap_or_default();
    let approaches = predicted_stops(report, target, policy, catalogue);
    let situations = approaches.iter().map(|approach| (approach, approach.situation(), Causes::new()));
    let mut situations: Vec<_> = situations.collect();
    let has_impossible_stop = approaches.iter().any(|approach| approach.missing.is_some());
    let on_the_way = |gate: &'static Gate| {
        let (mut worst, mut messages) = (Verdict::Passed, Vec::new());
        let mut seen = BTreeSet::new();
        for (approach, situation, causes) in &mut situations {
            // If a stop is impossible, the path ends before the target version. The gate
            // `unknown-minor` does not depend on the stops. So it is the only gate that can still
            // be checked for the target version.
            if gate.name == gates::UNKNOWN_MINOR.name
                && let Some(situation) = approach.direct_upgrade_situation(target)
            {
                let (verdict, found) = gate.verdict(&situation, policy, causes);
                worst = worst.max(verdict);
                messages.extend(found);
                continue;
            }
            let (verdict, found) = gate.verdict(situation, policy, causes);
            worst = worst.max(verdict);
            let news = found.into_iter().filter(|message| seen.insert(message.clone()));
            messages.extend(news.map(|message| approach.prefix_with_stop(message)));
        }
        let refused = refusals.iter().filter(|refusal| refusal.rule == gate.name);
        let refused: Vec<String> = refused.map(|refusal| refusal.message.clone()).collect();
        match (worst, refused.is_empty()) {
            (Verdict::Passed | Verdict::Accepted, true) => (gate, worst, messages),
            (_, true) if has_impossible_stop => (gate, worst, messages),
            (Verdict::Unknown, _) | (_, true) => (gate, Verdict::Unknown, refused),
            (_, false) => (gate, Verdict::Refused, refused),
        }
    };
    gates::all().map(on_the_way).collect()
}

/// The workers that keep their version at this stop. `after` is the version of the next stop.
///
/// - If other machines will later replace the workers, all workers keep their version.
/// - If the policy lets workers skip stops, a worker keeps its version unless its kubelet would be
///   too old for `after`.
fn spared(report: &ClusterReport, after: Option<KubernetesVersion>, policy: &Policy) -> BTreeSet<NodeName> {
    if strategy::replaces_workers(policy) {
        return surge::workers(report);
    }
    let Some(after) = after.filter(|_| policy.workers_skip_stops) else { return BTreeSet::new() };
    let stays = |node: &NodeReport| {
        !node.is_control_plane() && node.kubelet_version().is_some_and(|kubelet| !is_too_old(kubelet, after))
    };
    report.nodes.iter().filter(|(_, node)| stays(node)).map(|(name, _)| name.clone()).collect()
}

/// One stop of a path, together with the state that the cluster is predicted to have before this
/// stop.
struct PredictedStop<'a> {
    report: ClusterReport,
    catalogue: &'a Catalogue,
    spared: BTreeSet<NodeName>,
    /// The target version of the stop.
    version: KubernetesVersion,
    /// The refusal that explains why this stop is impossible; `None` if the stop is possible.
    ///
    /// If no release of the stop's minor version is available, the field `version` holds the `.0`
    /// release as a placeholder.
    missing: Option<Refusal>,
    /// The etcd release of this stop, if the stop upgrades only etcd.
    etcd: Option<EtcdRelease>,
    /// The number of the stop, counted from 1.
    number: usize,
    /// The number of stops on the path.
    of: usize,
}

impl PredictedStop<'_> {
    fn situation(&self) -> Situation<'_> {
        let situation =
            Situation::new(&self.report, self.version).sparing(&self.spared).with_catalogue(self.catalogue);
        if self.number == 1 { situation } else { situation.predicted() }
    }

    /// If this stop is impossible, returns the situation for a direct upgrade to `target`. The path
    /// ends at an impossible stop, so the gate `unknown-minor` would otherwise never check
    /// `target`.
    ///
    /// The other gates cannot use this input, because they depend on the intermediate stops.
    fn direct_upgrade_situation(&self, target: KubernetesVersion) -> Option<Situation<'_>> {
        self.missing.as_ref().map(|_| Situation::new(&self.report, target))
    }

    fn plan(&self, policy: &Policy) -> Result<Plan, Vec<Refusal>> {
        match self.etcd {
            Some(release) => plan_for_etcd(&self.situation(), release, policy),
            None => plan_for(&self.situation(), policy),
        }
    }

    /// Adds the number and version of this stop to a message, unless this is the first stop.
    fn prefix_with_stop(&self, message: String) -> String {
        match self.number {
            1 => message,
            number => format!("at stop {number} of {} ({}): {message}", self.of, self.version),
        }
    }
}

/// Returns the stops on the way to `target`. If a stop is unreachable, the list ends with that
/// stop.
fn predicted_stops<'a>(
    report: &ClusterReport,
    target: KubernetesVersion,
    policy: &Policy,
    catalogue: &'a Catalogue,
) -> Vec<PredictedStop<'a>> {
    let replaces = strategy::replaces_workers(policy);
    let halts = stop_versions(report, target, catalogue, replaces);
    let mut next = halts.iter().skip(1).map(|halt| halt.minor());
    let mut report = report.clone();
    let mut stops = Vec::new();
    for halt in &halts {
        let after = next.next().filter(|_| !halt.is_required(catalogue));
        let spared = spared(&report, after, policy);
        let passed = halt.is_required(catalogue) && replaces && halt.minor() != target && !spared.is_empty();
        let (version, missing) = match halt.version(&report, target, &spared, catalogue) {
            Ok(version) => (version, None),
            Err(refusal) => (halt.minor(), Some(refusal)),
        };
        let missing = missing.or_else(|| passed.then(|| strategy::passes_a_required_stop(version, policy)));
        if missing.is_some() {
            stops.push((report, spared, version, missing, None));
            break;
        }
        let before = report.clone();
        if let Some(cluster) = &mut report.cluster
            && let Some(release) = etcd_minors::due(cluster, version, catalogue)
        {
            etcd_minors::upgrade(cluster, release);
            let everybody = before.nodes.keys().cloned().collect();
            stops.push((before, everybody, cluster.kubeadm_config_version, None, Some(release)));
        }
        let before = report.clone();
        raise(&mut report, version, &spared);
        stops.push((before, spared, version, None, None));
    }
    let of = halts.len() + stops.iter().filter(|(.., etcd)| etcd.is_some()).count();
    let approach = |(number, (report, spared, version, missing, etcd))| PredictedStop {
        report,
        catalogue,
        spared,
        version,
        missing,
        etcd,
        number,
        of,
    };
    (1..).zip(stops).map(approach).collect()
}

/// A stop of a path, before its exact version is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopVersion {
    /// A stop whose exact version is already known. That version is one of these:
    /// - the target version;
    /// - a version that the catalogue requires;
    /// - the control plane's current version, if some nodes must first catch up with it.
    At(KubernetesVersion),
    /// A stop for which only the minor version is known. The plan uses the newest approved patch
    /// release that every node can download.
    Within(KubernetesVersion),
}

fn stop_versions(
    report: &ClusterReport,
    target: KubernetesVersion,
    catalogue: &Catalogue,
    replaces_workers: bool,
) -> Vec<StopVersion> {
    let mut halts = Vec::new();
    if let Some(cluster) = &report.cluster {
        let present = cluster.kubeadm_config_version;
        for minor in present.minor..=target.minor {
            let required = catalogue.required_between(present, target);
            let required = required.filter(|version| version.minor == minor).map(StopVersion::At);
            let before = halts.len();
            halts.extend(required);
            if halts.len() == before && present.minor < minor && minor < target.minor {
                halts.push(StopVersion::Within(KubernetesVersion::new(target.major, minor, 0)));
            }
        }
        let next = halts.first().map_or(target, |halt| halt.minor());
        let behind = |node: &NodeReport| {
            (next.minor > present.minor && lags(node, present))
                || (next > present && catalogue.requires(present) && is_behind(node, present))
        };
        // Ignore workers that will be replaced with new machines, because they are not upgraded.
        let raised =
            |node: &&NodeReport| !node.is_raised_by_hand() && (!replaces_workers || node.is_control_plane());
        if report.nodes.values().filter(raised).any(behind) {
            halts.insert(0, StopVersion::At(present));
        }
    }
    halts.push(StopVersion::At(target));
    halts
}

/// Whether the node is too old for the cluster's next minor upgrade. Such a node must first be
/// upgraded to `present`, the version that the control plane runs now.
fn lags(node: &NodeReport, present: KubernetesVersion) -> bool {
    let next = KubernetesVersion { minor: present.minor.saturating_add(1), ..present };
    node.control_plane_versions().any(|version| version.minor < present.minor)
        || node.kubelet_version().is_some_and(|version| is_too_old(version, next))
}

/// Whether the node has a kubelet or a control plane component that is older than `present`.
/// `present` is the version of the cluster's control plane.
fn is_behind(node: &NodeReport, present: KubernetesVersion) -> bool {
    node.control_plane_versions().chain(node.kubelet_version()).any(|version| version < present)
}

impl StopVersion {
    /// Whether the catalogue requires this stop.
    fn is_required(self, catalogue: &Catalogue) -> bool {
        matches!(self, Self::At(version) if catalogue.requires(version))
    }

    /// Returns the version of this stop. If only the minor version is known so far, the patch
    /// number is 0.
    fn minor(self) -> KubernetesVersion {
        let (Self::At(version) | Self::Within(version)) = self;
        version
    }

    /// Returns the exact Kubernetes version for this stop of the upgrade path.
    fn version(
        self,
        report: &ClusterReport,
        target: KubernetesVersion,
        spared: &BTreeSet<NodeName>,
        catalogue: &Catalogue,
    ) -> Result<KubernetesVersion, Refusal> {
        let minor = match self {
            Self::At(version) => return Ok(version),
            Self::Within(minor) => minor,
        };
        let offers: Vec<Offer<'_>> = offers(report, spared, minor).collect();
        let for_all = common_releases(&offers);
        let approved = for_all.iter().rev().find(|version| catalogue.allows(**version)).copied();
        approved.ok_or_else(|| {
            let (rule, why) = if for_all.is_empty() {
                (&gates::VERSION_NOT_OFFERED, not_offered(report, &offers, minor))
            } else {
                (&gates::OFF_CATALOGUE, not_approved(&for_all, catalogue, minor))
            };
            let minor = minor.minor_name();
            refusal!(
                rule,
                "the upgrade to {target} must go through {minor}, but {minor} cannot be installed. \
                 Cause: {why}"
            )
        })
    }
}

/// A node, and the releases of one minor version that the node's repositories offer.
type Offer<'a> = (&'a NodeName, BTreeSet<KubernetesVersion>);

/// The releases that are available for all of these nodes.
fn common_releases(offers: &[Offer<'_>]) -> BTreeSet<KubernetesVersion> {
    let offered = offers.iter().map(|(_, offered)| offered.clone());
    offered.reduce(|all, offered| &all & &offered).unwrap_or_default()
}

/// The releases of this minor version that every node can install and the catalogue allows.
pub(super) fn usable_releases(
    report: &ClusterReport,
    minor: KubernetesVersion,
    catalogue: &Catalogue,
) -> BTreeSet<KubernetesVersion> {
    let mut releases = common_releases(&offers(report, &BTreeSet::new(), minor).collect::<Vec<_>>());
    releases.retain(|version| catalogue.allows(*version));
    releases
}

/// Returns each node that will be upgraded, together with the patch releases of `minor` that the
/// node's package repositories offer.
fn offers<'a>(
    report: &'a ClusterReport,
    spared: &BTreeSet<NodeName>,
    minor: KubernetesVersion,
) -> impl Iterator<Item = Offer<'a>> {
    let nodes = report.nodes.iter().filter(|(name, node)| !spared.contains(*name) && !node.is_unjoined());
    nodes.filter_map(move |(name, node)| {
        let offered = node.agent.as_ref()?.offered.iter().copied();
        Some((name, offered.filter(|version| version.minor == minor.minor).collect()))
    })
}

/// Explains why the nodes' package repositories have no release of this minor version in common,
/// and says what to do.
fn not_offered(report: &ClusterReport, offers: &[Offer<'_>], minor: KubernetesVersion) -> String {
    let minor_name = minor.minor_name();
    let without = offers.iter().filter(|(_, offered)| offered.is_empty());
    let cause = without.clone().find_map(|(name, _)| {
        Some(format!(
            ". Cause: on {name}, {}",
            report.nodes.get(*name)?.agent.as_ref()?.repository_error(minor)?
        ))
    });
    let cause = cause.unwrap_or_default();
    if let Some(without) = listed_if_any(without.map(|(name, _)| name)) {
        return format!(
            "the package repositories of {without} do not offer {minor_name} of kubeadm, kubelet and \
             kubectl{cause}. Hint: Add the repository of {minor_name} on {without}"
        );
    }
    // One node is example enough for all that have the same releases.
    let mut shown = BTreeSet::new();
    let examples = offers.iter().filter(|(_, offered)| shown.insert(listed(offered)));
    let each: Vec<String> =
        examples.map(|(name, offered)| format!("{name} has {}", listed(offered))).collect();
    format!(
        "the nodes' package repositories have no release of {minor_name} in common ({}). Hint: Add the same \
         repository on every node",
        each.join("; ")
    )
}

/// Returns the error message to show if the catalogue approves no available release of the minor
/// version `minor`. `for_all` lists the available releases: those that every node can install.
fn not_approved(
    for_all: &BTreeSet<KubernetesVersion>,
    catalogue: &Catalogue,
    minor: KubernetesVersion,
) -> String {
    let what_to_do = match listed_if_any(catalogue.approved().filter(|version| version.minor == minor.minor))
    {
        None => format!("Hint: Add one of these {} releases to the catalogue", minor.minor_name()),
        Some(approved) => {
            format!("Hint: On every node, add a repository that offers an approved release ({approved})")
        }
    };
    format!(
        "the releases that all nodes can install ({}) are not approved in the version catalogue. \
         {what_to_do}",
        listed(for_all)
    )
}

/// Changes `report` as if every node except those in `spared` had been upgraded. Facts that cannot
/// be predicted keep their current values. The coordinator checks these facts again right before
/// the next stop.
pub(super) fn raise(report: &mut ClusterReport, version: KubernetesVersion, spared: &BTreeSet<NodeName>) {
    if let Some(cluster) = &mut report.cluster {
        cluster.kubeadm_config_version = version;
        if let Some(release) = etcd_minors::brought_by(cluster, version) {
            etcd_minors::upgrade(cluster, release);
        }
    }
    let raised =
        |(name, node): &(&NodeName, &mut NodeReport)| !spared.contains(*name) && !node.is_raised_by_hand();
    for (_, node) in report.nodes.iter_mut().filter(raised) {
        let control_plane = node.is_control_plane();
        if let Some(object) = &mut node.object {
            object.kubelet_version = object.kubelet_version.map(|_| version);
        }
        let Some(agent) = &mut node.agent else { continue };
        if control_plane {
            (agent.control_plane_version, agent.controllers_version) = (Some(version), Some(version));
            agent.drift = Ok(Vec::new());
        }
        // kubeadm overwrites its files during the upgrade. A manual edit survives only if it is marked
        // `Fate::Kept`.
        if let Some(Ok(edits)) = &mut agent.findings.edits {
            edits.retain(|edit| matches!(edit.fate, Fate::Kept | Fate::LeftAlone));
        }
    }
}

#[cfg(test)]
mod tests;
