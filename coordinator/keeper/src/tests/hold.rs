//! Tests of maintenance windows and alerts, which can delay the upgrade of the next node.

use liftlock_core::rollout::alerts::{Alert, AlertFilter};
use liftlock_core::rollout::window::{Day, Window};

use super::*;

/// A maintenance window on Saturdays from 22:00 to 04:00 Berlin time (21:00 to 03:00 UTC in
/// winter).
fn saturday_nights() -> Conduct {
    let time = |text: &str| text.to_owned().try_into().unwrap();
    let time_zone = "Europe/Berlin".to_owned().try_into().unwrap();
    let window = Window { days: vec![Day::Sat], from: time("22:00"), to: time("04:00"), time_zone };
    Conduct { windows: vec![window], ..Conduct::default() }
}

impl Coordinator {
    pub(super) fn held_until(&self) -> String {
        let ms = i64::try_from(self.rollout().held_until_ms).unwrap();
        jiff::Timestamp::from_millisecond(ms).unwrap().to_string()
    }
}

/// Starts a rollout with a maintenance window on Saturday nights. The clock starts at `time`. All
/// nodes are prepared.
pub(super) fn in_windows(time: &str) -> (Coordinator, Vec<Agent>) {
    prepared_with(Coordinator::with_clock(&Watch::at(time)), &Policy::default(), &saturday_nights())
}

// Invariant: HOLD-4
#[test]
fn node_upgrades_start_only_while_a_maintenance_window_is_open() {
    let (coordinator, mut agents) = in_windows("2026-11-28T12:00:00Z");
    coordinator.keeper.recheck_rollout();
    assert_eq!(agents[0].grants(), []);
    let rollout = coordinator.rollout();
    assert_eq!(rollout.phase(), v1::RolloutPhase::Running, "nodes can prepare at any time");
    assert_eq!(
        rollout.reason,
        "the rollout waits for the maintenance window that opens Sat 2026-11-28 22:00 Europe/Berlin"
    );
    assert_eq!(coordinator.held_until(), "2026-11-28T21:00:00Z");

    let coordinator = coordinator.restarted();
    let mut agents = coordinator.connect_all();
    assert!(coordinator.reason().contains("opens Sat"), "the window is still known after a restart");
    coordinator.look_at("2026-11-28T20:59:59Z");
    assert_eq!(agents[0].grants(), []);
    coordinator.look_at("2026-11-28T21:00:00Z");
    assert_eq!(agents[0].grants().len(), 1);
    assert_eq!((coordinator.reason().as_str(), coordinator.rollout().held_until_ms), ("", 0));
}

// Invariant: HOLD-4
#[test]
fn lease_stays_active_after_the_maintenance_window_closes() {
    let (coordinator, mut agents) = in_windows("2026-11-28T21:00:00Z");
    assert_eq!(agents[0].grants().len(), 1);
    coordinator.look_at("2026-11-29T03:30:00Z");
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Leased);
    agents[0].ends(&coordinator, 1, "");
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Raised);
    assert_eq!(agents[1].grants(), []);
    assert_has(&coordinator.reason(), &["opens Sat 2026-12-05 22:00"]);
}

// Invariant: HOLD-4
#[test]
fn next_node_waits_if_its_upgrade_would_outlast_the_maintenance_window() {
    let (coordinator, mut agents) = in_windows("2026-11-28T21:00:00Z");
    assert_eq!(agents[0].grants().len(), 1);
    // Advance the clock until less than 40 min of the window remain. The coordinator has not timed
    // any upgrade yet, so it assumes that a control plane takes 40 min.
    coordinator.look_at("2026-11-29T02:20:01Z");
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Leased);
    agents[0].ends(&coordinator, 1, "");
    assert_eq!(coordinator.node("cp1").phase(), v1::NodePhase::Raised);
    assert_eq!(agents[1].grants(), []);
    let parts = ["needs about 40 min", "closes on Sun 2026-11-29 04:00", "opens Sat 2026-12-05 22:00"];
    assert_has(&coordinator.reason(), &parts);
}

// Invariant: HOLD-4
#[test]
fn maintenance_windows_do_not_block_retries_and_rollbacks() {
    let (coordinator, mut agents) = in_windows("2026-11-28T21:00:00Z");
    coordinator.clock.set("2026-11-29T12:00:00Z");
    agents[0].ends(&coordinator, 1, "kubeadm failed");
    drop(agents[0].received());
    coordinator.order(&Order::Retry("cp1".parse().unwrap()));
    assert_eq!(agents[0].grants().len(), 1, "the node has started before");
    agents[0].ends(&coordinator, 2, "kubeadm failed again");
    coordinator.order(&Order::Rollback(None));
    let grants = agents[0].grants();
    assert_eq!(grants.len(), 1);
    assert_eq!(grants[0].purpose(), v1::Purpose::RollBack);
}

#[test]
fn plan_is_refused_if_every_maintenance_window_is_too_short() {
    let coordinator = Coordinator::with_clock(&Watch::at("2026-11-28T12:00:00Z"));
    let _agents = coordinator.connect_all();
    let mut conduct = saturday_nights();
    conduct.windows[0].to = "22:39".to_owned().try_into().unwrap();
    let refused = coordinator.keeper.plan_with_conduct(TARGET, &Policy::default(), &conduct).unwrap_err();
    assert!(refused.iter().all(|refusal| refusal.rule == "window-too-short"), "{refused:?}");
    let applied = coordinator.keeper.apply_with_conduct(&coordinator.plan(), &conduct, None, "alice");
    assert_fails(
        applied,
        &["no maintenance window is long enough", "The longest window in the field `spec.windows`"],
    );
    assert!(coordinator.keeper.rollout(None).is_err(), "no rollout was started");
}

// Invariant: HOLD-4
#[test]
fn gates_are_checked_again_when_a_maintenance_window_opens() {
    let (coordinator, mut agents) = in_windows("2026-11-28T12:00:00Z");
    let coordinator = coordinator.with(Keeper::with_gate_recheck);
    coordinator.keeper.recheck_rollout();
    drop(agents[0].received());
    coordinator.look_at("2026-11-28T21:00:00Z");
    let asked = agents[0].received();
    assert!(
        matches!(asked[..], [ToAgent::FactsRequest(_)]),
        "control planes are asked again before a lease is granted: {asked:?}"
    );
    report_ready(&coordinator, &agents, None);
    assert_eq!(agents[0].grants().len(), 1);
}

pub(super) fn alert(name: &str) -> Alert {
    Alert { labels: [("alertname".to_owned(), name.to_owned())].into() }
}

/// Prepares a rollout on a coordinator that checks alerts. The first lease is granted only after
/// Prometheus has answered.
pub(super) fn alarmed(conduct: &Conduct, policy: &Policy) -> (Coordinator, Vec<Agent>) {
    let coordinator = Coordinator::with_clock(&Watch::at("2026-11-28T12:00:00Z"));
    prepared_with(coordinator.with(Keeper::asking_for_alerts), policy, conduct)
}

// Invariant: HOLD-5
/// The next node waits while an alert fires, and also while Prometheus does not answer.
#[test]
fn next_node_waits_while_an_alert_fires() {
    let (coordinator, mut agents) = alarmed(&Conduct::default(), &Policy::default());
    assert!(coordinator.keeper.wants_alerts());
    coordinator.keeper.set_alerts(Ok(vec![alert("NodeNotReady")]));
    assert_eq!(agents[0].grants(), []);
    assert_has(&coordinator.reason(), &["while an alert fires: NodeNotReady"]);
    coordinator.clock.pass(16_000);
    coordinator.keeper.recheck_rollout();
    assert!(coordinator.keeper.wants_alerts(), "an old answer is asked for again");
    coordinator.keeper.set_alerts(Err("it does not answer".to_owned()));
    assert_eq!(agents[0].grants(), []);
    assert_has(&coordinator.reason(), &["until the coordinator can check for alerts"]);
    coordinator.keeper.set_alerts(Ok(Vec::new()));
    assert_eq!(agents[0].grants().len(), 1);
    assert_eq!(coordinator.reason(), "");

    // The coordinator asks Prometheus for alerts again before each node, even if the last answer is
    // recent.
    agents[0].ends(&coordinator, 1, "");
    assert_eq!(agents[1].grants(), []);
    assert!(coordinator.keeper.wants_alerts());
    coordinator.keeper.set_alerts(Ok(Vec::new()));
    assert_eq!(agents[1].grants().len(), 1);
}

// Invariant: HOLD-5
/// An operator can ignore an alert by its name. An operator can also accept the gate
/// `alerts-firing`; then the coordinator checks no alerts at all.
#[test]
fn ignored_alert_does_not_block_the_rollout() {
    let ignore = vec!["NodeNotReady".to_owned()];
    let alerts = AlertFilter { ignore, ..AlertFilter::default() };
    let ignoring = Conduct { alerts, ..Conduct::default() };
    let (coordinator, mut agents) = alarmed(&ignoring, &Policy::default());
    coordinator.keeper.set_alerts(Ok(vec![alert("NodeNotReady")]));
    assert_eq!(agents[0].grants().len(), 1);

    let accepting = Policy { accepted: vec!["alerts-firing".to_owned()], ..Policy::default() };
    let (coordinator, mut agents) = alarmed(&Conduct::default(), &accepting);
    assert!(!coordinator.keeper.wants_alerts());
    assert_eq!(agents[0].grants().len(), 1);

    let coordinator = Coordinator::new();
    let _agents = coordinator.connect_all();
    let refused = coordinator.keeper.plan_with_conduct(TARGET, &Policy::default(), &ignoring).unwrap_err();
    assert_eq!(refused[0].rule, "alerts-not-configured");
    assert_has(&refused[0].message, &["/etc/liftlock/coordinator.toml"]);
}
