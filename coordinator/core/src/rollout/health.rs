//! Compares the workloads with their health at the start of the rollout, so that an upgrade stops
//! at the first node that does harm.

use std::collections::BTreeMap;
use std::sync::Arc;

use liftlock_proto::name::NodeName;
use liftlock_proto::step::Step;
use liftlock_proto::strategy::Part;
use liftlock_proto::v1::PodError;
use liftlock_proto::workload::{WorkloadHealth, WorkloadName};
use serde::{Deserialize, Serialize};

use super::Kind;
use super::Rollout;
use super::hold::Hold;
use crate::lists::listed;
use crate::plan::gates::request::WORKLOADS_WORSE;

/// A message names at most this many workloads.
const NAMED: usize = 10;

/// The health of each workload when the rollout started. Empty if no agent reported it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<WorkloadHealth>", into = "Vec<WorkloadHealth>")]
pub struct Baseline(Arc<BTreeMap<WorkloadName, WorkloadHealth>>);

impl Baseline {
    /// The health of this workload; `None` if it did not exist.
    pub fn get(&self, workload: &WorkloadName) -> Option<&WorkloadHealth> {
        self.0.get(workload)
    }

    /// Whether no workload is recorded.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The baseline with the workloads as they are `now`. A workload that has become worse keeps its
    /// entry, because harm from an earlier stop must not become the new normal.
    #[must_use]
    pub fn renewed(&self, now: Vec<WorkloadHealth>) -> Self {
        if now.is_empty() {
            return self.clone();
        }
        let better = |now: WorkloadHealth| match self.get(&now.workload) {
            Some(first) if is_worse(&now, first, 0) => first.clone(),
            _ => now,
        };
        now.into_iter().map(better).collect::<Vec<_>>().into()
    }

    /// Takes the present health of these workloads as their baseline.
    pub(super) fn accept(&mut self, worse: &[WorkloadHealth]) {
        Arc::make_mut(&mut self.0).extend(worse.iter().map(|now| (now.workload.clone(), now.clone())));
    }
}

impl From<Vec<WorkloadHealth>> for Baseline {
    fn from(workloads: Vec<WorkloadHealth>) -> Self {
        Self(Arc::new(workloads.into_iter().map(|one| (one.workload.clone(), one)).collect()))
    }
}

impl From<Baseline> for Vec<WorkloadHealth> {
    fn from(baseline: Baseline) -> Self {
        baseline.0.values().cloned().collect()
    }
}

/// Whether a workload has lost ready pods that it still wants. `away` is the number of nodes that
/// the rollout has made unavailable.
fn is_worse(now: &WorkloadHealth, first: &WorkloadHealth, away: u32) -> bool {
    if now.revision != first.revision && !is_kubeadms(&now.workload) {
        false
    } else if now.workload.is_daemon_set() {
        now.missing() > first.missing().saturating_add(away)
    } else {
        now.ready < first.ready.min(now.wanted)
    }
}

/// Whether the upgrade itself gives this workload new pods. Other new pods are their owner's matter.
fn is_kubeadms(workload: &WorkloadName) -> bool {
    workload.namespace == "kube-system" && ["kube-proxy", "coredns"].contains(&workload.name.as_str())
}

impl Rollout {
    /// Whether the baseline is taken before the next lease: at the start, and when the node that has
    /// started last has applied add-ons. Their new pods are then ready, and must stay so.
    pub fn needs_baseline(&self) -> bool {
        let last = self.nodes_that_are(Kind::STARTED).last();
        last.is_none_or(|(planned, _)| {
            self.watches_workloads()
                && planned.steps.iter().any(|step| matches!(step, Step::ApplyAddons { .. }))
        })
    }

    /// Takes over the baseline of the previous stop.
    #[must_use]
    pub fn with_baseline(self, baseline: Baseline) -> Self {
        Self { baseline, ..self }
    }

    /// Whether a node has had a lease.
    pub fn has_started_a_node(&self) -> bool {
        self.nodes.any(Kind::STARTED)
    }

    /// Whether the workloads are compared before the next node.
    pub fn watches_workloads(&self) -> bool {
        !self.baseline.is_empty() && !self.plan.policy.accepts(WORKLOADS_WORSE.name)
    }

    /// The workloads among `now` that are worse than at the start. `is_moving` says whether a
    /// running drain is moving a workload; that drain waits for the workload itself.
    pub fn worse_workloads(
        &self,
        now: impl IntoIterator<Item = WorkloadHealth>,
        is_moving: impl Fn(&WorkloadName) -> bool,
    ) -> Vec<WorkloadHealth> {
        // A machine that has left keeps its Node until the end of the plan.
        let left = self.plan.membership().into_iter().flat_map(|_| self.nodes_that_are(Kind::STARTED));
        let left = left.filter(|(planned, _)| planned.part() == Part::Leave);
        let mut away = self.excused_nodes();
        away.extend(left.map(|(planned, _)| planned.name.clone()));
        let away = away.len().try_into().unwrap_or(u32::MAX);
        // A plain drain does not wait for the pods that it has evicted.
        let counts =
            |name: &WorkloadName| name.is_daemon_set() || !(self.plan.policy.plain_drain || is_moving(name));
        let is_harmed = |now: &WorkloadHealth| {
            self.baseline.get(&now.workload).is_some_and(|first| is_worse(now, first, away))
                && counts(&now.workload)
        };
        now.into_iter().filter(is_harmed).collect()
    }
}

impl Hold {
    /// Makes the node `next` wait if a workload is worse than at the start, or if this is unknown.
    pub fn by_workloads(
        next: &NodeName,
        worse: Result<Vec<WorkloadHealth>, String>,
        errors: &[PodError],
    ) -> Option<Self> {
        let found = match worse {
            Ok(worse) if worse.is_empty() => return None,
            Ok(worse) => format!(
                "{}{}. Note: More pods were ready when the rollout started. It continues by itself when they \
                 are ready again",
                described(&worse),
                quoted(&worse, errors).unwrap_or_default()
            ),
            Err(why) => format!("the health of the workloads is unknown. Cause: {why}"),
        };
        let found = format!("{found}. Hint: To continue anyway, run `liftlock retry {next}`");
        Some(Self::Gate { name: WORKLOADS_WORSE.name, found })
    }
}

fn quoted(worse: &[WorkloadHealth], errors: &[PodError]) -> Option<String> {
    let is_worse = |error: &&PodError| worse.iter().any(|one| one.workload == error.workload.clone().into());
    Some(format!(". Cause: {}", errors.iter().find(is_worse)?.text))
}

/// Names workloads with their health: `DaemonSet cni/agent has 1 of 5 pods ready`.
pub fn described(workloads: &[WorkloadHealth]) -> String {
    let one =
        |now: &WorkloadHealth| format!("{} has {} of {} pods ready", now.workload, now.ready, now.wanted);
    let named = listed(workloads.iter().take(NAMED).map(one));
    match workloads.len().saturating_sub(NAMED) {
        0 => named,
        more => format!("{named}, and so on for {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(kind: &str, revision: &str, wanted: u32, ready: u32) -> WorkloadHealth {
        let workload =
            WorkloadName { kind: kind.to_owned(), namespace: "a".to_owned(), name: "b".to_owned() };
        WorkloadHealth { workload, revision: revision.to_owned(), wanted, ready }
    }

    // Invariant: HOLD-8
    #[test]
    fn workload_is_worse_only_if_it_has_lost_pods_that_it_still_wants() {
        let first = health("Deployment", "1", 4, 3);
        for (revision, wanted, ready, worse, case) in [
            ("1", 4, 2, true, "a pod broke"),
            ("1", 9, 2, true, "a pod broke, and an autoscaler reacted"),
            ("1", 4, 3, false, "it was already broken"),
            ("1", 9, 3, false, "it is being scaled up"),
            ("1", 1, 1, false, "it was scaled down"),
            ("2", 4, 0, false, "someone rolled out other pods"),
        ] {
            assert_eq!(is_worse(&health("Deployment", revision, wanted, ready), &first, 0), worse, "{case}");
        }
    }

    // Invariant: HOLD-8
    #[test]
    fn new_pods_of_our_own_upgrade_must_become_ready() {
        let [first, now] = [("1", 3), ("2", 2)].map(|(revision, ready)| {
            let mut proxy = health("DaemonSet", revision, 3, ready);
            (proxy.workload.namespace, proxy.workload.name) = ("kube-system".into(), "kube-proxy".into());
            proxy
        });
        assert!(is_worse(&now, &first, 0));
        let errors = [(health("DaemonSet", "1", 1, 0), "old news"), (now.clone(), "bus error")]
            .map(|(of, text)| PodError { workload: Some(of.workload.into()), text: text.to_owned() });
        let hold = Hold::by_workloads(&"w2".parse().unwrap(), Ok(vec![now]), &errors).unwrap().to_string();
        assert!(hold.contains("2 of 3 pods ready. Cause: bus error. Note"), "{hold}");
    }

    #[test]
    fn daemon_set_may_lack_the_pods_of_unavailable_nodes() {
        let set = |wanted, ready| health("DaemonSet", "1", wanted, ready);
        assert!(is_worse(&set(5, 4), &set(5, 5), 0));
        assert!(!is_worse(&set(5, 4), &set(5, 5), 1));
        assert!(!is_worse(&set(4, 4), &set(5, 5), 0), "a node was deleted");
    }

    #[test]
    fn next_stop_remembers_harm_but_takes_over_new_revisions() {
        let first = Baseline::from(vec![health("Deployment", "1", 2, 2)]);
        assert_eq!(first.renewed(vec![health("Deployment", "1", 2, 1)]), first);
        assert_eq!(first.renewed(Vec::new()), first, "no agent has reported the workloads");
        let changed = vec![health("Deployment", "2", 2, 1)];
        assert_eq!(first.renewed(changed.clone()), changed.into());
    }
}
