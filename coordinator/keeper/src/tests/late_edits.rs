//! Tests in which an operator changes settings on a node while other nodes are upgraded.

use super::*;

const FILE: &str = "/var/lib/kubelet/config.yaml";

/// Makes these agents report that an upgrade would lose the settings in `lost`. If `lost` is empty,
/// the agents report that [`FILE`] is unchanged.
fn report_file(coordinator: &Coordinator, agents: &[Agent], lost: &[&str]) {
    for agent in agents {
        let lost: Vec<String> = lost.iter().map(|setting| (*setting).to_owned()).collect();
        let file = v1::RewrittenFile { path: FILE.to_owned(), sha256: lost.concat(), lost };
        agent.reports(coordinator, |facts| facts.rewritten = vec![file]);
    }
}

/// Starts a rollout and prepares all its nodes. No node has a lease yet. The agents have reported
/// that [`FILE`] is unchanged.
fn reporting() -> (Coordinator, Vec<Agent>) {
    let coordinator = Coordinator::with_clock(&Watch::at("2026-11-28T12:00:00Z"));
    let coordinator = coordinator.with(Keeper::with_gate_recheck);
    let agents = coordinator.connect_all();
    report_file(&coordinator, &agents, &[]);
    coordinator.apply();
    prepare_all(&coordinator, &agents);
    (coordinator, agents)
}

// Invariant: HOLD-7
/// A node waits if its upgrade would overwrite a changed setting. The operator runs `liftlock
/// retry` to accept the loss of that setting.
#[test]
fn operator_can_allow_an_upgrade_to_overwrite_a_changed_setting() {
    let (coordinator, mut agents) = reporting();
    report_file(&coordinator, &agents, &[]);
    assert_eq!(agents[0].grants().len(), 1);
    agents[0].ends(&coordinator, 1, "");
    report_file(&coordinator, &agents, &["maxPods=250"]);
    assert_eq!(agents[1].grants(), []);
    let setting = format!("maxPods=250 in {FILE}");
    assert_has(&coordinator.reason(), &["cp2 must wait for its upgrade", &setting, "`liftlock retry cp2`"]);

    coordinator.order(&Order::Retry("cp2".parse().unwrap()));
    assert_eq!(coordinator.count("retried"), 1);
    report_file(&coordinator, &agents, &["maxPods=250"]);
    let grants = agents[1].grants();
    assert_eq!(grants[0].known[0].lost, ["maxPods=250"], "the agent knows what was accepted");
    assert_eq!(coordinator.reason(), "");
}

// Invariant: HOLD-7
/// The node keeps waiting even after a restart of the coordinator.
#[test]
fn node_waits_if_its_upgrade_would_overwrite_a_recent_manual_edit() {
    let (coordinator, mut agents) = reporting();
    report_file(&coordinator, &agents, &["maxPods=250"]);
    assert_eq!(agents[0].grants(), []);
    let coordinator = coordinator.restarted().with(Keeper::with_gate_recheck);
    let mut agents = coordinator.connect_all();
    report_file(&coordinator, &agents, &["maxPods=250"]);
    assert_eq!(agents[0].grants(), []);
    assert_has(&coordinator.reason(), &["cp1 must wait for its upgrade"]);
    report_file(&coordinator, &agents, &[]);
    assert_eq!(agents[0].grants().len(), 1);
}

// Invariant: HOLD-7
/// A worker gets its lease only after it has reported the current state of the files that kubeadm
/// overwrites.
#[test]
fn coordinator_checks_a_worker_for_new_manual_edits_before_granting_its_lease() {
    let (coordinator, mut agents) = reporting();
    for token in 1..=3 {
        report_file(&coordinator, &agents, &[]);
        agents[token - 1].ends(&coordinator, token as u64, "");
    }
    agents[3].received();
    report_file(&coordinator, &agents[..3], &[]);
    let received = agents[3].received();
    assert!(!received.iter().any(|message| matches!(message, ToAgent::Grant(_))), "{received:?}");
    report_file(&coordinator, &agents[3..], &["maxPods=250"]);
    assert_eq!(agents[3].grants(), []);
    assert_has(&coordinator.reason(), &["w1 must wait for its upgrade"]);
    report_file(&coordinator, &agents, &[]);
    assert_eq!(agents[3].grants().len(), 1);
}

// Invariant: HOLD-7
/// A lease includes the worker's latest report about the files that kubeadm will overwrite. If no
/// new report arrives, the coordinator uses the previous report.
#[test]
fn coordinator_waits_at_most_a_minute_for_new_facts_from_a_worker() {
    let (coordinator, mut agents) = reporting();
    for token in 1..=3 {
        report_file(&coordinator, &agents, &[]);
        agents[token - 1].ends(&coordinator, token as u64, "");
    }
    report_file(&coordinator, &agents[..3], &[]);
    assert_eq!(agents[3].grants(), []);
    coordinator.clock.pass(60_000);
    coordinator.keeper.recheck_rollout();
    let grants = agents[3].grants();
    assert_eq!(grants[0].known[0].path, FILE);
}

// Invariant: HOLD-7
#[test]
fn coordinator_warns_in_advance_if_an_upgrade_would_lose_a_custom_setting() {
    let (coordinator, mut agents) = reporting();
    let warnings = || coordinator.keeper.rollout(None).unwrap().warnings;
    report_file(&coordinator, &agents[..2], &[]);
    report_file(&coordinator, &agents[2..3], &["maxPods=250"]);
    assert_eq!(agents[0].grants().len(), 1, "the edit on cp3 does not hold cp1");
    let setting = format!("maxPods=250 in {FILE}");
    assert_has(&warnings()[0], &["cp3 cannot be upgraded yet", &setting, "`liftlock retry cp3`"]);
    report_file(&coordinator, &agents[2..3], &["maxPods=250"]);
    assert_eq!((warnings().len(), coordinator.count("warning")), (1, 1), "it is reported once");

    let retry = coordinator.keeper.preview(&Order::Retry("cp3".parse().unwrap())).unwrap();
    assert_has(&retry.warnings[0], &["cp3 will be upgraded, and these settings will be lost", &setting]);
    report_file(&coordinator, &agents[2..3], &[]);
    assert_eq!(warnings(), [""; 0]);
}

#[test]
fn second_rollout_warns_again_about_the_same_edited_setting() {
    let (coordinator, agents) = reporting();
    report_file(&coordinator, &agents[2..3], &["maxPods=250"]);
    coordinator.order(&Order::Abort);
    report_file(&coordinator, &agents[2..3], &[]);
    let other = Policy { drain_timeout_seconds: 77, ..Policy::default() };
    coordinator.apply_path(&coordinator.keeper.plan(TARGET, &other).unwrap()).unwrap();
    report_file(&coordinator, &agents[2..3], &["maxPods=250"]);
    assert_eq!(coordinator.count("warning"), 2);
}

#[test]
fn node_with_an_unreadable_file_waits_until_the_file_is_repaired() {
    let (coordinator, mut agents) = reporting();
    let kind = v1::ObstacleKind::UnreadableFile.into();
    let broken = v1::Obstacle { kind, message: format!("{FILE}: line 2, column 1: it is not YAML") };
    for agent in &agents {
        agent.reports(&coordinator, |facts| facts.obstacles = vec![broken.clone()]);
    }
    assert_eq!(agents[0].grants(), []);
    assert_has(
        &coordinator.reason(),
        &["cp1 must wait for its upgrade", "config.yaml: line 2", "Repair these files on cp1"],
    );
    report_file(&coordinator, &agents, &[]);
    assert_eq!(agents[0].grants().len(), 1);
}

#[test]
fn coordinator_rechecks_a_worker_until_its_unreadable_config_file_is_repaired() {
    let coordinator = Coordinator::with_clock(&Watch::at("2026-11-28T12:00:00Z"));
    let coordinator = coordinator.with(Keeper::with_gate_recheck);
    let mut agents = coordinator.connect_all();
    coordinator.apply();
    prepare_all(&coordinator, &agents);
    let report = |agents: &[Agent]| {
        for agent in agents {
            agent.reports(&coordinator, |_| {});
        }
    };
    for token in 1..=3 {
        report(&agents);
        agents[token - 1].ends(&coordinator, token as u64, "");
    }
    let kind = v1::ObstacleKind::UnreadableFile.into();
    let broken = v1::Obstacle { kind, message: format!("{FILE}: line 2, column 1: it is not YAML") };
    agents[3].reports(&coordinator, |facts| facts.obstacles = vec![broken]);
    agents[3].received();
    report(&agents[..3]);
    assert_has(&coordinator.reason(), &["w1 must wait for its upgrade", "Repair these files on w1"]);
    let received = agents[3].received();
    assert!(received.iter().any(|message| matches!(message, ToAgent::FactsRequest(_))), "{received:?}");
    report(&agents);
    assert_eq!(agents[3].grants().len(), 1);
}

// Invariant: HOLD-7
/// The message that grants a lease describes the files that kubeadm overwrites. A
/// restarted coordinator must send the same description.
#[test]
fn lease_is_resent_unchanged_after_a_coordinator_restart() {
    let (coordinator, mut agents) = reporting();
    report_file(&coordinator, &agents, &[]);
    let grants = agents[0].grants();
    assert_eq!(grants[0].known[0].path, FILE);
    let restarted = coordinator.restarted().with(Keeper::with_gate_recheck);
    assert_eq!(restarted.reconnect("cp1", held(1)).grants(), grants);
}
