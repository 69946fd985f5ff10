//! Tests of what the keeper remembers about `UpgradePlan`s that have started a rollout.

use super::path::InstantCluster;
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
    /// Applies a document and starts its rollout. `hash` is the document's hash.
    fn apply_document(&self, followed: &Followed, hash: String) -> Result<()> {
        self.keeper.apply_document(&self.plan(), &Conduct::default(), None, followed, hash)
    }
}

// Invariant: PLAN-2, PLAN-3
/// The test aborts the first rollout, restarts the coordinator, and then applies the same document
/// again.
#[test]
fn applying_a_document_twice_starts_only_one_rollout() {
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
fn recreated_upgradeplan_counts_as_a_new_object() {
    let coordinator = Coordinator::new();
    let _agents = coordinator.connect_all();
    coordinator.apply_document(&object("1"), document()).unwrap();
    coordinator.order(&Order::Abort);
    let coordinator = coordinator.restarted();
    let _agents = coordinator.connect_all();
    let phase = |uid: &str| coordinator.keeper.rollout_of(uid).unwrap().phase();
    assert_eq!(phase("1"), v1::RolloutPhase::Aborted);
    // The coordinator has handled only the `UpgradePlan` object with the uid "1". An object with
    // the same name but another uid counts as new. So does a file with the same content.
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
fn plan_document_is_not_applied_while_a_rollout_is_active() {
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
fn upgradeplan_object_moves_on_to_the_rollout_of_the_next_minor_version() {
    let mut upgrade = InstantCluster::new();
    upgrade.coordinator.apply_document(&object("1"), document()).unwrap();
    let version = |rollout: v1::Rollout| rollout.plan.unwrap().to_version;
    assert_eq!(version(upgrade.coordinator.keeper.rollout_of("1").unwrap()), "v1.30.4");
    upgrade.goes_on();
    let rollout = upgrade.coordinator.keeper.rollout_of("1").unwrap();
    assert_eq!((rollout.phase(), version(rollout)), (v1::RolloutPhase::Raised, "v1.31.2".to_owned()));
    // An `UpgradePlan` object starts no rollout if the cluster already has the requested version.
    upgrade.coordinator.keeper.fulfilled(&object("2"), document()).unwrap();
    assert_eq!(upgrade.coordinator.keeper.rollout_of("2"), None);
}

// Invariant: SIZE-2
#[test]
fn upgradeplan_is_not_applied_again_after_its_rollout_is_deleted_from_the_store() {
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
