//! Starts rollouts, and carries out operators' commands such as pause, abort and rollback.

use std::collections::BTreeSet;

use liftlock_core::cluster::MAX_RECONNECT_S;
use liftlock_core::counted;
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::gates::ROLLOUT_ACTIVE;
use liftlock_core::plan::gates::request::WORKLOADS_WORSE;
use liftlock_core::plan::gates::storage::DEGRADED;
use liftlock_core::plan::maintenance;
use liftlock_core::plan::membership::Membership;
use liftlock_core::plan::path::{Path, make_path};
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::plan::stop_kind::StopKind;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::health::described;
use liftlock_core::rollout::hold::Hold;
use liftlock_core::rollout::path_progress::{PathProgress, Stop};
use liftlock_core::rollout::undo_offer::UndoOffer;
use liftlock_core::rollout::{Event, NodeState, Rollout};
use liftlock_document::ObjectName;
use liftlock_identity::scope::Right;
use liftlock_proto::blocked::DrainOptions;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlanKind, Policy, Purpose};
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;

use super::{Followed, Keeper, KeeperError, Result, State, reasons};

/// An operator's command for the current rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Do not start the upgrade of another node. Nodes that hold a lease finish their work.
    Pause,
    /// Like `Pause`, with a reason that the status and the history show.
    PauseBecause(String),
    /// Continue the rollout.
    Resume,
    /// End the rollout. Nodes that hold a lease finish their work.
    Abort,
    /// Grant a failed node another lease.
    Retry(NodeName),
    /// Like [`Self::Retry`], with more options for the drain of the node.
    RetryWith(NodeName, DrainOptions),
    /// Undo the changes on this node. `None` means all nodes.
    Rollback(Option<NodeName>),
    /// Like [`Self::Rollback`], even if etcd loses its quorum meanwhile.
    RollbackDespiteOutage(Option<NodeName>),
}

/// In the history, an operator's reason for a pause follows these words.
pub(super) const PAUSED_BECAUSE: &str = "the rollout is paused: ";

impl Order {
    /// Returns the rollout event for this command. Also returns the kind and the text of its
    /// history record.
    fn event(&self, at_ms: u64) -> (Event, HistoryKind, String) {
        match self {
            Self::Pause => (Event::Paused, HistoryKind::Paused, "the rollout is paused".to_owned()),
            Self::PauseBecause(reason) => {
                (Event::Paused, HistoryKind::Paused, format!("{PAUSED_BECAUSE}{reason}"))
            }
            Self::Resume => (Event::Resumed, HistoryKind::Resumed, "the rollout is resumed".to_owned()),
            Self::Abort => {
                (Event::Aborted { at_ms }, HistoryKind::Aborted, "the rollout is aborted".to_owned())
            }
            Self::Retry(node) => {
                (Event::Retried { node: node.clone() }, HistoryKind::Retried, format!("{node} is retried"))
            }
            Self::RetryWith(node, options) => {
                let event = Event::RetriedWith { node: node.clone(), options: *options };
                (event, HistoryKind::Retried, format!("{node} is retried with {options}"))
            }
            Self::Rollback(node) => {
                let text = match node {
                    Some(node) => format!("{node} will be rolled back"),
                    None => "every changed node will be rolled back".to_owned(),
                };
                (Event::RollbackOrdered { node: node.clone() }, HistoryKind::RollbackOrdered, text)
            }
            Self::RollbackDespiteOutage(node) => {
                let (_, kind, text) = Self::Rollback(node.clone()).event(at_ms);
                let event = Event::RollbackOrderedDespiteOutage { node: node.clone() };
                (event, kind, format!("{text}, even if etcd loses its quorum"))
            }
        }
    }
}

/// Returns the right that an operator needs to apply a plan. `membership` lists the nodes that join
/// or leave the cluster under this plan.
pub fn right_for(membership: Option<&Membership>) -> Right {
    if membership.is_some() { Right::Membership } else { Right::Rollouts }
}

impl Keeper {
    /// Plans an upgrade path from the current facts, or returns all refusals. Changes nothing.
    ///
    /// During a rollout, the gate `rollout-active` refuses every plan. The other gates are then
    /// skipped, because they could mistake the rollout's unfinished changes for problems.
    pub fn plan(&self, target: KubernetesVersion, policy: &Policy) -> Result<Path, Vec<Refusal>> {
        let under_way = self.lock().active_rollout_message();
        if let Some(message) = under_way {
            return Err(vec![Refusal::of(&ROLLOUT_ACTIVE, message)]);
        }
        let catalogue = self.catalogue().map_err(|unread| vec![unread.into()])?;
        UndoOffer::admit(self.lock().undo_offer(), target, policy, self.clock.unix_ms())?;
        let path = make_path(&self.report(), target, &policy.as_asked(), &catalogue)?;
        self.lock().as_new_run(path)
    }

    /// Starts the rollout of the first plan in `path`. First recomputes the plans from the current
    /// facts. If the result differs from `path`, this method fails.
    ///
    /// `conduct` holds the maintenance windows, alerts and hooks. `name` is the name of the
    /// `UpgradePlan` document.
    pub fn apply_with_conduct(
        &self,
        path: &Path,
        conduct: &Conduct,
        name: Option<&ObjectName>,
        operator: &str,
    ) -> Result<()> {
        self.start(path, conduct, name, operator, None)
    }

    /// Starts the rollout for a watched `UpgradePlan`. `document` is the hash of the `UpgradePlan`.
    /// Makes the same checks as [`Keeper::apply_with_conduct`].
    ///
    /// An `UpgradePlan` that was already applied starts a new rollout only if its hash has changed.
    /// An `UpgradePlan` cannot start a rollout while another rollout is active, or while an upgrade
    /// path is between two stops.
    pub fn apply_document(
        &self,
        path: &Path,
        conduct: &Conduct,
        name: Option<&ObjectName>,
        followed: &Followed,
        document: String,
    ) -> Result<()> {
        if self.lock().acted_on(followed) == Some(&document) {
            return Err(KeeperError::NotNow("this UpgradePlan was already applied".to_owned()));
        }
        self.apply_follow_up(path, conduct, name, followed, document)
    }

    /// Like [`Keeper::apply_document`], for a rollout that [`Keeper::follow_up`] has asked for.
    pub fn apply_follow_up(
        &self,
        path: &Path,
        conduct: &Conduct,
        name: Option<&ObjectName>,
        followed: &Followed,
        document: String,
    ) -> Result<()> {
        self.start(path, conduct, name, &followed.to_string(), Some((followed, document)))
    }

    fn start(
        &self,
        path: &Path,
        conduct: &Conduct,
        name: Option<&ObjectName>,
        operator: &str,
        document: Option<(&Followed, String)>,
    ) -> Result<()> {
        let mut state = self.lock();
        if let Some(plan) = path.plans().find(|plan| !state.is_intact(plan)) {
            return Err(KeeperError::Invalid(format!(
                "plan {} was changed after it was made, so it cannot be applied. Hint: Make a new plan with \
                 `liftlock plan`",
                plan.id
            )));
        }
        let last = state.saved.newest();
        let number = last.map_or(1, |(number, _)| number + 1);
        let followed = document.is_some();
        let mut change = document.map_or_default(|(followed, hash)| followed.remember(hash, Some(number)));
        if let PlanKind::Undo { from } = path.first.policy.kind {
            change.releases.insert(state.saved.releases.clone()).undone.insert(from);
        }
        let at_ms = self.clock.unix_ms();
        if let Some((number, present)) = last
            && !present.is_final()
        {
            if !present.is_raised() || followed {
                return Err(KeeperError::NotNow(format!(
                    "the rollout of plan {} has not ended, and only one rollout can be active at a time. \
                     Hint: See `liftlock status`",
                    present.plan.id
                )));
            }
            if let Some(emptied) = present.nodes_that_wait_emptied() {
                return Err(KeeperError::NotNow(format!(
                    "cannot apply another plan now, because the active rollout has drained {emptied}. \
                     Note: Another plan would leave the drained nodes cordoned. Hint: First undo the drain \
                     with `liftlock rollback --cluster`, or end the rollout with `liftlock abort`. Then \
                     apply the other plan"
                )));
            }
            // The current upgrade is waiting between two stops, so an operator may apply a new
            // upgrade. Abort the current upgrade first.
            let ended = present.after(&Event::Aborted { at_ms })?;
            change.history.push(self.ended(&ended));
            change.rollouts.insert(number, ended);
        }
        if let Some((_, present)) = last
            && let Some(call) = present.hook_after()
        {
            let hook = match call.failure() {
                None => format!("Note: The coordinator is waiting for {call}"),
                Some(why) => format!("Note: Every minute, the coordinator retries {call}. Cause: {why}"),
            };
            return Err(KeeperError::NotNow(format!(
                "cannot start a new rollout until the hooks of the previous rollout (plan {}) have \
                 finished. {hook}. Hint: To stop waiting for the hook, remove it from `spec.hooks` in the \
                 UpgradePlan and run `liftlock edit`",
                present.plan.id
            )));
        }
        let (plan, target) = (&path.first, path.last().to_version);
        let catalogue = self.catalogue()?;
        let refused = |refusals: Vec<Refusal>| {
            KeeperError::NotNow(format!(
                "plan {} cannot be started now. Cause: {}",
                plan.id,
                reasons(&refusals)
            ))
        };
        UndoOffer::admit(state.undo_offer(), target, &plan.policy, at_ms).map_err(refused)?;
        let now = make_path(state.facts.report(), target, &plan.policy.as_asked(), &catalogue);
        let now = now.and_then(|now| state.as_new_run(now)).map_err(refused)?;
        let refusals = state.conduct_refusals(path, conduct, self.clock.as_ref());
        if !refusals.is_empty() {
            return Err(refused(refusals));
        }
        if !now.is(path) {
            return Err(KeeperError::NotNow(format!(
                "plan {} is outdated, because the cluster has changed. Hint: Check the new plan {} with \
                 `liftlock plan {target}`, then apply it",
                plan.id, now.first.id
            )));
        }
        let way: Vec<String> = path.plans().map(destination).collect();
        let named = name.map_or_default(|name| format!(", UpgradePlan {name}"));
        let nodes = counted(plan.nodes.len(), "node");
        change.history.push(HistoryRecord {
            plan: Some(now.first.id.clone()),
            operator: Some(operator.to_owned()),
            ..self.record(
                HistoryKind::PlanApplied,
                format!("{} {} on {nodes}{named}", plan.from_version, way.join(", then ")),
            )
        });
        change.approved = state.propose(number, &now, at_ms);
        let path = PathProgress::first(&now.onward);
        let rollout = Rollout::start(now.first, operator.to_owned(), at_ms);
        let rollout =
            rollout.with_file_baseline(state.facts.report(), None).with_api_servers(state.facts.report());
        let rollout = rollout.with_document(name.map(ToString::to_string));
        change.rollouts.insert(number, rollout.with_path(path).with_conduct(conduct.clone()));
        state.holding.ahead.clear();
        state.reset_gate_recheck();
        state.forget_alerts();
        self.commit(&mut state, change)?;
        self.advance(&mut state);
        Ok(())
    }

    /// The rights that an operator needs to control the current rollout.
    pub fn rights_for_rollout(&self) -> BTreeSet<Right> {
        let state = self.lock();
        let Some(rollout) = state.rollout() else { return BTreeSet::new() };
        let later = rollout.path.onward.iter().map(Stop::membership);
        later
            .chain([rollout.plan.membership().cloned()])
            .map(|membership| right_for(membership.as_ref()))
            .collect()
    }

    /// Returns the current rollout as it would be right after the operator's command `order`.
    /// Changes nothing.
    pub fn preview(&self, order: &Order) -> Result<v1::Rollout> {
        let state = self.lock();
        let (number, rollout) = state.require_rollout()?;
        state.refuse_unsigned_options(order)?;
        state.refuse_unsafe_rollback(order, self.clock.unix_ms())?;
        state.refuse_outdated(order)?;
        let (event, _, text) = state.event_of(order, self.clock.unix_ms());
        let after = rollout.after(&event)?;
        let warnings = if matches!(
            event,
            Event::LossAccepted { .. }
                | Event::HarmAccepted { .. }
                | Event::StorageAccepted { .. }
                | Event::RetriedWith { .. }
        ) {
            vec![text]
        } else {
            Vec::new()
        };
        let message = state.rollout_message(number, &after, state.soak.time_ms(self.clock.as_ref()));
        Ok(v1::Rollout { warnings, ..message })
    }

    /// Carries out an operator's command for the current rollout.
    pub fn order(&self, order: &Order, operator: &str) -> Result<()> {
        let mut state = self.lock();
        state.refuse_unsigned_options(order)?;
        state.refuse_unsafe_rollback(order, self.clock.unix_ms())?;
        state.refuse_outdated(order)?;
        let (event, kind, text) = state.event_of(order, self.clock.unix_ms());
        // A repeated pause is not recorded, so that `status` keeps showing when the pause began.
        let changes_nothing = |rollout: &Rollout| rollout.after(&event).is_ok_and(|after| after == *rollout);
        if *order == Order::Pause && state.rollout().is_some_and(changes_nothing) {
            return Ok(());
        }
        let node = match order {
            Order::Retry(node)
            | Order::RetryWith(node, _)
            | Order::Rollback(Some(node))
            | Order::RollbackDespiteOutage(Some(node)) => Some(node.clone()),
            _ => None,
        };
        let operator = Some(operator.to_owned());
        let record = HistoryRecord { node: node.clone(), operator, ..self.record(kind, text) };
        self.apply_event(&mut state, &event, vec![record])?;
        if let Some(node) = node {
            state.sessions.forget_prepared(&node);
            state.holding.ahead.remove(&node);
        }
        state.reset_gate_recheck();
        self.advance(&mut state);
        Ok(())
    }
}

/// Where a plan leads, for the history.
fn destination(plan: &Plan) -> String {
    match StopKind::of(plan) {
        StopKind::Upgrade => format!("to {}", plan.to_version),
        StopKind::Etcd(etcd) => format!("to etcd {etcd}"),
        StopKind::Membership(membership) => membership.to_string(),
        StopKind::Undo(stage) => format!("back to {} ({})", plan.to_version, stage.subject()),
        StopKind::Maintenance => format!("with {}", maintenance::described(&plan.policy).unwrap_or_default()),
    }
}

impl State {
    /// The upgrade that can be undone now.
    pub(super) fn undo_offer(&self) -> Option<UndoOffer> {
        UndoOffer::after(self.saved.rollouts.values())
    }

    /// Converts an operator's command to an event. Also returns the kind and the text of the
    /// history entry.
    ///
    /// There are three special cases:
    /// - The next node may be waiting because workloads have lost pods. Then `retry` accepts this.
    /// - A node may be waiting because its upgrade would discard an operator's settings. Then
    ///   `retry` accepts the loss of these settings.
    /// - If a rollback is stuck, `abort` ends it.
    fn event_of(&self, order: &Order, at_ms: u64) -> (Event, HistoryKind, String) {
        if *order == Order::Abort && self.rollback_is_stuck(at_ms) {
            let text = "the rollout is aborted, although some nodes are not rolled back";
            return (Event::RollbackGivenUp { at_ms }, HistoryKind::Aborted, text.to_owned());
        }
        if let Order::Retry(node) = order {
            if let Some((event, text)) = self.harm_to_accept(node) {
                return (event, HistoryKind::Retried, text);
            }
            let lost = self.late_edits(node);
            if !lost.is_empty() {
                let text =
                    format!("{node} will be upgraded, and these settings will be lost: {}", lost.join(", "));
                return (Event::LossAccepted { node: node.clone() }, HistoryKind::Retried, text);
            }
        }
        order.event(at_ms)
    }

    /// The event and its text if `retry` of this node means that the operator accepts the workloads
    /// or the storage as they are.
    fn harm_to_accept(&self, node: &NodeName) -> Option<(Event, String)> {
        let (Some(Hold::Gate { name, .. }), Some((_, NodeState::Prepared))) =
            (self.holding.reason(), self.planned(node))
        else {
            return None;
        };
        if *name == DEGRADED.name {
            let text = format!("{node} may go down, although it could hold the last copy of some data");
            return Some((Event::StorageAccepted { node: node.clone() }, text));
        }
        let worse = self.worse_workloads(self.rollout().filter(|_| *name == WORKLOADS_WORSE.name)?).ok();
        let text = match &worse {
            Some(worse) => format!("the rollout continues although {}", described(worse)),
            None => "the rollout continues, and no longer notices if it harms workloads".to_owned(),
        };
        Some((Event::HarmAccepted { worse }, text))
    }

    /// Fails if the order is a rollback that would wait for etcd's quorum or break the version skew,
    /// by the last reports.
    fn refuse_unsafe_rollback(&self, order: &Order, now_ms: u64) -> Result<()> {
        if !matches!(order, Order::Rollback(_) | Order::RollbackDespiteOutage(_)) {
            return Ok(());
        }
        let report = self.facts.report();
        let ordered = self.require_rollout()?.1.after(&order.event(0).0)?;
        let outage = ordered.rollback_outage(report).filter(|_| matches!(order, Order::Rollback(_)));
        // Right after a restart, silence says nothing about etcd, so nobody is told to accept an outage.
        let unheard = ordered.plan.control_planes().iter().find(|node| report.agent(node).is_none());
        let why = match (ordered.rollback_skew(report), outage, unheard) {
            (None, Some(_), Some(node)) if self.sessions.awaits_agents(now_ms) => format!(
                "cannot check etcd's quorum yet, because the coordinator has just started and {node}'s \
                 agent has not reported. Hint: Repeat the command. Agents normally reconnect within \
                 {MAX_RECONNECT_S} s"
            ),
            (Some(hold), ..) | (None, Some(hold), _) => hold.to_string(),
            (None, None, _) => return Ok(()),
        };
        Err(KeeperError::NotNow(why))
    }

    /// Fails if the order resumes a rollout that later ones have overtaken. A restore brings such a
    /// rollout back, and pauses it.
    fn refuse_outdated(&self, order: &Order) -> Result<()> {
        let resumed = self.rollout().filter(|rollout| *order == Order::Resume && !rollout.is_final());
        let Some(rollout) = resumed else { return Ok(()) };
        let changed = rollout.plan.nodes.iter().find(|planned| self.has_moved_on(rollout, &planned.name));
        let version = self.facts.report().cluster.as_ref().map(|cluster| cluster.kubeadm_config_version);
        let why = match (changed, version) {
            (Some(planned), _) => {
                format!("{} counts as done, but Liftlock has changed it since", planned.name)
            }
            (_, Some(version)) if version > rollout.target().max(rollout.plan.from_version) => {
                format!("the cluster already runs {version}")
            }
            _ => return Ok(()),
        };
        Err(KeeperError::NotNow(format!(
            "cannot resume this rollout, because it is outdated. Cause: {why}. Note: The coordinator may have \
             been restored from an older copy. Hint: Run `liftlock abort`, and make a new plan"
        )))
    }

    /// Fails if the order changes a step that the node's agent accepts only as it was signed.
    fn refuse_unsigned_options(&self, order: &Order) -> Result<()> {
        let Order::RetryWith(node, options) = order else { return Ok(()) };
        if !options.change_the_step() {
            return Ok(());
        }
        match self.sessions.get(node) {
            Some(session) if session.signers.is_some() => Err(KeeperError::NotNow(format!(
                "{node} runs only signed steps, and the signed plan lacks these options. Hint: To let a pod \
                 go that has an emptyDir or no controller, annotate it with \
                 cluster-autoscaler.kubernetes.io/safe-to-evict=true and run `liftlock retry {node}`. Hint: \
                 Or run `liftlock abort`, and apply a plan with these options"
            ))),
            None if self.planned(node).is_some() => Err(KeeperError::NotNow(format!(
                "{node}'s agent is not connected, so it is unknown whether it accepts options that are not \
                 signed. Hint: Check `systemctl status liftlock-agent` on {node}"
            ))),
            _ => Ok(()),
        }
    }

    /// Returns whether the current rollback is waiting for a signature, for etcd's quorum or for a
    /// lost node. A node is lost in two cases:
    ///
    /// - Its agent has been disconnected for more than [`MAX_RECONNECT_S`] seconds.
    /// - Its agent is disconnected and its certificate was revoked.
    ///
    /// `now_ms` is in milliseconds since the Unix epoch.
    pub(super) fn rollback_is_stuck(&self, now_ms: u64) -> bool {
        let is_lost = |node: &NodeName| {
            let absent_ms = now_ms.saturating_sub(self.sessions.absent_since_ms(node));
            !self.sessions.has(node) && (self.dismissed(node) || absent_ms > MAX_RECONNECT_S * 1000)
        };
        let is_stuck = |node: &NodeName| {
            is_lost(node)
                || self.not_yet_connected().any(is_lost)
                || matches!(
                    self.holding.reason(),
                    Some(Hold::Quorum { .. } | Hold::Skew { .. } | Hold::UndoWentOn(_) | Hold::Silent(_))
                )
                || self.missing_signatures(node, Purpose::RollBack, now_ms).is_some()
        };
        self.rollout().is_some_and(|rollout| rollout.rollback_is_stuck(is_stuck))
    }

    /// Lists the settings that were changed after the rollout started and that the node's upgrade
    /// would overwrite. The list is empty once the node's upgrade has started.
    fn late_edits(&self, node: &NodeName) -> Vec<String> {
        let Some((planned, NodeState::Prepared)) = self.planned(node) else { return Vec::new() };
        self.rollout().map_or_else(Vec::new, |rollout| rollout.late_edits(planned, self.facts.report()))
    }
}
