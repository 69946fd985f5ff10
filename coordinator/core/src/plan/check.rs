//! Checks an upgrade with nothing but what the Kubernetes API says, for `liftlock check`.

use std::collections::BTreeSet;

use liftlock_proto::plan::Policy;
use liftlock_proto::version::KubernetesVersion;

use super::gates::without_agents::{Answer, Seen, answers};
use super::gates::{self, Gate, Verdict};
use super::minors::stops;
use super::path::{Path, raise};
use super::pipeline;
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
    let mut gates = answers(seen, &stops, (from, to), policy);
    if let Some(first) = stops.first().filter(|_| seen.nodes_unread.is_none()) {
        gates.extend(closed_by_options(first, policy));
    }
    let unchecked = gates::all().filter(|gate| gates.iter().all(|(known, ..)| known.name != gate.name));
    let mut plans = stops
        .iter()
        .filter(|_| seen.nodes_unread.is_none())
        .filter_map(|situation| arranged(situation, situation.cluster()?, policy).ok());
    let path = plans.next().map(|first| Path { first, onward: plans.collect() });
    Checked { unchecked: unchecked.collect(), gates, path }
}

/// The gates that refuse these options for these Nodes. The others of their kind have not passed
/// yet, because an agent may close them too.
fn closed_by_options(situation: &Situation<'_>, policy: &Policy) -> impl Iterator<Item = Answer> {
    let refusals = pipeline::option_rules(situation, policy);
    gates::listed().filter_map(move |gate| {
        let own = refusals.iter().filter(|refusal| refusal.rule == gate.name);
        let findings: Vec<String> = own.map(|refusal| refusal.message.clone()).collect();
        (!findings.is_empty()).then_some((gate, Verdict::Refused, findings))
    })
}
