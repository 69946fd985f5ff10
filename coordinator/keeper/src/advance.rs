//! Carries out the decisions of the core: grants leases, and sends each agent its work.

use std::collections::BTreeSet;

use liftlock_core::history::HistoryKind;
use liftlock_core::plan::rehearsal;
use liftlock_core::rollout::decide::{Decision, decide};
use liftlock_core::rollout::membership::under_lease;
use liftlock_core::rollout::{Event, Lease, NodeState, Rollout};
use liftlock_identity::clock::Clock;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::Purpose;
use liftlock_proto::step::Step;
use liftlock_proto::v1;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;

use super::sessions::Notice;
use super::{Keeper, KeeperError, Result, State};
use liftlock_core::messages::findings::rewritten_files;

impl Keeper {
    /// Sends each pending message, at most once per session. Grants the leases that the rollout's
    /// rules allow. If the cluster has reached a stop of its upgrade path, starts the rollout for the
    /// next stop.
    pub(super) fn advance(&self, state: &mut State) {
        self.advance_for(state, state.sessions.nodes());
    }

    /// Like [`Self::advance`], if only the agents in `uninformed` may lack a message so far.
    pub(super) fn advance_for(&self, state: &mut State, uninformed: BTreeSet<NodeName>) {
        // A lease that is sent again lasts anew, and only the leader may prolong it.
        if !self.store.is_owned() {
            return;
        }
        let seen = |state: &State| {
            (state.holding.reason().cloned(), state.wants_alerts(), state.hooks.due().cloned())
        };
        let before = seen(state);
        if let Err(error) = self.carry_on(state, uninformed) {
            tracing::error!(%error, "the rollout cannot continue");
        }
        state.holding.note_time(self.clock.as_ref());
        if seen(state) != before {
            self.publish(state);
        }
    }

    fn carry_on(&self, state: &mut State, mut uninformed: BTreeSet<NodeName>) -> Result<()> {
        let clock = self.clock.as_ref();
        let Some(mut rollout) = state.rollout().cloned() else {
            self.request_taint_update(state);
            return Ok(());
        };
        state.drains.keep_running(&rollout, clock);
        loop {
            // These are only the `after-…` hooks. A `before-…` hook is due when nothing else blocks
            // the next node.
            state.hooks.set_due(rollout.hook_after());
            state.soak.follow(&rollout, clock);
            let due = state.send_due_messages(&rollout, uninformed, clock);
            // In a large pool, leases end all the time. If each end restarted the checks, no
            // node would ever get through them.
            let was_checking = state.finishes_round(&rollout, due.iter().map(|(node, _)| node), clock);
            if !was_checking {
                self.request_taint_update(state);
                state.start_round_after_leases(&rollout, clock);
            }
            let cleared = state.cleared(&rollout, due.clone(), clock);
            uninformed = self.grant_all(state, cleared)?;
            let has_checked =
                was_checking && !state.finishes_round(&rollout, due.iter().map(|(node, _)| node), clock);
            if uninformed.is_empty() && !has_checked {
                if !self.try_start_next_stop(state)? {
                    return Ok(());
                }
                uninformed = state.sessions.nodes();
            }
            rollout = state.require_rollout()?.1.clone();
        }
    }

    /// Stores leases for these nodes in one commit, and returns the nodes that got one.
    fn grant_all(&self, state: &mut State, cleared: Vec<(NodeName, Purpose)>) -> Result<BTreeSet<NodeName>> {
        let mut granted = BTreeSet::new();
        if cleared.is_empty() || state.failure.is_some() {
            return Ok(granted);
        }
        let staged = cleared.into_iter().try_for_each(|(node, purpose)| {
            self.grant(state, &node, purpose)?;
            granted.insert(node);
            Ok(())
        });
        self.flush(state)?;
        // One lease can bar the next. The following decision then leaves that node out.
        if granted.is_empty() || state.failure.is_some() { staged.map(|()| granted) } else { Ok(granted) }
    }

    fn grant(&self, state: &mut State, node: &NodeName, purpose: Purpose) -> Result<()> {
        let token = FencingToken(state.saved.fence.0.saturating_add(1));
        if token == state.saved.fence {
            return Err(KeeperError::NotNow(
                "internal error in Liftlock: no node can be changed, because the coordinator has run out of \
                 lease numbers. Hint: Report this error"
                    .to_owned(),
            ));
        }
        self.record_baseline(state)?;
        let soak_time_ms = state.soak.time_ms(self.clock.as_ref());
        let lease = Lease { token, granted_at_ms: self.clock.unix_ms() };
        let text = match purpose {
            Purpose::Raise => format!("lease {token} was granted to {node}"),
            Purpose::RollBack => format!("lease {token} was granted to {node}, to roll it back"),
        };
        let record = state.about(node, token, self.record(HistoryKind::LeaseGranted, text));
        let files = state.files_before_lease(node);
        let event = Event::LeaseGranted { node: node.clone(), lease, purpose, soak_time_ms, files };
        self.stage_event(state, &event, vec![record])
    }
}

impl State {
    /// Sends the agents in `nodes` the work that is stored for them. Returns the nodes whose turn it
    /// is to get a lease.
    fn send_due_messages(
        &mut self,
        rollout: &Rollout,
        mut nodes: BTreeSet<NodeName>,
        clock: &dyn Clock,
    ) -> Vec<(NodeName, Purpose)> {
        let number = self.saved.newest().map_or(0, |(number, _)| number);
        let now_ms = self.soak.time_ms(clock);
        nodes.extend(rollout.due(now_ms).into_iter().flatten().map(|(planned, _)| planned.name.clone()));
        nodes.retain(|node| self.sessions.has(node));
        let mut due = Vec::new();
        for decision in decide(rollout, &nodes, now_ms) {
            match decision {
                _ if self.awaited_signatures(&decision, || clock.unix_ms()).is_some() => {}
                Decision::Prepare { node } => self.send_prepare(number, rollout, &node),
                Decision::Tidy { node } => self.send_tidy(number, rollout, &node),
                Decision::Resume { node, lease, purpose } => self.send_lease(rollout, &node, lease, purpose),
                Decision::Grant { node, purpose } => due.push((node, purpose)),
            }
        }
        // If the store was restored from an old copy, it may lack the newest lease. The coordinator
        // cannot detect this alone, so it grants no lease until every agent has reported its current
        // lease. If a reported lease is missing from the store, all other nodes wait until the agent
        // reports that this lease has ended.
        let (stranger, are_all_heard) =
            (self.sessions.holder_of_unknown_lease(), self.not_yet_connected().next().is_none());
        due.retain(|(node, _)| are_all_heard && stranger.is_none_or(|holder| holder == node));
        let absent_ms = |node: &NodeName| {
            if self.sessions.has(node) {
                0
            } else {
                clock.unix_ms().saturating_sub(self.sessions.absent_since_ms(node))
            }
        };
        if rollout.plan.policy.changes_systems() && rollout.has_lost_a_node_in_reboot(absent_ms) {
            Vec::new()
        } else {
            due
        }
    }

    fn send_prepare(&mut self, number: u64, rollout: &Rollout, node: &NodeName) {
        if self.sessions.first_time(node, Notice::Prepare { rollout: number })
            && let Some((planned, _)) = rollout.node(node)
        {
            let (plan_id, steps) = (rollout.plan.id.to_string(), messages(&planned.prepare));
            let (approval, rehearse) = (self.approval_for(node), rehearsal::is_due(&rollout.plan, planned));
            self.send(node, ToAgent::Prepare(v1::Prepare { plan_id, steps, approval, rehearse }));
        }
    }

    /// Whether a node that is done in `rollout` has had a later lease.
    pub(super) fn has_moved_on(&self, rollout: &Rollout, node: &NodeName) -> bool {
        let Some((_, NodeState::Raised { lease, .. })) = rollout.node(node) else { return false };
        self.sessions.get(node).is_some_and(|session| session.highest_token > lease.token)
    }

    fn send_tidy(&mut self, number: u64, rollout: &Rollout, node: &NodeName) {
        // A restored store lacks the node's later rollouts, which may have failed.
        if !self.has_moved_on(rollout, node)
            && self.sessions.first_time(node, Notice::Tidy { rollout: number })
        {
            let plan_id = rollout.plan.id.to_string();
            self.send(node, ToAgent::TidyBackups(v1::TidyBackups { plan_id }));
        }
    }

    fn send_lease(&mut self, rollout: &Rollout, node: &NodeName, lease: Lease, purpose: Purpose) {
        let Some((planned, state)) = rollout.node(node) else { return };
        if !self.sessions.first_time(node, Notice::Lease { token: lease.token }) {
            return;
        }
        let (mut steps, purpose) = under_lease(&rollout.plan, planned, purpose);
        let options = rollout.drain_options_of(node);
        for step in &mut steps {
            options.add_to(step);
        }
        let known = match state {
            NodeState::Leased { files_before, .. } => rewritten_files(files_before),
            _ => Vec::new(),
        };
        let grant = v1::Grant {
            plan_id: rollout.plan.id.to_string(),
            plan_hash: rollout.plan.hash.clone(),
            fencing_token: lease.token.0,
            ttl_ms: self.heartbeats.lease_ttl_ms(),
            role: v1::Role::from(planned.role).into(),
            steps: messages(&steps),
            purpose: v1::Purpose::from(purpose).into(),
            known,
            approval: self.approval_for(node),
        };
        self.send(node, ToAgent::Grant(grant));
    }
}

fn messages(steps: &[Step]) -> Vec<v1::Step> {
    steps.iter().cloned().map(Into::into).collect()
}
