//! Explains why a rollout makes no progress: when the wait began, why the rollout is waiting, and
//! what an operator can do.

use jiff::{SignedDuration, Timestamp};
use liftlock_core::rollout::absent::enrol_again;
use liftlock_core::rollout::cause::Cause;
use liftlock_core::rollout::stuck::{Activity, Delay, DelayKind, is_held_too_long};
use liftlock_core::rollout::window::minutes;
use liftlock_proto::message;
use liftlock_proto::v1::{NodePhase, RolloutPhase};

use crate::paint::{Paint, Tone};
use crate::rollout::{RolloutNodeView, RolloutView, sentence};
use crate::time::{elapsed, format_timestamp};

/// Why a rollout makes no progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standstill {
    /// Whether the rollout is stuck, which means that an operator must act. If this is false, the
    /// rollout is only waiting.
    pub stuck: bool,
    /// Whether the rollout is paused, but nodes are still finishing their steps.
    pub pause_pending: bool,
    /// When the rollout stopped making progress, if known.
    pub since: Option<Timestamp>,
    /// The node that blocks the rollout; `None` if no node blocks it.
    pub node: Option<String>,
    /// Why the rollout makes no progress, in one word.
    pub cause: Cause,
    /// What happened, or what the rollout waits for.
    pub why: String,
    /// What an operator can do, such as a command to run; empty if there is nothing to do.
    pub help: String,
}

impl Standstill {
    /// The label for a rollout that is not stuck.
    pub fn wait_label(&self) -> &'static str {
        if self.pause_pending { "Pause requested" } else { "On hold" }
    }

    /// Describes in one line why the rollout makes no progress.
    pub fn line(&self, now: Timestamp, paint: Paint) -> String {
        let Self { stuck, since, why, help, .. } = self;
        let help = if help.is_empty() { String::new() } else { format!(". Hint: {help}") };
        if *stuck {
            let since = since.map(|since| {
                format!(
                    " for {}, since {}",
                    elapsed(now.duration_since(since)),
                    format_timestamp(Some(since))
                )
            });
            let stuck = format!("STUCK{}:", since.unwrap_or_default());
            format!("{} {why}{help}", paint.paint(Tone::Bad, &stuck))
        } else {
            let since = since.map(|since| format!(" (since {})", format_timestamp(Some(since))));
            let (why, advice) = message::split_summary(why);
            let since = since.unwrap_or_default();
            let label = format!("{}:", self.wait_label());
            format!("{} {why}{since}{advice}{help}", paint.paint(Tone::Notice, &label))
        }
    }
}

impl RolloutView {
    /// The reason why the rollout makes no progress; `None` if it makes progress or has ended.
    pub fn standstill(&self, now: Timestamp) -> Option<Standstill> {
        match self.phase {
            RolloutPhase::Raised | RolloutPhase::Aborted | RolloutPhase::RolledBack => None,
            _ if self.waits_for == Some(Cause::Store) => Some(self.without_store()),
            RolloutPhase::Halted => Some(self.halted()),
            _ => {
                let mut leased = self.nodes.iter().filter(|node| node.phase == NodePhase::Leased);
                leased
                    .find_map(|node| Some(node.explain(node.activity().delay_under_lease(now)?)))
                    .or_else(|| {
                        self.next().and_then(|node| Some(node.explain(node.activity().absence(now)?)))
                    })
                    .or_else(|| self.waiting(now))
            }
        }
    }

    /// Explains that the rollout is stuck because the coordinator cannot write to its store. In
    /// this state, the coordinator refuses every change to the rollout.
    fn without_store(&self) -> Standstill {
        Standstill {
            stuck: true,
            pause_pending: false,
            since: self.progressed_at,
            node: None,
            cause: Cause::Store,
            why: self.reason.clone().unwrap_or_else(|| "the coordinator cannot store changes".to_owned()),
            help: "Fix the cause. The coordinator then continues by itself.".to_owned(),
        }
    }

    fn halted(&self) -> Standstill {
        let since = self.halted_at.or(self.progressed_at);
        let first = |phase| self.nodes.iter().find(|node| node.phase == phase);
        let Some(node) = first(NodePhase::Failed).or_else(|| first(NodePhase::Quarantined)) else {
            return Standstill {
                stuck: true,
                pause_pending: false,
                since,
                node: None,
                cause: Cause::Halted,
                why: self.reason.clone().unwrap_or_else(|| "the rollout is halted".to_owned()),
                help: self.advice(),
            };
        };
        let name = &node.name;
        let skipped = node.phase == NodePhase::Quarantined;
        let cause = if skipped { Cause::DrainBlocked } else { Cause::NodeFailed };
        let why = match &node.step {
            _ if skipped => format!("{name} could not be drained"),
            _ if node.rolls_back => format!("the rollback of {name} failed"),
            Some(step) => format!("{name} failed at {step}"),
            None => format!("{name} failed"),
        };
        let help = if node.revoked {
            format!(
                "To enrol the revoked agent again, {}. Then run `liftlock retry {name}`.",
                enrol_again(name)
            )
        } else {
            format!("Fix the cause and run `liftlock retry {name}`.")
        };
        node.stuck(cause, node.lease_ended_at.or(since), why, help)
    }

    /// The node that gets the next lease; `None` while any node holds a lease.
    pub(super) fn next(&self) -> Option<&RolloutNodeView> {
        if self.nodes.iter().any(|node| node.phase == NodePhase::Leased) {
            return None;
        }
        let mut nodes = self.nodes.iter();
        match self.phase {
            // Preparation starts on all connected nodes at once. So only a disconnected node can
            // still be waiting for its preparation to start.
            RolloutPhase::Preparing => nodes.find(|node| node.phase == NodePhase::Pending && !node.connected),
            RolloutPhase::Running => nodes.find(|node| {
                matches!(node.phase, NodePhase::Pending | NodePhase::Prepared | NodePhase::ToRetry)
            }),
            RolloutPhase::RollingBack => nodes.rfind(|node| node.phase == NodePhase::ToRollBack),
            _ => None,
        }
    }

    /// If the rollout is waiting for a disconnected agent, returns when that agent disconnected.
    fn absent_since(&self) -> Option<Timestamp> {
        let holder = self.nodes.iter().find(|node| node.phase == NodePhase::Leased && !node.connected);
        let next = || self.next().filter(|node| !node.connected);
        let other = || self.nodes.iter().find(|node| node.lacks_agent());
        holder.or_else(next).or_else(other)?.absent_since
    }

    fn waiting(&self, now: Timestamp) -> Option<Standstill> {
        // During a rollback, only `waits_for` shows whether the rollback is waiting. `reason` does
        // not, because it may describe the failure that caused the rollback.
        if self.phase == RolloutPhase::RollingBack && self.waits_for.is_none() {
            return None;
        }
        let paused = self.phase == RolloutPhase::Paused
            && self.nodes.iter().all(|node| node.phase != NodePhase::Leased);
        let reason = self.reason.clone().or_else(|| paused.then(|| "the rollout is paused".to_owned()))?;
        let left = self.held_until.map(|until| until.duration_since(now)).filter(SignedDuration::is_positive);
        let left = left.map_or_default(|left| format!(", in {}", minutes(left)));
        let stuck = self
            .waits_for
            .zip(self.held_since)
            .is_some_and(|(cause, since)| is_held_too_long(cause, since, now));
        Some(Standstill {
            stuck,
            pause_pending: self.phase == RolloutPhase::Paused && !paused && self.waits_for.is_none(),
            since: match self.waits_for {
                Some(Cause::AgentAway) => self.absent_since().or(self.progressed_at),
                _ if stuck => self.held_since,
                _ => self.progressed_at,
            },
            node: None,
            cause: self.waits_for.unwrap_or(if paused { Cause::Paused } else { Cause::Other }),
            why: reason + &left,
            help: if paused { self.advice() } else { String::new() },
        })
    }
}

impl RolloutNodeView {
    fn activity(&self) -> Activity<'_> {
        Activity {
            connected: self.connected,
            absent_since: self.absent_since,
            progressed_at: self.progressed_at,
            step: self.step.as_deref(),
            output: self.last_output_kind,
        }
    }

    fn explain(&self, Delay { kind, since, stuck }: Delay) -> Standstill {
        let name = &self.name;
        let step = self.step.as_deref().unwrap_or("its first step");
        let output = self.last_output.as_deref().unwrap_or_default();
        let role = if self.phase == NodePhase::Leased { "is being changed" } else { "is next" };
        let (cause, why, help) = match kind {
            DelayKind::AgentAway if self.revoked => (
                Cause::AgentAway,
                format!("{name} {role}, but its certificate was revoked"),
                sentence(&enrol_again(name)),
            ),
            DelayKind::AgentAway => (
                Cause::AgentAway,
                format!("{name} {role}, but its agent is not connected"),
                format!("`systemctl status liftlock-agent` on {name} shows why."),
            ),
            DelayKind::NotBack => (
                Cause::NotBack,
                format!("{name} has not returned from its reboot, so no other node starts"),
                format!(
                    "See the console of {name}. The rollout continues when its agent connects. If the node is lost, switch \
                     it off, find its token with `liftlock token list`, and run `liftlock token revoke ID --fenced`."
                ),
            ),
            DelayKind::CommandRuns => (Cause::CommandRuns, format!("on {name}, {output}"), String::new()),
            DelayKind::NotStarting => (
                Cause::NotStarting,
                format!("on {name}, {output}"),
                "Fix the cause. The step continues if the program starts in time.".to_owned(),
            ),
            DelayKind::DrainBlocked => (
                Cause::DrainBlocked,
                format!("the drain of {name} is blocked. Last state: {output}"),
                "`kubectl get pdb -A` shows which disruption budgets allow no eviction.".to_owned(),
            ),
            DelayKind::Waiting => (
                Cause::StepSlow,
                format!("{name} has not finished {step}. Last state: {output}"),
                "`kubectl get pods -A -o wide` shows the state of the pods.".to_owned(),
            ),
            DelayKind::StepSlow => (
                Cause::StepSlow,
                format!("{name} has not finished {step}"),
                format!("`liftlock logs {name}` shows the output."),
            ),
        };
        Standstill { stuck, ..self.stuck(cause, Some(since), why, help) }
    }

    fn stuck(&self, cause: Cause, since: Option<Timestamp>, why: String, help: String) -> Standstill {
        Standstill {
            stuck: true,
            pause_pending: false,
            since,
            node: Some(self.name.clone()),
            cause,
            why,
            help,
        }
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::frozen::NOT_EVICTED;
    use liftlock_proto::left_running::left_running;
    use liftlock_proto::v1;

    use super::*;

    /// 2026-01-01T03:00:00Z
    const NIGHT: u64 = 1_767_236_400_000;

    fn minutes_ago(minutes: u64) -> u64 {
        NIGHT - minutes * 60_000
    }

    fn node(name: &str, phase: v1::NodePhase) -> v1::RolloutNode {
        v1::RolloutNode {
            name: name.to_owned(),
            phase: phase.into(),
            connected: true,
            ..v1::RolloutNode::default()
        }
    }

    /// Returns a node that has been running `step` for this many minutes.
    fn at(step: &str, minutes: u64) -> v1::RolloutNode {
        let progressed_at_ms = minutes_ago(minutes);
        v1::RolloutNode { step: step.to_owned(), progressed_at_ms, ..node("w1", v1::NodePhase::Leased) }
    }

    #[test]
    fn program_that_does_not_start_is_quoted_at_once_in_both_directions() {
        for phase in [v1::RolloutPhase::Running, v1::RolloutPhase::RollingBack] {
            let (last_output, kind) = ("the kubelet does not start".to_owned(), v1::OutputKind::NotStarting);
            let line = line(
                phase,
                "",
                v1::RolloutNode { last_output, last_output_kind: kind.into(), ..at("verify-node", 0) },
            );
            assert!(
                line.starts_with("STUCK") && line.contains("on w1, the kubelet does not start"),
                "{line}"
            );
        }
    }

    fn absent(minutes: u64, node: v1::RolloutNode) -> v1::RolloutNode {
        v1::RolloutNode { connected: false, absent_since_ms: minutes_ago(minutes), ..node }
    }

    /// Returns the line in which `liftlock status` explains why a rollout makes no progress. The
    /// rollout is built from the arguments, and `node` is its only node. Returns an empty string if
    /// the rollout makes progress.
    fn line(phase: v1::RolloutPhase, reason: &str, node: v1::RolloutNode) -> String {
        let rollout = v1::Rollout {
            phase: phase.into(),
            reason: reason.to_owned(),
            nodes: vec![node],
            progressed_at_ms: minutes_ago(60),
            ..v1::Rollout::default()
        };
        let now = Timestamp::from_millisecond(NIGHT.try_into().unwrap()).unwrap();
        let standstill = RolloutView::from(rollout).standstill(now);
        standstill.map_or_default(|standstill| standstill.line(now, Paint::OFF))
    }

    #[test]
    fn halted_rollout_counts_as_stuck_from_the_time_of_the_halt() {
        let rollout = v1::Rollout {
            phase: v1::RolloutPhase::Halted.into(),
            halted_at_ms: minutes_ago(90),
            progressed_at_ms: minutes_ago(1),
            ..v1::Rollout::default()
        };
        let at = |ms: u64| Timestamp::from_millisecond(ms.try_into().unwrap()).unwrap();
        let standstill = RolloutView::from(rollout).standstill(at(NIGHT)).unwrap();
        assert_eq!(standstill.since, Some(at(minutes_ago(90))));
    }

    #[test]
    fn failed_rollback_is_reported_in_the_first_line_of_the_status() {
        let failed =
            v1::RolloutNode { purpose: v1::Purpose::RollBack.into(), ..node("w1", NodePhase::Failed) };
        let line = line(RolloutPhase::Halted, "w1: no backup", failed);
        let expected = ": the rollback of w1 failed. Hint: Fix the cause and run `liftlock retry w1`.";
        assert!(line.starts_with("STUCK") && line.ends_with(expected), "{line}");
    }

    #[test]
    fn slow_node_counts_as_stuck_only_after_a_time_limit() {
        let running = |node| line(v1::RolloutPhase::Running, "", node);
        assert_eq!(running(at("kubeadm-upgrade-node", 29)), "");
        assert_eq!(
            running(at("kubeadm-upgrade-node", 30)),
            "STUCK for 30 min, since 2026-01-01T02:30:00Z: w1 has not finished kubeadm-upgrade-node. \
             Hint: `liftlock logs w1` shows the output."
        );
        assert_eq!(running(absent(4, at("drain", 4))), "");
        assert_eq!(
            running(absent(43, at("drain", 50))),
            "STUCK for 43 min, since 2026-01-01T02:17:00Z: w1 is being changed, but its agent is not \
             connected. Hint: `systemctl status liftlock-agent` on w1 shows why."
        );
    }

    #[test]
    fn drain_is_reported_as_stuck_if_evictions_stay_blocked() {
        let drain = |minutes, output: &str| {
            let node = v1::RolloutNode { last_output: output.to_owned(), ..at("drain", minutes) };
            line(v1::RolloutPhase::Running, "", node)
        };
        let blocked = format!("waiting for 1 pods; {NOT_EVICTED}: web/app-1: its budget allows none");
        assert_eq!(drain(1, &blocked), "");
        assert!(drain(2, "waiting for 1 pods; not allowed to go yet: web/a").contains("is blocked"));
        let by_kind = |step| {
            let last_output_kind = v1::OutputKind::DrainBlocked.into();
            line(v1::RolloutPhase::Running, "", v1::RolloutNode { last_output_kind, ..at(step, 2) })
        };
        assert!(by_kind("drain").contains("is blocked"));
        assert_eq!(by_kind("install-kubelet"), "");
        assert_eq!(drain(8, "waiting for 1 pods to terminate"), "");
        assert_eq!(
            drain(8, &blocked),
            "STUCK for 8 min, since 2026-01-01T02:52:00Z: the drain of w1 is blocked. Last state: waiting \
             for 1 pods; these cannot be evicted yet: web/app-1: its budget allows none. Hint: `kubectl get \
             pdb -A` shows which disruption budgets allow no eviction."
        );
    }

    #[test]
    fn step_that_waits_for_pods_becomes_stuck_and_names_them() {
        let waits = |step, minutes| {
            let (last_output, kind) = ("waiting for shop/cart".to_owned(), v1::OutputKind::Waiting);
            line(
                RolloutPhase::Running,
                "",
                v1::RolloutNode { last_output, last_output_kind: kind.into(), ..at(step, minutes) },
            )
        };
        for step in ["drain", "restore-schedulability"] {
            assert_eq!(waits(step, 4), "");
            assert!(waits(step, 5).starts_with("STUCK") && waits(step, 5).contains("shop/cart"), "{step}");
        }
        assert_eq!(waits("install-kubelet", 5), "", "the line comes from the drain");
    }

    #[test]
    fn hold_becomes_stuck_after_half_an_hour_unless_it_is_intended() {
        let is_stuck = |cause: Cause, minutes| {
            let rollout = v1::Rollout {
                phase: RolloutPhase::Running.into(),
                reason: "a reason".to_owned(),
                waits_for: cause.name().to_owned(),
                held_since_ms: minutes_ago(minutes),
                progressed_at_ms: minutes_ago(600),
                nodes: vec![node("w1", NodePhase::Prepared)],
                ..v1::Rollout::default()
            };
            let now = Timestamp::from_millisecond(NIGHT.try_into().unwrap()).unwrap();
            RolloutView::from(rollout).standstill(now).unwrap().stuck
        };
        assert!(is_stuck(Cause::Gate, 30) && !is_stuck(Cause::Gate, 29) && !is_stuck(Cause::Window, 300));
    }

    #[test]
    fn status_shows_which_systemd_unit_is_still_running_after_a_lease_was_revoked() {
        let waits = |minutes| {
            let last_output = left_running("liftlock-kubeadm.service");
            line(v1::RolloutPhase::Running, "", v1::RolloutNode { last_output, ..at("", minutes) })
        };
        let (at_first, later) = (waits(1), waits(40));
        assert!(
            at_first.starts_with("On hold: on w1, the systemd unit liftlock-kubeadm.service still runs"),
            "{at_first}"
        );
        assert!(later.starts_with("STUCK for 40 min"), "{later}");
        assert!(later.contains("`systemctl stop liftlock-kubeadm.service`"), "{later}");
    }

    #[test]
    fn reboot_may_take_a_quarter_of_an_hour() {
        let after =
            |minutes| line(v1::RolloutPhase::Running, "a reason", absent(minutes, at("reboot", minutes)));
        assert!(!after(14).contains("STUCK"), "{}", after(14));
        assert!(after(15).contains("has not returned from its reboot"), "{}", after(15));
    }

    #[test]
    fn rollout_is_stuck_if_the_agent_of_the_next_node_stays_disconnected() {
        for (rollout, node_phase) in [
            (v1::RolloutPhase::Preparing, v1::NodePhase::Pending),
            (v1::RolloutPhase::Running, v1::NodePhase::Prepared),
            (v1::RolloutPhase::RollingBack, v1::NodePhase::ToRollBack),
        ] {
            let next = |minutes| line(rollout, "a reason", absent(minutes, node("w1", node_phase)));
            assert!(next(5).contains("w1 is next, but its agent is not connected"), "{}", next(5));
            assert!(!next(4).contains("STUCK"), "{}", next(4));
        }
    }

    /// A rollback is shown as "on hold" only if the coordinator reports, in the field `waits_for`,
    /// what the rollback is waiting for.
    #[test]
    fn rollback_is_shown_as_on_hold_only_if_the_coordinator_reports_a_reason_to_wait() {
        let rollout = |waits_for: &str| v1::Rollout {
            phase: v1::RolloutPhase::RollingBack.into(),
            reason: "w2: step drain: a budget allows none".to_owned(),
            waits_for: waits_for.to_owned(),
            nodes: vec![at("", 1)],
            ..v1::Rollout::default()
        };
        let now = Timestamp::from_millisecond(NIGHT.try_into().unwrap()).unwrap();
        let runs = RolloutView::from(rollout(""));
        assert_eq!(runs.standstill(now), None);
        assert!(runs.text(now, Paint::OFF).contains("\nw2: step drain"), "the reason is still shown");
        let waits = RolloutView::from(rollout(Cause::AgentAway.name())).standstill(now);
        assert!(waits.is_some_and(|waits| !waits.stuck && waits.cause == Cause::AgentAway));
    }

    #[test]
    fn status_shows_when_the_agent_of_the_next_node_disconnected() {
        let rollout = v1::Rollout {
            phase: v1::RolloutPhase::Running.into(),
            reason: "w1 is next, but no agent is connected there".to_owned(),
            waits_for: Cause::AgentAway.name().to_owned(),
            nodes: vec![absent(2, node("w1", v1::NodePhase::Prepared))],
            progressed_at_ms: minutes_ago(60),
            ..v1::Rollout::default()
        };
        let now = Timestamp::from_millisecond(NIGHT.try_into().unwrap()).unwrap();
        let found = RolloutView::from(rollout).standstill(now).unwrap();
        assert!(found.line(now, Paint::OFF).ends_with("(since 2026-01-01T02:58:00Z)"), "{found:?}");
    }

    #[test]
    fn status_explains_how_to_enrol_again_after_a_certificate_is_revoked() {
        let revoked = |phase| v1::RolloutNode { revoked: true, ..absent(6, node("w1", phase)) };
        let enrols = "`liftlock token create --nodes w1` and run the printed command on w1";
        let next = line(v1::RolloutPhase::Running, "", revoked(v1::NodePhase::Prepared));
        assert!(
            next.contains("w1 is next, but its certificate was revoked") && next.contains(enrols),
            "{next}"
        );
        let failed = line(v1::RolloutPhase::Halted, "", revoked(v1::NodePhase::Failed));
        assert!(failed.ends_with(&format!("{enrols}. Then run `liftlock retry w1`.")), "{failed}");
    }

    /// The status line of a halted rollout says that the rollout is stuck, and what an operator can
    /// do.
    #[test]
    fn halted_rollout_counts_as_stuck() {
        let failed = v1::RolloutNode {
            phase: v1::NodePhase::Failed.into(),
            lease_ended_at_ms: minutes_ago(125),
            ..at("drain", 130)
        };
        assert_eq!(
            line(v1::RolloutPhase::Halted, "w1: a pod is blocked", failed),
            "STUCK for 2 h 5 min, since 2026-01-01T00:55:00Z: w1 failed at drain. Hint: Fix the cause and \
             run `liftlock retry w1`."
        );
        assert_eq!(
            line(v1::RolloutPhase::Halted, "w9 has joined", node("w1", v1::NodePhase::Raised)),
            "STUCK for 1 h, since 2026-01-01T02:00:00Z: w9 has joined. Hint: To cancel the rest of the \
             rollout, run `liftlock abort`."
        );
    }

    #[test]
    fn status_shows_that_the_rollout_halted_because_the_coordinator_disk_is_full() {
        let why = "the store /var/lib/liftlock/store cannot be written: No space left on device; make room";
        let halted = v1::Rollout {
            phase: v1::RolloutPhase::Halted.into(),
            reason: why.to_owned(),
            waits_for: "store".to_owned(),
            nodes: vec![node("w1", v1::NodePhase::Failed)],
            ..v1::Rollout::default()
        };
        let halted = RolloutView::from(halted);
        let line = halted.standstill(Timestamp::UNIX_EPOCH).unwrap().line(Timestamp::UNIX_EPOCH, Paint::OFF);
        assert_eq!(
            line,
            format!("STUCK: {why}. Hint: Fix the cause. The coordinator then continues by itself.")
        );
        assert!(!halted.text(Timestamp::UNIX_EPOCH, Paint::OFF).contains("liftlock retry"));
    }

    /// Neither a paused rollout nor a rollout that waits for a maintenance window counts as stuck.
    #[test]
    fn paused_rollout_does_not_count_as_stuck() {
        let prepared = || node("w1", v1::NodePhase::Prepared);
        assert_eq!(
            line(v1::RolloutPhase::Running, "waits for the window", prepared()),
            "On hold: waits for the window (since 2026-01-01T02:00:00Z)"
        );
        assert_eq!(
            line(v1::RolloutPhase::Paused, "", prepared()),
            "On hold: the rollout is paused (since 2026-01-01T02:00:00Z). Hint: `liftlock resume` continues \
             the rollout."
        );
        assert_eq!(line(v1::RolloutPhase::Paused, "", at("drain", 1)), "", "the leased node finishes");
        assert_eq!(line(v1::RolloutPhase::Running, "", prepared()), "");
        assert_eq!(line(v1::RolloutPhase::Raised, "", node("w1", v1::NodePhase::Raised)), "");
    }
}
