//! Decides when a drain may evict a pod, and when the workloads of a node have recovered.
//!
//! The pods of a workload leave in turn. A drain waits only for replacements that can become
//! ready: waiting for the others would delay the uncordon that they may need.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Policy;
use liftlock_proto::v1::{
    Advice, AskForAdvice, DrainPhase, Replica, ReplicaDescription, ReplicaState, SparedPod, Unrecovered,
    WorkloadReplicas,
};
use liftlock_proto::workload::{WorkloadHealth, WorkloadName};

use super::health::Baseline;
use crate::lists::counted;
use crate::plan::selector::Selector;

/// How long a drain waits for Jobs unless the plan sets a limit, in seconds.
pub const JOB_TIMEOUT_S: u32 = 3600;

/// How long a pod of a workload that was already unhealthy counts as starting, in seconds.
const STARTUP_S: u32 = 120;

/// How long a drain expects a webhook to answer again, in seconds. Its pod must start, and a controller
/// that has failed for some time waits about as long again before its next attempt. The wait never
/// takes more than half of the drain's time limit.
const WEBHOOK_S: u32 = 2 * STARTUP_S;

/// The API server's words if a webhook gives no answer, as opposed to one that denies a request.
const NO_WEBHOOK: &str = "failed calling webhook";

/// One of this many pods of a workload may be missing at a time, and always at least one. A
/// Deployment's rolling update has the same default.
const ONE_OF: u32 = 4;

/// The uids of the pods that a drain was allowed to evict, by workload. The API server may not show
/// these evictions yet, so other drains must not count on the pods.
pub type Released = BTreeMap<WorkloadName, BTreeSet<String>>;

/// The drain of one node, with everything that its advice depends on.
#[derive(Debug, Clone, Copy)]
pub struct Drain<'a> {
    /// The node that is drained.
    pub node: &'a NodeName,
    /// The plan's options.
    pub policy: &'a Policy,
    /// The health of the workloads when the rollout started.
    pub baseline: &'a Baseline,
    /// How long the rollout has run, in seconds.
    pub rollout_s: u32,
    /// What the drains of the other nodes that hold a lease were allowed to evict.
    pub others: &'a [&'a Released],
    /// Whether it is worth waiting for another node that is drained and will take pods again.
    pub is_room_coming: bool,
}

impl Drain<'_> {
    /// Answers an agent's question. Adds the pods that the answer lets go to `released`.
    pub fn advise(
        &self,
        asked: &AskForAdvice,
        described: &ReplicaDescription,
        released: &mut Released,
    ) -> Advice {
        let mut advice = Advice::default();
        let before: BTreeMap<WorkloadName, WorkloadHealth> =
            asked.displaced.iter().map(|one| (one.workload.clone().into(), one.clone().into())).collect();
        for replicas in &described.workloads {
            let awaits_webhooks = asked.drain_s < WEBHOOK_S.min(self.policy.drain_timeout_seconds / 2);
            let workload = Workload { name: replicas.workload.clone().into(), replicas, awaits_webhooks };
            match asked.phase() {
                DrainPhase::Before => advice.displaced.extend(self.displaced(&workload).map(Into::into)),
                DrainPhase::Evicting if workload.name.is_daemon_set() => {}
                DrainPhase::Evicting if workload.name.is_job() => {
                    self.let_finish(&workload, asked.drain_s, &mut advice);
                }
                DrainPhase::Evicting => self.take_turns(&workload, released, &mut advice),
                DrainPhase::Drained | DrainPhase::Upgraded => {
                    let why = before
                        .get(&workload.name)
                        .and_then(|before| self.lacks(&workload, before, asked.cordoned));
                    let hindered = !workload.name.is_daemon_set()
                        && workload.hindrance().is_some()
                        && workload.count(ReplicaState::Starting) == 0;
                    let workload = Some(workload.name.into());
                    advice.unrecovered.extend(why.map(|why| Unrecovered { workload, why, hindered }));
                }
                DrainPhase::Recovered => {}
            }
        }
        advice
    }

    fn is_here(&self, pod: &Replica) -> bool {
        pod.node == self.node.as_str()
    }

    fn released_by_others(&self, workload: &Workload<'_>) -> BTreeSet<&String> {
        self.others.iter().filter_map(|released| released.get(&workload.name)).flatten().collect()
    }

    /// The workload's present health, if it has a ready pod on this node that must come back.
    fn displaced(&self, workload: &Workload<'_>) -> Option<WorkloadHealth> {
        let serves_here = workload.pods(ReplicaState::Ready).any(|pod| self.is_here(pod));
        (serves_here && !workload.name.is_job()).then(|| WorkloadHealth {
            workload: workload.name.clone(),
            revision: workload.replicas.revision.clone(),
            wanted: workload.wanted(),
            ready: workload.count(ReplicaState::Ready),
        })
    }

    fn let_finish(&self, job: &Workload<'_>, drain_s: u32, advice: &mut Advice) {
        let limit_s = self.policy.job_timeout_seconds.unwrap_or(JOB_TIMEOUT_S);
        let selectors: Vec<Selector> =
            self.policy.wait_for_jobs.iter().filter_map(|text| text.parse().ok()).collect();
        let may_finish = |pod: &&Replica| {
            self.is_here(pod)
                && pod.state() != ReplicaState::Terminating
                && (pod.unsafe_to_evict || selectors.iter().any(|selector| selector.selects(&pod.labels)))
        };
        let name = &job.name;
        for pod in job.replicas.pods.iter().filter(may_finish) {
            if drain_s < limit_s {
                let why = format!("{name} may finish first, for up to {limit_s} s");
                advice.spared.push(SparedPod { uid: pod.uid.clone(), why, finishing: true, turns: 0 });
            } else {
                advice.warnings.push(format!(
                    "{name} has not finished within {limit_s} s (--job-timeout), so its pod {} is evicted",
                    pod.name
                ));
            }
        }
    }

    fn take_turns(&self, workload: &Workload<'_>, released: &mut Released, advice: &mut Advice) {
        let (name, leaving) = (&workload.name, self.released_by_others(workload));
        let serving = workload.pods(ReplicaState::Ready).filter(|pod| !leaving.contains(&pod.uid));
        let mut serving: Vec<&Replica> = serving.collect();
        let mut ready = count(serving.iter());
        serving.retain(|pod| self.is_here(pod));
        if serving.is_empty() {
            return;
        }
        let released = released.entry(name.clone()).or_default();
        let applies = workload.replicas.new_pod_first().applies(self.policy.new_pod_first);
        // Several replicas take turns, whether or not the last one's new pod has started early.
        if let ([only], 1) = (serving.as_slice(), ready)
            && workload.wanted() <= 1
            && (applies || only.detached)
            && !released.contains(&only.uid)
        {
            let refused = Some(workload.replicas.cannot_detach.as_str()).filter(|why| !why.is_empty());
            if let Some(why) = refused.or(workload.hindrance()) {
                advice.warnings.push(format!("{name} cannot get its new pod first. Cause: {why}"));
            } else if workload.replicas.wanted.is_some_and(|wanted| wanted > 0) {
                let why = format!("{name} must first get its new pod ready");
                advice.spared.push(SparedPod { uid: only.uid.clone(), why, finishing: false, turns: 0 });
                return;
            }
        }
        // A disruption budget may have delayed a pod whose turn it was. It keeps its turn.
        serving.sort_by_key(|pod| (!released.contains(&pod.uid), &pod.name));
        let (wanted, mut coming) = (workload.wanted(), self.on_their_way(workload, ready));
        for pod in serving {
            let has_turn = released.contains(&pod.uid) || coming < (wanted / ONE_OF).max(1);
            let may_get_room = self.is_room_coming && wanted > 1 && workload.hindrance().is_some();
            if !has_turn || (ready == 1 && (coming > 0 || may_get_room)) {
                let why = format!("{name} must first get a ready replacement for another pod");
                let turns = fingerprint(&leaving.iter().copied().chain(released.iter()).collect());
                advice.spared.push(SparedPod { uid: pod.uid.clone(), why, finishing: false, turns });
                continue;
            }
            if ready == 1 && wanted > 1 {
                let why =
                    workload.hindrance().unwrap_or("its other pods were not ready before the upgrade either");
                advice.warnings.push(format!(
                    "{name} loses its last ready pod, because no other pod can become ready. Cause: {why}"
                ));
            }
            released.insert(pod.uid.clone());
            (ready, coming) = (ready - 1, coming + 1);
        }
    }

    /// How many of the workload's missing pods can be expected to become ready.
    fn on_their_way(&self, workload: &Workload<'_>, ready: u32) -> u32 {
        let missing = workload.wanted().saturating_sub(ready);
        let older_than =
            |age_s: u32| count(workload.pods(ReplicaState::Starting).filter(|pod| pod.age_s > age_s));
        let missing_at_first = self.baseline.get(&workload.name).map_or(0, WorkloadHealth::missing);
        let broken = older_than(self.rollout_s.saturating_add(STARTUP_S))
            .max(older_than(STARTUP_S).min(missing_at_first));
        // A pod that does not exist yet would meet the same hindrance.
        let candidates =
            if workload.hindrance().is_some() { workload.count(ReplicaState::Starting) } else { missing };
        candidates.saturating_sub(broken).min(missing)
    }

    /// What a displaced workload lacks; `None` if it has recovered, or if waiting is of no use.
    fn lacks(&self, workload: &Workload<'_>, before: &WorkloadHealth, cordoned: bool) -> Option<String> {
        let (name, ready) = (&workload.name, workload.count(ReplicaState::Ready));
        if workload.replicas.revision != before.revision {
            return None;
        }
        let live = count(workload.replicas.pods.iter()) - workload.count(ReplicaState::Terminating);
        if name.is_daemon_set() {
            let is_due =
                live < workload.wanted() || workload.replicas.pods.iter().any(|pod| self.is_here(pod));
            let is_back = workload.pods(ReplicaState::Ready).any(|pod| self.is_here(pod));
            return (is_due && !is_back).then(|| format!("{name} has no ready pod on {}", self.node));
        }
        if cordoned && workload.hindrance().is_some() {
            return None;
        }
        // A parallel drain may have lowered the count in `before`. Each drain that still runs waits
        // for the replacements of its own pods.
        let at_first = self.baseline.get(name).filter(|first| first.revision == before.revision);
        let had = before.ready.max(at_first.map_or(0, |first| first.ready));
        let due = had.min(workload.replicas.wanted.unwrap_or(live));
        let due = due.saturating_sub(count(self.released_by_others(workload).iter()));
        let refused = Some(workload.replicas.cannot_create.as_str()).filter(|why| !why.is_empty());
        let cause = workload.hindrance().or(refused).map_or_default(|why| format!(" ({why})"));
        (ready < due).then(|| format!("{name} has {ready} of {}{cause}", counted(due, "ready pod")))
    }
}

struct Workload<'a> {
    name: WorkloadName,
    replicas: &'a WorkloadReplicas,
    /// Whether a webhook that does not answer is expected back, because the drain may be moving its pod.
    awaits_webhooks: bool,
}

impl Workload<'_> {
    fn pods(&self, state: ReplicaState) -> impl Iterator<Item = &Replica> {
        self.replicas.pods.iter().filter(move |pod| pod.state() == state)
    }

    fn count(&self, state: ReplicaState) -> u32 {
        count(self.pods(state))
    }

    /// How many pods the workload wants. An owner of an unknown kind is assumed to want all that it
    /// has.
    fn wanted(&self) -> u32 {
        self.replicas.wanted.unwrap_or_else(|| count(self.replicas.pods.iter()))
    }

    /// Why new pods cannot start, unless that will pass by itself.
    fn hindrance(&self) -> Option<&str> {
        let passes = |why: &str| why.is_empty() || (self.awaits_webhooks && why.contains(NO_WEBHOOK));
        let refused = Some(self.replicas.cannot_create.as_str()).filter(|why| !passes(why));
        refused.or((self.count(ReplicaState::Unschedulable) > 0).then_some("no node can take a new pod"))
    }
}

/// Identifies the pods that have had their turns. Their number would not do: it starts again at zero
/// when the coordinator restarts or another drain ends, so a new turn could look like an earlier one.
fn fingerprint(uids: &BTreeSet<&String>) -> u32 {
    let [a, b, c, d, ..] = BuildHasherDefault::<DefaultHasher>::default().hash_one(uids).to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

fn count<T>(items: impl Iterator<Item = T>) -> u32 {
    items.count().try_into().unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
