//! Tests what the keeper remembers about `UpgradePlan`s that have started a rollout.

use super::path::Journey;
use super::*;

fn document() -> String {
    "0".repeat(64)
}

fn object(uid: &str) -> Followed {
    Followed::Object { name: "autumn".to_owned(), uid: uid.to_owned() }
}

fn file() -> Followed {
    Followed::File { name: "plan.yaml".to_owned() }
}

impl Coordinator {
    /// Starts the rollout for a document with this hash.
    fn apply_document(&self, followed: &Followed, hash: String) -> Result<()> {
        self.keeper.apply_document(&self.plan(), &Conduct::default(), None, followed, hash)
    }
}

// Invariant: PLAN-2, PLAN-3
/// The test aborts the first rollout, restarts the coordinator, and then applies the same document
/// again.
#[test]
fn unchanged_document_does_not_start_a_second_rollout() {
    for (followed, operator) in [(file(), "plans:plan.yaml"), (object("1"), "upgradeplan:autumn")] {
        let coordinator = Coordinator::new();
        let _agents = coordinator.connect_all();
        coordinator.apply_document(&followed, document()).unwrap();
        assert_eq!(coordinator.rollout().started_by, operator);
        coordinator.order(&Order::Abort);
        assert_eq!(coordinator.keeper.unfinished(), None);

        let coordinator = coordinator.restarted();
        let _agents = coordinator.connect_all();
        assert_eq!(coordinator.keeper.acted_on(&followed), Some(document()));
        let again = coordinator.apply_document(&followed, document());
        assert!(matches!(again, Err(KeeperError::NotNow(_))), "{again:?}");
        coordinator.apply_document(&followed, "1".repeat(64)).unwrap();
    }
}

// Invariant: PLAN-3
#[test]
fn deleted_and_recreated_upgrade_plan_counts_as_a_new_one() {
    let coordinator = Coordinator::new();
    let _agents = coordinator.connect_all();
    coordinator.apply_document(&object("1"), document()).unwrap();
    coordinator.order(&Order::Abort);
    let coordinator = coordinator.restarted();
    let _agents = coordinator.connect_all();
    let phase = |uid: &str| coordinator.keeper.rollout_of(uid).unwrap().phase();
    assert_eq!(phase("1"), v1::RolloutPhase::Aborted);
    // Only the object with the uid "1" counts as handled. Another `UpgradePlan` object with the
    // same name does not, and neither does a file with the same content.
    assert_eq!(coordinator.keeper.acted_on(&object("2")), None);
    assert_eq!(coordinator.keeper.acted_on(&file()), None);
    coordinator.apply_document(&object("2"), document()).unwrap();
    coordinator.order(&Order::Abort);
    coordinator.apply_document(&object("1"), "1".repeat(64)).unwrap();
    assert_eq!((phase("1"), phase("2")), (v1::RolloutPhase::Preparing, v1::RolloutPhase::Aborted));
}

// Invariant: PLAN-2
/// The test also checks that the coordinator does not record the refused document as applied.
#[test]
fn document_is_refused_during_an_active_rollout() {
    let coordinator = Coordinator::new();
    let _agents = coordinator.connect_all();
    let path = coordinator.plan();
    coordinator.apply_path(&path).unwrap();
    assert_eq!(coordinator.keeper.unfinished(), Some(path.first.id.clone()));
    let started = coordinator.keeper.apply_document(&path, &Conduct::default(), None, &file(), document());
    assert_fails(started, &["has not ended"]);
    assert_eq!(coordinator.keeper.acted_on(&file()), None);
}

#[test]
fn status_says_why_an_upgrade_plan_document_is_refused() {
    let coordinator = Coordinator::new();
    coordinator.keeper.report_plans(vec!["plan.yaml is refused: why".to_owned()]);
    assert_fails(coordinator.keeper.rollout(None), &["no rollout yet", "plan.yaml is refused: why"]);
    let _agents = coordinator.connect_all();
    coordinator.apply();
    assert_eq!(coordinator.rollout().plans, "plan.yaml is refused: why");
    coordinator.keeper.report_plans(Vec::new());
    assert_eq!(coordinator.rollout().plans, "");
    coordinator.keeper.fulfilled(&file(), document()).unwrap();
    assert_eq!(coordinator.restarted().keeper.acted_on(&file()), Some(document()));
}

#[test]
fn upgrade_plan_with_several_stops_reports_the_rollout_of_its_current_stop() {
    let mut journey = Journey::new();
    journey.coordinator.apply_document(&object("1"), document()).unwrap();
    let version = |rollout: v1::Rollout| rollout.plan.unwrap().to_version;
    assert_eq!(version(journey.coordinator.keeper.rollout_of("1").unwrap()), "v1.30.4");
    journey.goes_on();
    let rollout = journey.coordinator.keeper.rollout_of("1").unwrap();
    assert_eq!((rollout.phase(), version(rollout)), (v1::RolloutPhase::Raised, "v1.31.2".to_owned()));
    // If the cluster already has the version that an `UpgradePlan` object asks for, the object has
    // no rollout.
    journey.coordinator.keeper.fulfilled(&object("2"), document()).unwrap();
    assert_eq!(journey.coordinator.keeper.rollout_of("2"), None);
}

// Invariant: SIZE-2
#[test]
fn upgradeplan_does_not_start_a_second_rollout_after_the_first_was_pruned() {
    let coordinator = Coordinator::new();
    let _agents = coordinator.connect_all();
    coordinator.apply_document(&object("1"), document()).unwrap();
    coordinator.keeper.fulfilled(&object("2"), document()).unwrap();
    assert!(!coordinator.keeper.rollout_is_forgotten("1"));
    coordinator.keeper.lock().saved.rollouts.clear();
    assert_eq!(coordinator.keeper.acted_on(&object("1")), Some(document()));
    assert!(coordinator.keeper.rollout_is_forgotten("1"));
    assert!(!coordinator.keeper.rollout_is_forgotten("2"), "object 2 has started no rollout");
}
