//! Tells a draining node what it must wait for. The coordinator asks a control plane for the pods,
//! and the core decides ([`liftlock_core::rollout::sparing`]).
//!
//! Nothing here is stored. An agent acts on an answer at once and asks again every few seconds, so
//! a restarted coordinator finds all earlier evictions in the cluster.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_core::lists::listed_if_any;
use liftlock_core::plan::blocked::drains;
use liftlock_core::plan::gates;
use liftlock_core::plan::path::Path;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::sparing::{Drain, Released};
use liftlock_core::rollout::{Kind as NodeKind, NodeState, Rollout, load_balancers};
use liftlock_identity::clock::Clock;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::{PlannedNode, Purpose};
use liftlock_proto::step::Step;
use liftlock_proto::v1::advice_answer::Outcome as Advised;
use liftlock_proto::v1::answer::Outcome;
use liftlock_proto::v1::asked::Kind as Asked;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_proto::v1::reply::Kind;
use liftlock_proto::v1::{self, Advice, AskForAdvice, DrainPhase};
use liftlock_proto::workload::WorkloadName;

use super::State;
use super::questions::Waiting;
use super::sessions::clipped;

/// A node waits at least this long for its workloads to recover, in seconds. A shorter drain
/// timeout is meant for evictions, and few pods could start within it.
const LEAST_RECOVERY_S: u32 = 60;

/// What the coordinator does with an agent's question.
enum Next {
    Answer(Advice),
    Ask(Asked),
}

/// For how long a pod can still count as unschedulable after a node has become free. The scheduler
/// backs off for up to 10 s.
const SCHEDULER_LAG_MS: u64 = 15_000;

/// What the drains must know of each other.
#[derive(Default)]
pub(super) struct Drains {
    /// The pods that the drain under each lease was allowed to evict.
    released: BTreeMap<FencingToken, Released>,
    /// When the lease of a drained node last ended, in Unix milliseconds.
    ended_at_ms: u64,
}

impl Drains {
    /// Forgets the drains whose leases have ended.
    pub(super) fn keep_running(&mut self, rollout: &Rollout, clock: &dyn Clock) {
        let running: BTreeSet<FencingToken> = rollout.leased().map(|(_, lease)| lease.token).collect();
        if self.released.extract_if(.., |token, _| !running.contains(token)).count() > 0 {
            self.ended_at_ms = clock.unix_ms();
        }
    }

    /// Whether a drain was allowed to evict pods of this workload.
    pub(super) fn are_moving(&self, workload: &WorkloadName) -> bool {
        self.released.values().any(|pods| pods.contains_key(workload))
    }
}

impl State {
    /// Answers an agent's question, or asks a control plane for what the answer needs.
    pub(super) fn ask_for_advice(&mut self, node: &NodeName, asked: AskForAdvice, now_ms: u64) {
        let number = asked.number;
        let advice = match self.next_for(node, &asked) {
            Ok(Next::Answer(advice)) => Ok(advice),
            Ok(Next::Ask(kind)) => match self.ask_any_control_plane(node, asked, kind, now_ms) {
                Ok(()) => return,
                Err(why) => Err(why),
            },
            Err(why) => Err(why),
        };
        self.send_advice(node, number, advice);
    }

    /// Answers the question `asked` of `node` from the `outcome` that a control plane has sent.
    pub(super) fn advise(&mut self, node: &NodeName, asked: &AskForAdvice, outcome: Outcome, now_ms: u64) {
        let advice = match outcome {
            Outcome::Reply(v1::Reply { kind: Some(Kind::Replicas(described)) }) => {
                self.decide(node, asked, &described, now_ms)
            }
            Outcome::Reply(v1::Reply { kind: Some(Kind::Workloads(described)) }) => Ok(Advice {
                warnings: liftlock_core::messages::workloads(described).crowded().into_iter().collect(),
                ..Advice::default()
            }),
            Outcome::Reply(_) => Err("a control plane sent an unexpected answer".to_owned()),
            Outcome::Refusal(why) | Outcome::Failure(why) => Err(clipped(&why)),
        };
        self.send_advice(node, asked.number, advice);
    }

    /// Answers the question with this `number`, or says why it has no answer. The agent then asks again.
    pub(super) fn send_advice(&mut self, node: &NodeName, number: u64, advice: Result<Advice, String>) {
        let outcome = Some(advice.map_or_else(Advised::Failure, Advised::Advice));
        self.send(node, ToAgent::AdviceAnswer(v1::AdviceAnswer { number, outcome }));
    }

    /// Refuses `--wait-for-jobs` and `--new-pod-first` if an agent would ignore them.
    pub(super) fn drain_option_refusal(&self, path: &Path) -> Option<Refusal> {
        if path.first.policy.wait_for_jobs.is_empty() && !path.first.policy.new_pod_first {
            return None;
        }
        let has_describer = self.has_describer();
        let drained = path.plans().flat_map(|plan| &plan.nodes).filter(|planned| drains(planned));
        let old = drained
            .map(|planned| &planned.name)
            .filter(|node| !has_describer || !self.has_sparing_agent(node));
        let old = listed_if_any(old.collect::<BTreeSet<_>>())?;
        let why = format!(
            "the drains of {old} cannot wait for Jobs or new pods. Cause: the agents there, or those of all \
             control planes, are too old. Hint: Run `liftlock upgrade-agents`"
        );
        Some(Refusal::of(&gates::request::DRAIN_OPTIONS, why))
    }

    pub(super) fn has_sparing_agent(&self, node: &NodeName) -> bool {
        self.facts.get(node).is_some_and(|facts| facts.spares_workloads)
    }

    /// Whether the agent of some control plane can describe the pods of workloads.
    pub(super) fn has_describer(&self) -> bool {
        self.facts.control_planes().any(|(_, facts)| facts.spares_workloads)
    }

    fn holder(&self, node: &NodeName, asked: &AskForAdvice) -> Result<(&Rollout, &PlannedNode), String> {
        let token = FencingToken(asked.fencing_token);
        let found = self.rollout().zip(self.planned(node)).filter(|_| self.holds(node, token));
        let (rollout, (planned, _)) = found.ok_or_else(|| format!("{node} no longer holds lease {token}"))?;
        Ok((rollout, planned))
    }

    fn next_for(&self, node: &NodeName, asked: &AskForAdvice) -> Result<Next, String> {
        let (rollout, planned) = self.holder(node, asked)?;
        let plain = Advice { plain: true, ..Advice::default() };
        if rollout.plan.policy.plain_drain || rollout.drain_options_of(node).plain {
            return Ok(Next::Answer(plain));
        }
        // A coordinator that has just started knows no facts yet. Then the agent must ask again.
        if self.facts.cluster().is_some() && !self.has_describer() {
            let warning = "this drain does not spare workloads, because the agents of the control planes are \
                           too old. Hint: Run `liftlock upgrade-agents` before the next upgrade";
            return Ok(Next::Answer(Advice { warnings: vec![warning.to_owned()], ..plain }));
        }
        let describe = || {
            let workloads = asked.displaced.iter().filter_map(|one| one.workload.clone()).collect();
            Next::Ask(Asked::DescribeReplicas(v1::DescribeReplicas { node: node.to_string(), workloads }))
        };
        let released = self.drains.released.get(&FencingToken(asked.fencing_token));
        let uncordons = planned.steps.contains(&Step::RestoreSchedulability {});
        Ok(match asked.phase() {
            DrainPhase::Evicting => Next::Ask(Asked::StartNewPods(v1::StartNewPods {
                node: node.to_string(),
                by_plan: rollout.plan.policy.new_pod_first,
                released: released.into_iter().flat_map(Released::values).flatten().cloned().collect(),
            })),
            DrainPhase::Drained if uncordons => Next::Answer(Advice::default()),
            DrainPhase::Before | DrainPhase::Drained | DrainPhase::Upgraded => describe(),
            DrainPhase::Recovered if is_last_drain(rollout, node) => {
                Next::Ask(Asked::DescribeWorkloads(v1::DescribeWorkloads::default()))
            }
            DrainPhase::Recovered => Next::Answer(Advice::default()),
        })
    }

    fn ask_any_control_plane(
        &mut self,
        node: &NodeName,
        asked: AskForAdvice,
        kind: Asked,
        now_ms: u64,
    ) -> Result<(), String> {
        let mut able = self.connected_control_planes();
        able.retain(|name| self.has_sparing_agent(name));
        // The agent's numbers rise, so a control plane that fails or hangs is not asked each time.
        let turn = usize::try_from(asked.number).unwrap_or_default().checked_rem(able.len());
        let host = turn.and_then(|turn| able.get(turn)).ok_or("no control plane has a connected agent")?;
        if let Some(unanswered) = self.sessions.unanswered_of(host) {
            unanswered
                .retain(|_, waiting| !matches!(waiting, Waiting::Draining(earlier, _) if earlier == node));
        }
        let waiting = Waiting::Draining(node.clone(), asked);
        self.send_question(host, v1::Asked { kind: Some(kind) }, now_ms, waiting)
            .map_err(|error| error.to_string())
    }

    fn decide(
        &mut self,
        node: &NodeName,
        asked: &AskForAdvice,
        described: &v1::ReplicaDescription,
        now_ms: u64,
    ) -> Result<Advice, String> {
        self.holder(node, asked)?;
        let lease = FencingToken(asked.fencing_token);
        let mut own = self.drains.released.remove(&lease).unwrap_or_default();
        let (rollout, _) = self.holder(node, asked)?;
        let policy = &rollout.plan.policy;
        let others: Vec<&Released> = self.drains.released.values().collect();
        let rollout_s = (now_ms.saturating_sub(rollout.started_at_ms) / 1000).try_into().unwrap_or(u32::MAX);
        let timeout_s =
            rollout.drain_options_of(node).timeout_seconds.unwrap_or(policy.drain_timeout_seconds);
        let has_just_returned =
            now_ms.abs_diff(self.drains.ended_at_ms) < SCHEDULER_LAG_MS.min(u64::from(asked.drain_s) * 1000);
        // The other node may take long, so half of the time stays for the drain itself.
        let is_room_coming = asked.drain_s < timeout_s / 2
            && (has_just_returned || rollout.leased().any(|(other, _)| is_on_its_way_back(rollout, other)));
        let drain =
            Drain { node, policy, baseline: &rollout.baseline, rollout_s, others: &others, is_room_coming };
        let mut advice = drain.advise(asked, described, &mut own);
        if asked.phase() == DrainPhase::Before {
            let is_leased = |node: &NodeName| self.lease_of(node).is_some();
            advice.needed_by_balancers =
                load_balancers::why_needed(self.facts.report(), is_leased, described, &asked.local_traffic)
                    .unwrap_or_default();
        }
        self.drains.released.insert(lease, own);
        Ok(Advice { recovery_limit_s: timeout_s.max(LEAST_RECOVERY_S), ..advice })
    }
}

/// Whether no other node of the whole path has its drain before it.
fn is_last_drain(rollout: &Rollout, node: &NodeName) -> bool {
    let is_to_drain = |(planned, _): (&PlannedNode, &NodeState)| planned.name != *node && drains(planned);
    rollout.path.onward.is_empty() && !rollout.nodes_that_are(NodeKind::NOT_DONE).any(is_to_drain)
}

/// Whether the node has its drain behind it, and has not yet been uncordoned.
fn is_on_its_way_back(rollout: &Rollout, node: &PlannedNode) -> bool {
    let Some((_, NodeState::Leased { progress, purpose: Purpose::Raise, .. })) = rollout.node(&node.name)
    else {
        return false;
    };
    let ahead = node.steps.get(progress.index as usize..).unwrap_or_default();
    ahead.contains(&Step::RestoreSchedulability {})
        && !ahead.iter().any(|step| matches!(step, Step::Drain { .. }))
}
