//! Tests of stops that upgrade only etcd.

use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::strategy::Part;

use super::*;
use crate::cluster::EtcdPin;
use crate::plan::stop_kind::StopKind;
use crate::rollout::path_progress::PathProgress;

/// A cluster with the Kubernetes version `version`. Its etcd members run the release `etcd`.
fn with_etcd(version: KubernetesVersion, etcd: &str) -> ClusterReport {
    let mut report = report(3, 2, version);
    report.run_etcd(etcd);
    report
}

fn pin(report: &mut ClusterReport, image_tag: &str, replaced_by: Option<EtcdRelease>) {
    let pin = EtcdPin { image_tag: image_tag.to_owned(), replaced_by };
    report.report_mut().findings.etcd_pin = Ok(pin);
}

/// What each stop installs: an etcd release or a Kubernetes version.
fn brought(path: &Path) -> Vec<String> {
    let what = |plan: &Plan| {
        StopKind::of(plan).etcd().map_or_else(|| plan.to_version.to_string(), |etcd| etcd.to_string())
    };
    path.plans().map(what).collect()
}

// Invariant: ETCD-2
#[test]
fn etcd_is_upgraded_on_every_control_plane_before_the_upgrade_to_kubernetes_1_34() {
    let path = path(&with_etcd(minor(33, 7), "3.5.24"), minor(35, 2));
    assert_eq!(brought(&path), ["3.5.32", "v1.34.7", "v1.35.2"]);
    let first = &path.first;
    assert_eq!((first.from_version, first.to_version), (minor(33, 7), minor(33, 7)));
    assert_eq!(raised_at(&path)[0], ["cp1", "cp2", "cp3"]);
    for node in &first.nodes {
        assert_eq!(node.part(), Part::UpgradeEtcd);
        assert!(node.steps.iter().all(|step| !matches!(step.name(), "drain" | "install-kubelet")));
        assert_eq!(node.prepare[0].name(), "pull-etcd-image");
    }
}

#[test]
fn etcd_gets_no_separate_upgrade_if_it_is_new_enough() {
    assert_eq!(brought(&path(&with_etcd(minor(33, 7), "3.5.26"), minor(35, 2))), ["v1.34.7", "v1.35.2"]);
    assert_eq!(brought(&path(&with_etcd(minor(31, 7), "3.5.15"), minor(33, 2))), ["v1.32.7", "v1.33.2"]);
}

// Invariant: PATH-2
#[test]
fn etcd_is_upgraded_just_before_the_stop_that_requires_a_newer_etcd() {
    let path = path(&with_etcd(minor(32, 7), "3.5.24"), minor(34, 2));
    assert_eq!(brought(&path), ["v1.33.7", "3.5.32", "v1.34.2"]);
    assert_eq!(path.onward[0].from_version, minor(33, 7));
    let path = PathProgress::first(&path.onward);
    assert!(path.onward[0].upgrades_etcd() && path.onward[0].membership().is_none());
    assert_eq!(path.after_next(), Some(minor(34, 2)));
}

#[test]
fn outdated_etcd_is_upgraded_before_kubernetes_1_37_is_installed() {
    let policy = accepting(&["unknown-minor"]);
    let to_1_37 = |etcd| {
        let mut report = with_etcd(minor(36, 7), etcd);
        for name in ["cp1", "cp2", "cp3", "w1", "w2"] {
            report.agent_mut(name).offered.push(minor(37, 2));
        }
        brought(&make_path(&report, minor(37, 2), &policy, &OPEN).unwrap())
    };
    assert_eq!(to_1_37("3.6.8"), ["3.6.13", "v1.37.2"]);
    assert_eq!(to_1_37("3.6.11"), ["v1.37.2"]);
}

#[test]
fn upgrade_is_refused_by_default_if_etcd_is_external() {
    let mut report = with_etcd(minor(33, 7), "3.5.24");
    report.use_external_etcd();
    assert_eq!(rules(&refusals(&report, minor(35, 2))), ["external-etcd"]);
}

/// An old agent does not report whether etcd's version is pinned.
#[test]
fn etcd_upgrade_is_refused_if_the_agent_does_not_report_whether_etcd_is_pinned() {
    let mut report = with_etcd(minor(33, 7), "3.5.24");
    report.report_mut().findings.etcd_pin = Err(crate::cluster::NOT_REPORTED.to_owned());
    let against = refusals(&report, minor(34, 2));
    assert_eq!(rules(&against), ["etcd-version"]);
    let advice = "If the control planes' agents are older than the coordinator, upgrade these agents";
    assert!(against[0].message.contains(advice), "{against:?}");
    assert!(make_path(&report, minor(33, 7), &Policy::default(), &OPEN).unwrap_err()[0].is_nothing_to_do());
}

/// If the operator has pinned etcd's version, the path keeps this version. But if the new kubeadm
/// cannot start the pinned version, the upgrade is refused.
#[test]
fn upgrade_keeps_a_pinned_etcd_version_if_kubeadm_supports_that_version() {
    let mut report = with_etcd(minor(33, 7), "3.5.20");
    pin(&mut report, "3.5.20-0", None);
    assert_eq!(brought(&path(&report, minor(35, 2))), ["v1.34.7", "v1.35.2"]);
    let against = refusals(&report, minor(36, 2));
    assert_eq!((rules(&against), against[0].acceptable), (vec!["etcd-version"], false), "{against:?}");
    for part in
        ["at stop 3 of 3 (v1.36.2): ", "3.5.20", "etcd.local.imageTag", "edit configmap kubeadm-config"]
    {
        assert!(against[0].message.contains(part), "{part}: {against:?}");
    }

    // If etcd's image tag is not pinned, the next Kubernetes upgrade also upgrades etcd.
    let mut unpinned = with_etcd(minor(35, 7), "3.5.20");
    assert_eq!(brought(&path(&unpinned, minor(36, 2))), ["3.5.32", "v1.36.2"]);
    pin(&mut unpinned, "3.6.8-0", None);
    assert_eq!(brought(&path(&unpinned, minor(36, 2))), ["3.5.32", "v1.36.2"]);
}

#[test]
fn plan_completes_an_unfinished_etcd_upgrade_before_it_upgrades_kubernetes() {
    let mut report = with_etcd(minor(33, 7), "3.5.24");
    let release = EtcdRelease::new(3, 5, 31);
    pin(&mut report, "", Some(release));
    assert_eq!(brought(&path(&report, minor(33, 7))), ["3.5.31"]);
    assert_eq!(brought(&path(&report, minor(34, 2))), ["3.5.31", "v1.34.2"]);
    pin(&mut report, "", None);
    assert!(refusals(&report, minor(33, 7))[0].is_nothing_to_do());
}

proptest! {
    /// Just before a stop starts, the coordinator makes the stop's plan a second time. Both plans
    /// must be equal, even if an earlier stop installed a newer etcd release than expected.
    #[test]
    fn recomputed_plans_match_the_original_plans_after_an_etcd_upgrade(
        from in 30_u16..35, distance in 1_u16..5, skips in any::<bool>(), newer in any::<bool>(),
    ) {
        let mut now = with_etcd(minor(from, 2), if from < 34 { "3.5.12" } else { "3.6.4" });
        let policy = Policy { workers_skip_stops: skips, ..Policy::default() };
        let path = make_path(&now, minor((from + distance).min(36), 7), &policy, &OPEN).unwrap();
        let mut path = PathProgress::first(&path.plans().cloned().collect::<Vec<_>>());
        while let Some(stop) = path.onward.first().cloned() {
            let after = path.after_next();
            let plan = match after.filter(|_| stop.upgrades_etcd()) {
                Some(after) => make_etcd_stop(&now, after, &policy, &OPEN),
                None => make_stop(&now, stop.to_version, after, &policy, &OPEN),
            }
            .unwrap();
            prop_assert_eq!(stop.difference(&plan, &BTreeSet::new()), None);
            if let Some(release) = StopKind::of(&plan).etcd() {
                etcd_minors::upgrade(now.report_mut(), release);
            } else {
                let spared = spared(&now, after, &policy);
                raise(&mut now, stop.to_version, &spared);
                if newer && stop.to_version.minor < 34 {
                    etcd_minors::upgrade(now.report_mut(), EtcdRelease::new(3, 5, 33));
                }
            }
            path = path.following();
        }
    }
}
