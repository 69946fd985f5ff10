//! Tests of changes to an active rollout.

use liftlock_document::{UpgradePlan, parse};

use super::*;

/// An `UpgradePlan` for the same upgrade as [`Coordinator::plan`], with additional fields.
fn document(more: &str) -> UpgradePlan {
    let text = "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nspec:\n  toVersion: v1.31.2\n";
    parse(&format!("{text}{more}")).unwrap()
}

/// A maintenance window on Saturdays. The default clock of the tests starts on a Tuesday, so this
/// window is closed.
const SATURDAYS: &str = "  windows: [{days: [sat], from: \"22:00\", to: \"04:00\", timeZone: UTC}]\n";

// Invariant: HOLD-6
#[test]
fn edited_maintenance_windows_apply_at_once_and_survive_a_restart() {
    let (coordinator, mut agents) = running();
    drop(agents[0].received());
    let plan = coordinator.rollout().plan;
    coordinator.keeper.edit(&document(SATURDAYS), "alice").unwrap();
    assert_eq!(coordinator.rollout().plan, plan, "the plan does not change");
    agents[0].ends(&coordinator, 1, "");
    assert_eq!(agents[1].grants(), [], "the new window blocks the next node");
    assert_has(&coordinator.reason(), &["waits for the maintenance window"]);
    let mut history = coordinator.keeper.history(None).into_iter();
    let (_, edited) = history.find(|(_, record)| record.kind == HistoryKind::Edited).unwrap();
    assert_eq!(edited.operator.as_deref(), Some("alice"));
    assert_eq!(edited.text, "changed spec.windows");
    let coordinator = coordinator.restarted();
    let mut agents = coordinator.connect_all();
    assert_eq!(agents[1].grants(), []);
    coordinator.keeper.edit(&document(""), "alice").unwrap();
    assert_eq!(agents[1].grants().len(), 1, "without windows the rollout continues at once");
}

// Invariant: HOLD-6
#[test]
fn running_rollout_refuses_edits_that_would_change_its_plan() {
    let (coordinator, agents) = running();
    let before = coordinator.rollout();
    let refused = |document: &UpgradePlan, parts: &[&str]| {
        assert_fails(coordinator.keeper.edit(document, "alice"), parts);
    };
    let mut newer = document(SATURDAYS);
    newer.spec.to_version = "v1.31.3".parse().unwrap();
    let rollback = document(&format!("{SATURDAYS}  policy: {{onFailure: roll-back-node}}\n"));
    for (document, field, value) in [
        (newer, "spec.toVersion", "v1.31.3"),
        (rollback, "spec.policy.onFailure", "roll-back-node"),
        (document("  policy: {drainTimeoutSeconds: 5}\n"), "spec.policy.drainTimeoutSeconds", "5"),
        (document("  policy: {accepted: [swap]}\n"), "spec.policy.accepted", "swap"),
    ] {
        let allowed = "Only `spec.windows`, `spec.alerts`, `spec.healthChecks` and the coordinator's hooks";
        refused(&document, &[field, value, allowed, "liftlock abort"]);
    }
    refused(&document("  alerts: {ignore: [A]}\n"), &["no Prometheus is configured"]);
    let short = SATURDAYS.replace("04:00", "22:10");
    refused(
        &document(&short),
        &["no maintenance window is long enough", "The longest window in the field `spec.windows`"],
    );
    assert_eq!(coordinator.rollout(), before);
    coordinator.order(&Order::Abort);
    agents[0].ends(&coordinator, 1, "");
    refused(&document(SATURDAYS), &["has ended"]);
}

#[test]
fn following_document_edits_the_rollout_of_a_later_patch() {
    let (coordinator, _agents) = running();
    let mut earlier = document(SATURDAYS);
    earlier.spec.to_version.patch = 0;
    assert_fails(coordinator.keeper.edit(&earlier, "alice"), &["spec.toVersion"]);
    earlier.spec.follow = document("  follow: {patchesAfterDays: 3}\n").spec.follow;
    coordinator.keeper.edit(&earlier, "alice").unwrap();
    assert_eq!(coordinator.count("edited"), 1);
}
