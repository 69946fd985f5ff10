//! Tests maintenance windows and alerts. Both can make a rollout wait before it upgrades the next
//! node.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_standin::prometheus::Prometheus;

use crate::{
    Printed, TO, apply_document, document, events, fails_with, node, raised, restart_coordinator, run,
    run_with, small_fleet, until, until_reason,
};

const EVERY_DAY: &str = "days: [mon, tue, wed, thu, fri, sat, sun]";

/// The time of day, in UTC.
fn time(moment: Timestamp) -> String {
    moment.to_zoned_datetime(TimeZone::UTC).strftime("%H:%M").to_string()
}

/// Returns the field `windows` of an `UpgradePlan` document, with one maintenance window of seven
/// hours. The window opens `opens_in_hours` hours from now. A negative number means that the window
/// is already open.
pub(crate) fn window(opens_in_hours: i64) -> String {
    let opens = Timestamp::now() + SignedDuration::from_hours(opens_in_hours);
    let closes = opens + SignedDuration::from_hours(7);
    format!(
        "  windows: [{{{EVERY_DAY}, from: \"{}\", to: \"{}\", timeZone: UTC}}]\n",
        time(opens),
        time(closes)
    )
}

// Invariant: HOLD-4
#[tokio::test]
async fn rollout_still_waits_for_its_maintenance_window_after_a_coordinator_restart() {
    let mut fleet = small_fleet().await;
    // The window's opening time is 80 seconds from now, rounded down to a whole minute. This leaves
    // enough time to prepare the nodes before the window opens.
    let opens = Timestamp::now() + SignedDuration::from_secs(80);
    let closes = time(opens + SignedDuration::from_hours(6));
    let window = format!("{EVERY_DAY}, from: \"{}\", to: \"{closes}\", timeZone: UTC", time(opens));
    let document = document(&format!("  windows:\n  - {{{window}}}\n"));
    run_with(&fleet, &["plan", "-f", "-"], &document).await.must_contain(&[
        "Maintenance window for node upgrades: mon, tue",
        "Maintenance windows: the upgrade can start on",
        "fits into one maintenance window",
    ]);
    apply_document(&fleet, &document).await;
    let reason = "the rollout waits for the maintenance window that opens";
    let held = until_reason(&fleet, reason).await;
    assert_eq!(held.phase(), RolloutPhase::Running, "{}", held.reason);
    assert!(held.nodes.iter().all(|node| node.phase() == NodePhase::Prepared), "{held:?}");
    assert!(held.held_until_ms > 0);
    restart_coordinator(&mut fleet).await;
    until_reason(&fleet, reason).await;
    run(&fleet, &["status"]).await.must_contain(&[&format!("On hold: {reason}"), ", in "]);
    raised(&fleet, TO).await;
    let granted: Vec<u64> = events(&fleet, "lease-granted").await.iter().map(|event| event.at_ms).collect();
    assert_eq!(granted.len(), 3);
    assert!(granted.iter().all(|at_ms| *at_ms >= held.held_until_ms), "{granted:?}, {}", held.held_until_ms);
}

/// One window in this test is too short. The other window has an unknown time zone.
#[tokio::test]
async fn invalid_maintenance_window_is_refused() {
    let fleet = small_fleet().await;
    let window = |to: &str, zone: &str| {
        document(&format!(
            "  windows:\n  - {{{EVERY_DAY}, from: \"22:00\", to: \"{to}\", timeZone: {zone}}}\n"
        ))
    };
    for verb in [&["plan", "-f", "-"][..], &["apply", "--yes", "-f", "-"]] {
        fails_with(&fleet, 3, verb, &window("22:30", "Europe/Berlin")).await.must_contain(&[
            "window-too-short",
            "first-control-plane",
            "node (about 31 min)",
            "lasts 30 min",
        ]);
        fails_with(&fleet, 2, verb, &window("04:00", "Europe/Berln")).await.must_contain(&[
            "line 9, column",
            "spec.windows[0].timeZone",
            "\"Europe/Berln\" is not a time zone",
        ]);
    }
    assert!(events(&fleet, "plan-applied").await.is_empty());
}

// Invariant: HOLD-5
/// An unavailable Prometheus makes the next node wait, just as a firing alert does.
#[tokio::test]
async fn next_node_waits_while_an_alert_fires() {
    let mut fleet = small_fleet().await;
    let document = document("  alerts: {ignore: [Known]}\n");
    fails_with(&fleet, 3, &["plan", "-f", "-"], &document).await.must_contain(&["alerts-not-configured"]);
    let prometheus = Prometheus::start().unwrap();
    prometheus.fire(&["Known", "NodeDiskFull"]);
    fleet.reconfigure_coordinator(&format!("[alerts]\nurl = \"{}\"\n", prometheus.url)).await.unwrap();
    apply_document(&fleet, &document).await;
    let fires = "while an alert fires: NodeDiskFull (severity warning)";
    let held = until_reason(&fleet, fires).await;
    assert_eq!(node(&held, "cp1").phase(), NodePhase::Prepared);
    prometheus.fire(&["Known"]);
    until(&fleet, "cp1 to start", |rollout| node(rollout, "cp1").step_number > 1).await;
    let url = prometheus.url.clone();
    drop(prometheus);
    let away = format!("the request to {url} failed");
    let held = until_reason(&fleet, &away).await;
    assert_eq!(node(&held, "cp1").phase(), NodePhase::Raised, "a node that has started is finished");
    assert_eq!(node(&held, "w1").phase(), NodePhase::Prepared);
    let prometheus = Prometheus::start().unwrap();
    fleet.reconfigure_coordinator(&format!("[alerts]\nurl = \"{}\"\n", prometheus.url)).await.unwrap();
    raised(&fleet, TO).await;
}

// Invariant: HOLD-6
#[tokio::test]
async fn operator_can_start_a_waiting_rollout_by_changing_the_maintenance_window() {
    let fleet = small_fleet().await;
    // The maintenance window in `shut` is closed during the whole test. The one in `open` is open
    // during the whole test.
    let (shut, open) = (document(&window(2)), document(&window(-1)));
    apply_document(&fleet, &shut).await;
    until_reason(&fleet, "waits for the maintenance window").await;
    run_with(&fleet, &["diff", "-f", "-"], &shut).await;
    let other = fleet.cli_with_input(&["diff", "-f", "-"], &open).await.unwrap();
    assert_eq!(other.code, 1, "{other:?}");
    other.stdout.must_contain(&["spec.windows"]);
    let sealed = open.replace("drainTimeoutSeconds: 60", "drainTimeoutSeconds: 61");
    fails_with(&fleet, 3, &["edit", "-f", "-"], &sealed).await.must_contain(&[
        "spec.policy.drainTimeoutSeconds (the rollout has 60, the UpgradePlan has 61)",
        "Only `spec.windows`",
    ]);
    run_with(&fleet, &["edit", "-f", "-"], &open).await;
    raised(&fleet, TO).await;
    assert_eq!(events(&fleet, "edited").await.len(), 1);
}
