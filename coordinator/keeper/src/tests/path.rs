//! Tests of paths with several stops, and of what happens between two stops.

use std::collections::BTreeMap;

use super::*;

/// The cluster's initial version, followed by the version of each stop.
const STOPS: [&str; 3] = ["v1.29.9", "v1.30.4", "v1.31.2"];

const WAY: usize = STOPS.len() - 1;

/// A cluster whose agents immediately do what the coordinator tells them.
pub(super) struct InstantCluster {
    pub(super) coordinator: Coordinator,
    agents: BTreeMap<&'static str, Agent>,
    /// The number of times that each node was upgraded.
    raised: BTreeMap<&'static str, usize>,
    /// The last lease of each node. An entry is removed when the coordinator acknowledges the end
    /// of that lease.
    held: BTreeMap<&'static str, v1::HeldLease>,
    /// All leases that the agents have received, oldest first.
    pub(super) leases: Vec<(u64, &'static str)>,
    /// Nodes that send no facts.
    mute: Vec<&'static str>,
    /// A node that the control planes report as not Ready.
    unready: Option<&'static str>,
}

impl InstantCluster {
    /// Starts a cluster in which all agents are connected. No plan is applied.
    pub(super) fn new() -> Self {
        let mut upgrade = Self {
            coordinator: Coordinator::new(),
            agents: BTreeMap::new(),
            raised: NODES.map(|node| (node, 0)).into(),
            held: BTreeMap::new(),
            leases: Vec::new(),
            mute: Vec::new(),
            unready: None,
        };
        for node in NODES {
            upgrade.connect(node);
        }
        upgrade
    }

    /// Starts an upgrade path and completes its first stop. The next stop cannot start, because cp2
    /// sends no new facts.
    fn waiting() -> Self {
        let mut upgrade = Self::new();
        upgrade.coordinator.apply();
        upgrade.mute = vec!["cp2"];
        upgrade.goes_on();
        upgrade
    }

    fn order(&mut self, order: &Order) {
        self.coordinator.order(order);
        self.goes_on();
    }

    fn facts(&self, node: &str) -> v1::NodeFacts {
        let version = |node: &str| STOPS[self.raised[node]].to_owned();
        let mut facts = facts(node, &version(node));
        if let Some(cluster) = &mut facts.cluster {
            cluster.kubeadm_config_version = version("cp1");
            for object in &mut cluster.nodes {
                object.kubelet_version = version(&object.name);
                object.ready = self.unready != Some(object.name.as_str());
            }
        }
        facts
    }

    fn connect(&mut self, node: &'static str) {
        let agent = self.coordinator.open_session(node, 0, self.held.get(node).cloned()).unwrap();
        self.agents.insert(node, agent);
        self.sends_facts(node);
    }

    fn sends(&self, node: &str, message: FromAgent) {
        self.agents[node].sends(&self.coordinator, message).unwrap();
    }

    fn sends_facts(&self, node: &str) {
        if !self.mute.contains(&node) {
            self.sends(node, FromAgent::Facts(Box::new(self.facts(node))));
        }
    }

    /// Makes every agent answer requests for facts from now on.
    fn all_speak(&mut self) {
        self.mute.clear();
        for node in NODES {
            self.sends_facts(node);
        }
    }

    /// Ends the coordinator's process and starts another one with the stored state.
    fn restarts(&mut self) {
        self.coordinator = self.coordinator.restarted();
        for node in NODES {
            self.connect(node);
        }
    }

    /// Lets all agents carry out the coordinator's orders until the coordinator has nothing more to
    /// send.
    pub(super) fn goes_on(&mut self) {
        loop {
            let messages: Vec<(&'static str, ToAgent)> = NODES
                .iter()
                .flat_map(|node| {
                    let received = self.agents.get_mut(node).map_or_default(Agent::received);
                    received.into_iter().map(|message| (*node, message))
                })
                .collect();
            if messages.is_empty() {
                return;
            }
            for (node, message) in messages {
                self.does(node, message);
            }
        }
    }

    fn does(&mut self, node: &'static str, message: ToAgent) {
        match message {
            ToAgent::Prepare(v1::Prepare { plan_id, .. }) => {
                self.sends(
                    node,
                    FromAgent::PrepareReport(v1::PrepareReport { plan_id, ..v1::PrepareReport::default() }),
                );
            }
            ToAgent::FactsRequest(_) => self.sends_facts(node),
            ToAgent::Grant(v1::Grant { plan_id, fencing_token, .. }) => {
                if self.held.get(node).is_none_or(|held| held.fencing_token != fencing_token) {
                    self.leases.push((fencing_token, node));
                    *self.raised.get_mut(node).unwrap() += 1;
                }
                let ended = Some(end(fencing_token, ""));
                self.held.insert(node, v1::HeldLease { plan_id, fencing_token, ended });
                self.sends(node, FromAgent::LeaseEnd(end(fencing_token, "")));
            }
            ToAgent::LeaseEndRecorded(_) => {
                self.held.remove(node);
            }
            _ => {}
        }
    }

    /// Runs the keeper's periodic check `looks` times, and lets the rollout continue after each
    /// check.
    pub(super) fn time_passes(&mut self, looks: usize) {
        for _ in 0..looks {
            self.coordinator.keeper.recheck_rollout();
            self.goes_on();
        }
    }

    pub(super) fn phase(&self) -> (u32, v1::RolloutPhase) {
        let rollout = self.coordinator.rollout();
        (rollout.stop, rollout.phase())
    }

    /// Checks that every node was upgraded once at each stop, in the order of the plan, with
    /// increasing fencing tokens.
    fn has_arrived(&self) {
        assert_eq!(self.phase(), (2, v1::RolloutPhase::Raised), "{}", self.coordinator.reason());
        let order: Vec<&str> = self.leases.iter().map(|(_, node)| *node).collect();
        assert_eq!(order, NODES.repeat(WAY));
        assert!(self.leases.is_sorted_by(|(one, _), (next, _)| one < next), "{:?}", self.leases);
        for (kind, count) in [("stop-reached", 1), ("rollout-ended", 2), ("lease-ended", 8)] {
            assert_eq!(self.coordinator.count(kind), count, "{kind}");
        }
        assert_eq!(self.coordinator.keeper.lock().saved.rollouts.len(), WAY);
    }
}

/// After this many periodic checks, the time limit for starting the path's next stop has passed.
/// Time passes in the test because every read of the clock advances it by one second.
pub(super) const TOO_LONG: usize = 400;

#[test]
fn one_apply_command_upgrades_every_node_at_each_stop_of_a_path() {
    let mut upgrade = InstantCluster::new();
    upgrade.coordinator.apply();
    upgrade.goes_on();
    upgrade.has_arrived();
    let rollout = upgrade.coordinator.rollout();
    assert_eq!((rollout.started_by.as_str(), rollout.onward.len()), ("alice", 0));
    let history = upgrade.coordinator.keeper.history(None);
    let texts: Vec<&str> = history.iter().map(|(_, record)| record.text.as_str()).collect();
    let reached = "reached stop 1 of 2 (v1.30.4); next: v1.31.2 on 4 nodes";
    assert!(texts.contains(&reached), "{texts:#?}");
}

// Invariant: PATH-1
#[test]
fn upgrade_continues_to_the_next_version_only_after_every_node_has_sent_new_facts() {
    let mut upgrade = InstantCluster::waiting();
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::BetweenStops));
    assert_has(
        &upgrade.coordinator.reason(),
        &["the upgrade to v1.31.2 has not started. Cause: cp2 has not reported"],
    );
    upgrade.time_passes(TOO_LONG);
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::BetweenStops), "the path waits for a silent agent");

    upgrade.agents.remove("w1").unwrap().leaves(&upgrade.coordinator);
    upgrade.mute.clear();
    upgrade.sends_facts("cp2");
    upgrade.goes_on();
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::BetweenStops), "w1 is not connected");
    upgrade.connect("w1");
    upgrade.goes_on();
    upgrade.has_arrived();
}

#[test]
fn temporary_problem_does_not_halt_a_multi_stop_upgrade() {
    let mut upgrade = InstantCluster::waiting();
    upgrade.unready = Some("w1");
    upgrade.all_speak();
    upgrade.time_passes(3);
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::BetweenStops));
    assert_has(&upgrade.coordinator.reason(), &["w1 is not Ready"]);
    upgrade.unready = None;
    upgrade.time_passes(1);
    upgrade.has_arrived();
}

// Invariant: PATH-1
#[test]
fn multi_stop_upgrade_halts_if_the_plan_for_the_next_stop_has_changed() {
    let mut upgrade = InstantCluster::waiting();
    // An operator upgrades a worker by hand.
    *upgrade.raised.get_mut("w1").unwrap() += 1;
    upgrade.all_speak();
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::BetweenStops));
    upgrade.time_passes(TOO_LONG);
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::Halted));
    let reason = upgrade.coordinator.reason();
    assert_has(&reason, &["reached stop 1 of 2 (v1.30.4)", "w1"]);
    assert_has(&reason, &["`liftlock plan v1.31.2`", "`liftlock apply v1.31.2`"]);
    assert_eq!(upgrade.coordinator.kinds().last(), Some(&"path-halted"));
    upgrade.restarts();
    assert_eq!(upgrade.coordinator.reason(), reason);

    *upgrade.raised.get_mut("w1").unwrap() -= 1;
    upgrade.all_speak();
    upgrade.goes_on();
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::Halted), "the path waits for an operator");
    upgrade.coordinator.apply();
    assert_eq!(upgrade.coordinator.keeper.lock().saved.rollouts[&1].phase(), Phase::Aborted);
    upgrade.goes_on();
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::Raised));
    assert_eq!(upgrade.leases.len(), NODES.len() * WAY);
}

#[test]
fn pausing_a_halted_rollout_does_not_change_its_halt_timestamp() {
    let mut upgrade = InstantCluster::waiting();
    upgrade.unready = Some("w1");
    upgrade.all_speak();
    assert_eq!(upgrade.coordinator.rollout().halted_at_ms, 0);
    upgrade.time_passes(TOO_LONG);
    let halted = upgrade.coordinator.rollout();
    assert_eq!(halted.halted_at_ms, halted.progressed_at_ms);

    upgrade.time_passes(TOO_LONG);
    upgrade.order(&Order::Pause);
    let paused = upgrade.coordinator.rollout();
    assert!(paused.progressed_at_ms > halted.progressed_at_ms);
    assert_eq!((paused.phase(), paused.halted_at_ms), (v1::RolloutPhase::Halted, halted.halted_at_ms));
}

#[test]
fn pausing_a_paused_rollout_does_not_change_its_pause_timestamp() {
    let mut upgrade = InstantCluster::waiting();
    upgrade.order(&Order::Pause);
    let paused_at_ms = upgrade.coordinator.rollout().progressed_at_ms;
    upgrade.time_passes(TOO_LONG);
    upgrade.order(&Order::Pause);
    assert_eq!(upgrade.coordinator.rollout().progressed_at_ms, paused_at_ms);
}

#[test]
fn halted_upgrade_path_can_be_resumed_after_the_problem_is_fixed() {
    let mut upgrade = InstantCluster::waiting();
    upgrade.unready = Some("w1");
    upgrade.all_speak();
    upgrade.time_passes(TOO_LONG);
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::Halted));
    assert_has(&upgrade.coordinator.reason(), &["`liftlock resume`"]);
    upgrade.order(&Order::Resume);
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::BetweenStops), "the path checks the next stop again");
    upgrade.time_passes(TOO_LONG);
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::Halted), "the path halts again");
    upgrade.unready = None;
    upgrade.all_speak();
    upgrade.order(&Order::Resume);
    upgrade.has_arrived();
}

// Invariant: PATH-1
#[test]
fn pause_and_abort_also_work_between_two_stops() {
    let mut upgrade = InstantCluster::new();
    upgrade.coordinator.apply();
    upgrade.order(&Order::Pause);
    upgrade.order(&Order::Resume);
    upgrade.has_arrived();

    let mut upgrade = InstantCluster::waiting();
    upgrade.order(&Order::Pause);
    upgrade.all_speak();
    upgrade.restarts();
    upgrade.goes_on();
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::Paused));
    let refused = upgrade.coordinator.keeper.order(&Order::Rollback(None), "alice");
    assert_fails(refused, &["only an incomplete upgrade can be rolled back"]);
    upgrade.order(&Order::Abort);
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::Aborted));
    assert_eq!(upgrade.leases.len(), NODES.len());
}

#[test]
fn abort_at_the_end_of_a_stop_cancels_the_later_stops() {
    let InstantCluster { coordinator, mut agents, .. } = InstantCluster::new();
    coordinator.apply();
    for agent in agents.values() {
        agent.prepared(&coordinator);
    }
    for (token, node) in (1..).zip(NODES) {
        assert_eq!(agents.get_mut(node).unwrap().grants()[0].fencing_token, token);
        if node == "w1" {
            coordinator.order(&Order::Abort);
        }
        agents[node].ends(&coordinator, token, "");
    }
    assert_eq!(coordinator.rollout().phase(), v1::RolloutPhase::Aborted);
    assert_eq!(coordinator.kinds().last(), Some(&"rollout-ended"));
}

// Invariant: PATH-3
/// Despite the crash, every node must be upgraded exactly once at each stop.
#[test]
fn multi_stop_upgrade_survives_a_coordinator_crash_at_any_write_to_the_store() {
    for commits in 0.. {
        let mut upgrade = InstantCluster::new();
        upgrade.coordinator.apply();
        upgrade.coordinator.store.fill_up_after(commits);
        upgrade.goes_on();
        let failed = upgrade.coordinator.keeper.failure().is_some();
        upgrade.restarts();
        upgrade.goes_on();
        upgrade.has_arrived();
        if !failed {
            assert!(commits > 2 * NODES.len() * WAY, "the test interrupted only {commits} commits");
            return;
        }
    }
}

#[test]
fn rollout_stored_by_an_older_liftlock_is_loaded_as_a_single_stop_upgrade() {
    let coordinator = Coordinator::new();
    let _agents = coordinator.connect_all();
    coordinator.apply();
    let mut entries = coordinator.store.load().unwrap();
    let head = entries.get_mut("rollout/0000000001").unwrap();
    let mut value: serde_json::Value = serde_json::from_slice(head).unwrap();
    value.as_object_mut().unwrap().remove("leg").unwrap();
    *head = serde_json::to_vec(&value).unwrap();
    let store = Arc::new(MemoryStore::default());
    let mut batch = liftlock_store::Batch::default();
    for (key, value) in &entries {
        batch.put(key.clone(), &serde_json::from_slice::<serde_json::Value>(value).unwrap()).unwrap();
    }
    store.commit(&batch).unwrap();
    let coordinator = coordinator.restarted_on(store);
    let rollout = coordinator.rollout();
    assert_eq!((rollout.stop, rollout.onward.len()), (1, 0));
    assert_eq!(rollout.phase(), v1::RolloutPhase::Preparing);
}
