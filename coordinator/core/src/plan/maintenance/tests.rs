use liftlock_proto::plan::{PlanKind, Role};
use liftlock_proto::v1::NodeLimit;

use super::*;
use crate::cluster::RuntimeOffer;
use crate::fixtures::{self, cluster_at, order, rules, version};
use crate::plan::catalogue::OPEN;
use crate::plan::path::{Path, make_path};
use crate::plan::sequence::end_memberships;
use crate::plan::{coordinator_node, limits};

/// w1 asks for a reboot, and only w2 has containerd 1.x.
fn cluster(minor: u16) -> ClusterReport {
    let mut report = cluster_at(minor);
    for (name, node) in &mut report.nodes {
        node.agent.as_mut().unwrap().findings.needs_reboot = Some(Ok(name.as_str() == "w1"));
        let runtime = if name.as_str() == "w2" { "1.5.9" } else { "2.1.4" };
        node.object.as_mut().unwrap().container_runtime = format!("containerd://{runtime}");
    }
    report
}

fn planned(report: &ClusterReport, selection: Maintenance, policy: &Policy) -> Result<Plan, Vec<Refusal>> {
    make_path(
        report,
        version(33),
        &Policy { kind: PlanKind::Maintenance(selection), ..policy.clone() },
        &OPEN,
    )
    .map(|path| path.first)
}

fn rebooting(reboot: RebootPolicy) -> Policy {
    Policy { reboot, ..Policy::default() }
}

fn with_runtime(text: &str) -> Policy {
    Policy { runtime: text.parse().unwrap(), ..Policy::default() }
}

#[test]
fn only_nodes_that_need_it_are_drained() {
    let renewal = Maintenance { renew_certificates: true, ..Maintenance::default() };
    for (policy, drained) in [(rebooting(RebootPolicy::IfNeeded), "w1"), (with_runtime("2"), "w2")] {
        let plan = planned(&cluster(33), renewal.clone(), &policy).unwrap();
        assert_eq!(order(&plan), ["cp1", "cp2", "cp3", drained]);
        for node in &plan.nodes {
            let has = |name| node.steps.iter().any(|step| step.name() == name);
            assert_eq!(
                (has("drain"), has("renew-certificates")),
                (node.role == Role::Worker, node.role != Role::Worker)
            );
        }
    }
}

#[test]
fn wrong_selection_and_unfit_nodes_are_refused() {
    let (mut report, always) = (cluster(33), rebooting(RebootPolicy::Always));
    let named = |name: &str| Maintenance { nodes: vec![name.parse().unwrap()], ..Maintenance::default() };
    let labelled = |text: &str| Maintenance { selector: Some(text.to_owned()), ..Maintenance::default() };
    report.agent_mut("cp1").findings.needs_reboot = None;
    report.agent_mut("cp2").findings.needs_reboot = Some(Err("no plug-in".to_owned()));
    report.agent_mut("cp3").findings.installed_kubelet = Some(version(34));
    assert_eq!(order(&planned(&report, named("w2"), &always).unwrap()), ["w2"]);
    for (selection, policy, rule) in [
        (named("w9"), &always, "maintenance"),
        (labelled("pool=none"), &always, "maintenance"),
        (labelled("a in ("), &always, "maintenance"),
        (named("w2"), &rebooting(RebootPolicy::IfNeeded), "nothing-to-do"),
        (named("w2"), &Policy { redeploy: true, ..always.clone() }, "maintenance"),
        (named("cp1"), &always, "agent-too-old"),
        (named("cp2"), &rebooting(RebootPolicy::IfNeeded), "maintenance"),
        (named("cp3"), &always, "maintenance"),
    ] {
        assert_eq!(rules(&planned(&report, selection.clone(), policy).unwrap_err()), [rule], "{selection:?}");
    }
}

#[test]
fn runtime_in_the_plan_opens_its_gate_and_comes_before_the_kubelet() {
    let path = |runtime| make_path(&cluster(25), version(26), &with_runtime(runtime), &OPEN);
    for unsure in ["", "1", "latest"] {
        assert_eq!(rules(&path(unsure).unwrap_err()), ["container-runtime"]);
    }
    let steps: Vec<_> = path("1.6").unwrap().first.nodes[4].steps.iter().map(Step::name).collect();
    assert!(
        steps.windows(3).any(|three| three == ["drain", "upgrade-runtime", "install-kubelet"]),
        "{steps:?}"
    );
}

#[test]
fn plan_names_what_its_reboots_would_lose() {
    let mut report = cluster(33);
    for node in ["w1", "w2"] {
        report.agent_mut(node).findings.lost_at_boot = vec!["net.ipv4.ip_forward=1".to_owned()];
    }
    for (reboot, nodes) in [(RebootPolicy::Always, "w1, w2"), (RebootPolicy::IfNeeded, "w1")] {
        let first = planned(&report, Maintenance::default(), &rebooting(reboot)).unwrap();
        let notes = limits::notes(&Path { first, onward: Vec::new() }, &report);
        let expected = format!("A reboot of {nodes} can lose net.ipv4.ip_forward=1,");
        assert!(notes.iter().filter(|note| note.starts_with(&expected)).count() == 1, "{notes:?}");
    }
}

#[test]
fn plan_names_only_the_limits_that_apply_to_its_nodes() {
    let mut report = cluster(33);
    let notes = |report: &ClusterReport, node: &str| {
        let only = Maintenance { nodes: vec![node.parse().unwrap()], ..Maintenance::default() };
        let first = planned(report, only, &rebooting(RebootPolicy::Always)).unwrap();
        limits::notes(&Path { first, onward: Vec::new() }, report).join("\n")
    };
    report.agent_mut("cp1").findings.limits = vec![NodeLimit::NoDetour, NodeLimit::KubeVip];
    report.agent_mut("w2").findings.limits = vec![NodeLimit::NoProbe];
    assert_eq!(notes(&report, "w1"), "");
    assert!(notes(&report, "w2").starts_with("No pod can try the network of w2:"));
    for part in
        ["reboot of cp1, your load balancer", "fail on cp1, where the package nftables", "kube-vip's address"]
    {
        assert!(notes(&report, "cp1").contains(part), "{part}");
    }
    let steps = end_memberships(&[fixtures::name("w1")], Role::Worker, true);
    let first = fixtures::plan(vec![fixtures::planned("cp1", Role::ControlPlane, steps)]);
    assert_eq!(limits::notes(&Path { first, onward: Vec::new() }, &report), [""; 0]);
    report.use_readable_external_etcd();
    assert_eq!(
        notes(&report, "w1"),
        "The external etcd stays at 3.5.12. Liftlock does not upgrade or restore it."
    );
    report.report_mut().findings.external_etcd.as_mut().unwrap().members.truncate(1);
    assert!(notes(&report, "w1").ends_with("reboot can stop the API."));
}

#[test]
fn runtime_that_a_node_cannot_install_refuses_the_plan() {
    let refusal = |wanted: &str, package: Option<&str>, locked: &str| {
        let mut report = cluster(33);
        let findings = &mut report.agent_mut("w2").findings;
        let versions = vec!["1.7.24~ds1-6".to_owned(), "1:2.1.9+ds1-5".to_owned()];
        findings.runtime = Some(RuntimeOffer { package: package.map(str::to_owned), versions });
        findings.locked_packages = vec![locked.to_owned()];
        let policy = Policy { runtime: wanted.parse().unwrap(), ..Policy::default() };
        let refusals = planned(&report, Maintenance::default(), &policy).err().unwrap_or_default();
        refusals
            .iter()
            .map(|refusal| format!("{}: {}", refusal.rule, refusal.message))
            .collect::<Vec<_>>()
            .join("\n")
    };
    assert_eq!(refusal("2.1", Some("containerd"), "kubelet"), "");
    assert_eq!(refusal("latest", Some("containerd"), "kubelet"), "");
    for (found, expected) in [
        (
            refusal("9.9", Some("containerd"), ""),
            "runtime-not-offered: the repositories of w2 do not offer containerd 9.9",
        ),
        (refusal("2.1", None, ""), "runtime-not-offered: the container runtime of w2 comes from no package"),
        (refusal("2.1", Some("containerd"), "containerd"), "package-locked: a lock on w2 keeps containerd"),
    ] {
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn plan_says_what_a_reboot_means_for_the_coordinator() {
    let report = ClusterReport { coordinator_on: ["cp1".parse().unwrap()].into(), ..cluster(33) };
    let note = |reboot| {
        let first = planned(&report, Maintenance::default(), &rebooting(reboot)).unwrap();
        coordinator_node::note(&Path { first, onward: Vec::new() }, &report)
    };
    assert!(
        note(RebootPolicy::Always).unwrap().starts_with("cp1 runs the coordinator. While this node reboots")
    );
    assert_eq!(note(RebootPolicy::IfNeeded), None, "only w1 reboots");
}
