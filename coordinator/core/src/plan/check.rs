//! Checks an upgrade with nothing but what the Kubernetes API says, for `liftlock check`.

use std::collections::BTreeSet;

use liftlock_proto::plan::Policy;
use liftlock_proto::version::KubernetesVersion;

use super::gates::without_agents::{Answer, Seen, answers};
use super::gates::{self, Gate};
use super::minors::stops;
use super::path::{Path, raise};
use super::planning::arranged;
use super::situation::Situation;

/// The result of a check.
pub struct Checked {
    /// The gates that the API can answer.
    pub gates: Vec<Answer>,
    /// The gates that only `liftlock plan` can check.
    pub unchecked: Vec<&'static Gate>,
    /// The plans that the upgrade would have if all gates were open. They are only for the
    /// forecast. `None` if the Nodes are unknown.
    pub path: Option<Path>,
}

/// Checks an upgrade from `from` to `to`, with its [`stops`].
pub fn check(seen: &Seen, (from, to): (KubernetesVersion, KubernetesVersion), policy: &Policy) -> Checked {
    let (mut report, mut reports) = (seen.report.clone(), Vec::new());
    for stop in stops(from, to) {
        reports.push((report.clone(), stop));
        raise(&mut report, stop, &BTreeSet::new());
    }
    let stops: Vec<_> = reports.iter().map(|(report, stop)| Situation::new(report, *stop)).collect();
    let gates = answers(seen, &stops, (from, to), policy);
    let unchecked = gates::all().filter(|gate| gates.iter().all(|(known, ..)| known.name != gate.name));
    let mut plans = stops
        .iter()
        .filter(|_| seen.nodes_unread.is_none())
        .filter_map(|situation| arranged(situation, situation.cluster()?, policy).ok());
    let path = plans.next().map(|first| Path { first, onward: plans.collect() });
    Checked { unchecked: unchecked.collect(), gates, path }
}
