use RehearsalVerdict::{NotRehearsed, Passed, Refused};
use liftlock_proto::plan::Policy;

use super::*;
use crate::approval::{Approved, Proposal, Terms};
use crate::cluster::ClusterReport;
use crate::fixtures::{accepting, cluster_at, name, rules, version};
use crate::plan::gates::{Causes, Verdict};
use crate::plan::planning::make_plan;
use crate::plan::situation::Situation;

/// A cluster whose next minor is not in the table, and whose agents can rehearse.
fn before_an_unknown_minor() -> ClusterReport {
    let mut report = cluster_at(38);
    report.run_etcd("3.7.1");
    for node in ["cp1", "cp2", "cp3", "w1", "w2"] {
        report.agent_mut(node).findings.rehearses = true;
    }
    report
}

fn refusing(plan: &Plan, node: &str, checks: &[RehearsalCheck]) -> Vec<Refusal> {
    let planned = plan.nodes.iter().find(|planned| planned.name == name(node)).unwrap();
    refusals(plan, planned, &UpgradeRehearsal { checks: checks.to_vec(), duration_ms: 0 })
}

// Invariant: REHEARSE-3
#[test]
fn unknown_minor_is_left_to_the_rehearsal_only_if_every_node_rehearses() {
    let mut report = before_an_unknown_minor();
    let closed = |report: &ClusterReport, accepted| {
        rules(&make_plan(report, version(39), &accepting(accepted)).err().unwrap_or_default())
    };
    assert_eq!(closed(&report, &[]), [""; 0]);
    let situation = Situation::new(&report, version(39));
    let verdict = UNKNOWN_MINOR.verdict(&situation, &Policy::default(), &mut Causes::new());
    assert_eq!(
        verdict,
        (Verdict::Accepted, vec![unknown_minor_note(version(39))]),
        "the gate has not passed yet"
    );
    assert_eq!(closed(&report, &["rehearsal"]), ["unknown-minor"]);
    report.agent_mut("w2").findings.rehearses = false;
    assert_eq!(closed(&report, &[]), ["unknown-minor"]);
}

// Invariant: REHEARSE-3
#[test]
fn unknown_minor_needs_a_rehearsed_kubelet_and_api_server() {
    let plan = |accepted| make_plan(&before_an_unknown_minor(), version(39), &accepting(accepted)).unwrap();
    let checks = |api_server| {
        let verdicts = [(KUBELET, Passed), (API_SERVER, api_server), ("stored-objects", NotRehearsed)];
        verdicts.map(|(subject, verdict)| RehearsalCheck::new(subject, verdict, "why"))
    };
    assert_eq!(refusing(&plan(&[]), "cp2", &checks(Passed)), []);
    assert_eq!(rules(&refusing(&plan(&[]), "cp2", &checks(NotRehearsed))), ["unknown-minor"]);
    assert_eq!(refusing(&plan(&[]), "w1", &checks(NotRehearsed)), []);
    let older = UpgradeRehearsal::of_older_agent().checks;
    assert_eq!(rules(&refusing(&plan(&[]), "w1", &older)), ["unknown-minor"]);
    assert_eq!(refusing(&plan(&["unknown-minor"]), "w1", &older), []);
}

// Invariant: REHEARSE-2, REHEARSE-4
#[test]
fn refusal_and_lost_edit_block_but_a_gap_does_not() {
    let plan = |accepted| make_plan(&cluster_at(30), version(31), &accepting(accepted)).unwrap();
    assert_eq!(refusing(&plan(&[]), "cp1", &UpgradeRehearsal::none("no memory").checks), []);
    let (setting, file) = ("--old".to_owned(), "/etc/default/kubelet".to_owned());
    let refused = RehearsalCheck { setting, file, ..RehearsalCheck::new(KUBELET, Refused, "unknown flag") };
    let found = refusing(&plan(&[]), "w1", &[refused]);
    assert!(found[0].message.contains("w1. Cause: unknown flag. Hint: Change --old in /etc/default/kubelet"));
    let change = |lost| SettingChange { setting: "a".into(), before: "1".into(), after: String::new(), lost };
    let etcd =
        |lost| [RehearsalCheck { changes: vec![change(lost)], ..RehearsalCheck::new("etcd", Passed, "") }];
    assert_eq!(refusing(&plan(&[]), "cp1", &etcd(false)), []);
    assert_eq!(rules(&refusing(&plan(&[]), "cp1", &etcd(true))), ["drift"]);
    assert_eq!(refusing(&plan(&["drift"]), "cp1", &etcd(true)), []);
    let skipping = plan(&["rehearsal"]);
    assert!(!skipping.nodes.iter().any(|planned| is_due(&skipping, planned)));
}

// Invariant: REHEARSE-5
#[test]
fn signature_for_a_rehearsal_covers_no_step_of_a_lease() {
    let plan = make_plan(&cluster_at(30), version(31), &Policy::default()).unwrap();
    let whole = Proposal { plans: vec![plan.clone(), plan.clone()], terms: Terms::default() };
    let approved = Approved::new(0, whole.clone().only_to_rehearse());
    assert_ne!(approved.root(), whole.root());
    for planned in &plan.nodes {
        let (share, _) =
            liftlock_trust::approval::open(&approved.approval(0, &planned.name).unwrap()).unwrap();
        assert_eq!(
            (share.prepare, share.steps, share.rollback_steps),
            (planned.prepare.clone(), Vec::new(), None)
        );
        assert_eq!(approved.approval(1, &planned.name), None);
    }
}
