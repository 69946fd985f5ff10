//! Tests of rollouts that follow each other on one cluster.

use liftlock_proto::maintenance::{Maintenance, RebootPolicy};
use liftlock_proto::plan::PlanKind;

use super::*;

const EARLIER: KubernetesVersion = KubernetesVersion::new(1, 30, 4);
const DAY_MS: u64 = 24 * 3600 * 1000;

struct Life {
    coordinator: Coordinator,
    agents: Vec<Agent>,
}

impl Life {
    fn new() -> Self {
        Self::after_leases(Coordinator::new(), [0; 4])
    }

    /// The agents connect, and report the highest tokens that they have seen.
    fn after_leases(coordinator: Coordinator, tokens: [u64; 4]) -> Self {
        let connect = |(node, token)| coordinator.connect_with(node, token, None).unwrap();
        Self { agents: NODES.into_iter().zip(tokens).map(connect).collect(), coordinator }
    }

    /// Everything runs `version`, apart from these kubelets. The repositories have v1.31.3 too.
    fn runs(&self, version: &str, kubelets: &[(&str, &str)]) {
        for agent in &self.agents {
            agent.reports(&self.coordinator, |reported| {
                *reported = v1::NodeFacts { downgrades: true, ..facts(agent.node.as_str(), version) };
                reported.offered_versions.push("v1.31.3".to_owned());
                for node in reported.cluster.iter_mut().flat_map(|cluster| &mut cluster.nodes) {
                    let own = kubelets.iter().find(|(name, _)| *name == node.name);
                    own.map_or(version, |(_, own)| own).clone_into(&mut node.kubelet_version);
                }
            });
        }
    }

    /// Starts a rollout, and aborts it unless it ends after this many leases. Returns its plan's ID.
    fn roll_out(&mut self, target: KubernetesVersion, policy: &Policy, leases: usize) -> String {
        let coordinator = &self.coordinator;
        let path = coordinator.keeper.plan(target, policy).unwrap();
        coordinator.apply_path(&path).unwrap();
        let position =
            |node: &PlannedNode| NODES.iter().position(|name| *name == node.name.as_str()).unwrap();
        let order: Vec<usize> = path.first.nodes.iter().map(position).collect();
        for at in &order {
            self.agents[*at].prepared(coordinator);
        }
        for (number, at) in (1..=leases).zip(&order) {
            let token = self.agents[*at].grants().remove(0).fencing_token;
            if number == leases && leases < order.len() {
                coordinator.order(&Order::Abort);
            }
            self.agents[*at].ends(coordinator, token, "");
        }
        path.first.id.into()
    }

    fn offer(&self) -> v1::UndoOffer {
        self.coordinator.rollout().undo_offer.unwrap()
    }
}

fn undo() -> Policy {
    Policy {
        kind: PlanKind::Undo { from: TARGET },
        accepted: vec!["rehearsal".to_owned()],
        ..Policy::default()
    }
}

fn updates() -> Policy {
    Policy { kind: PlanKind::Maintenance(Maintenance::default()), system_updates: true, ..Policy::default() }
}

// Invariant: LIFE-1
#[test]
fn same_upgrade_after_an_abort_has_a_new_id() {
    let mut life = Life::new();
    let saved = life.coordinator.plan();
    let [first, second, third] = [(); 3].map(|()| life.roll_out(TARGET, &Policy::default(), 1));
    assert!(first != second && second != third && first != third, "{first} {second} {third}");
    assert_fails(life.coordinator.apply_path(&saved), &["is outdated"]);
}

// Invariant: LIFE-1
#[test]
fn coordinator_that_has_forgotten_a_run_does_not_repeat_its_id() {
    for (target, policy) in [(EARLIER, updates()), (TARGET, Policy::default())] {
        let mut life = Life::new();
        let backup = life.coordinator.store.copy();
        let first = life.roll_out(target, &policy, 4);
        let mut restored = Life::after_leases(life.coordinator.restarted_on(backup), [1, 2, 3, 4]);
        let second = restored.roll_out(target, &policy, 4);
        let third = Life::after_leases(Coordinator::new(), [5, 6, 7, 8]).roll_out(target, &policy, 4);
        assert!(first != second && second != third && first != third, "{first} {second} {third}");
    }
}

#[test]
fn client_that_drops_the_generation_can_apply_a_second_run() {
    let mut life = Life::new();
    life.roll_out(TARGET, &Policy::default(), 1);
    let mut path = life.coordinator.plan();
    let whole = path.first.clone();
    assert_ne!(std::mem::take(&mut path.first.policy.generation), 0);
    life.coordinator.apply_path(&path).unwrap();
    assert_eq!(life.coordinator.rollout().plan, Some(whole.into()));
}

// Invariant: UNDO-3
#[test]
fn undo_leads_to_the_version_of_the_api_servers_and_not_of_an_older_kubelet() {
    let mut life = Life::new();
    life.runs("v1.30.4", &[("cp2", "v1.30.1")]);
    life.roll_out(TARGET, &Policy::default(), 4);
    assert_eq!(life.coordinator.restarted().rollout().undo_offer.unwrap().to_version, "v1.30.4");
}

// Invariant: UNDO-3
#[test]
fn late_kubelet_does_not_renew_an_expired_undo() {
    for (late, leases) in [("w1", 4), ("w1", 3), ("cp2", 4)] {
        let mut life = Life::new();
        life.roll_out(TARGET, &Policy::default(), leases);
        let offer = life.offer();
        life.coordinator.clock.pass(8 * DAY_MS);
        life.runs("v1.31.2", &[(late, "v1.30.4")]);
        life.roll_out(TARGET, &Policy::default(), 1);
        assert_eq!(life.offer(), offer, "{late}");
        assert_eq!(life.coordinator.keeper.plan(EARLIER, &undo()).unwrap_err()[0].rule, "undo-expired");
    }
}

#[test]
fn time_for_an_undo_counts_from_the_run_that_finishes_an_aborted_upgrade() {
    let mut life = Life::new();
    life.roll_out(TARGET, &Policy::default(), 3);
    life.coordinator.clock.pass(3 * DAY_MS);
    life.runs("v1.31.2", &[("w1", "v1.30.4")]);
    life.roll_out(TARGET, &Policy::default(), 1);
    assert_eq!(life.offer().until_ms, life.coordinator.rollout().ended_at_ms + 7 * DAY_MS);
}

#[test]
fn document_takes_no_patch_release_while_an_undo_is_half_done() {
    let text = "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nspec: {toVersion: v1.31.2, follow: {patchesAfterDays: 0}}";
    let document = liftlock_document::parse(text).unwrap();
    let due =
        |life: &Life| life.coordinator.keeper.follow_up(&document).unwrap().map(|(release, _)| release.patch);
    let mut life = Life::new();
    life.roll_out(TARGET, &Policy::default(), 4);
    life.runs("v1.31.2", &[]);
    life.roll_out(EARLIER, &undo(), 1);
    life.runs("v1.31.2", &[("w1", "v1.30.4")]);
    assert_eq!(due(&life), None);
    life.coordinator.keeper.report_plans(Vec::new());
    assert_has(&life.coordinator.rollout().warnings.concat(), &["the undo of v1.31.2 is half done"]);

    life.roll_out(TARGET, &Policy::default(), 1);
    assert_eq!(due(&life), Some(3), "the operator has decided against the undo");
}

#[test]
fn certificates_are_renewed_while_a_worker_is_off() {
    let coordinator = Coordinator::new().with(Keeper::with_gate_recheck);
    let mut agents = coordinator.connect_all();
    agents.pop().unwrap().leaves(&coordinator);
    report_ready(&coordinator, &agents, Some("w1"));
    let kind = PlanKind::Maintenance(Maintenance { renew_certificates: true, ..Maintenance::default() });
    let renewal = Policy { kind, ..Policy::default() };
    let with_drains = Policy { reboot: RebootPolicy::Always, ..renewal.clone() };
    assert_eq!(coordinator.keeper.plan(EARLIER, &with_drains).unwrap_err()[0].rule, "agent-not-connected");

    coordinator.apply_path(&coordinator.keeper.plan(EARLIER, &renewal).unwrap()).unwrap();
    prepare_all(&coordinator, &agents);
    for (at, token) in (0..3).zip(1..) {
        report_ready(&coordinator, &agents, Some("cp3"));
        assert_has(&coordinator.reason(), &["cp3 is not Ready"]);
        report_ready(&coordinator, &agents, Some("w1"));
        agents[at].ends(&coordinator, token, "");
    }
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Raised);
}
