//! Turns a survey into the answer of `liftlock check`.

use liftlock_core::cluster::{Fact, RequestedApi};
use liftlock_core::lists::listed_if_any;
use liftlock_core::messages;
use liftlock_core::plan::check::{Checked, check};
use liftlock_core::plan::compatibility::{Compatibility, Table};
use liftlock_core::plan::consent::{self, Attempt, Consent};
use liftlock_core::plan::forecast::{Workloads, forecast};
use liftlock_core::plan::gates::Verdict;
use liftlock_core::plan::gates::request::DRAIN_WILL_HALT;
use liftlock_core::plan::gates::without_agents::Seen;
use liftlock_core::rollout::duration::durations;
use liftlock_proto::plan::Policy;
use liftlock_proto::strategy::Strategy;
use liftlock_proto::v1::{self, ClusterFacts, GateVerdict};
use liftlock_proto::version::KubernetesVersion;
use liftlock_survey::operator::Survey;
use liftlock_view::check::CheckView;

/// A surveyed cluster and its upgrade.
pub(super) struct Case {
    server: String,
    versions: (KubernetesVersion, KubernetesVersion),
    /// The warning about nodes that an earlier upgrade has not reached.
    behind: Option<String>,
    seen: Seen,
    workloads: Fact<Workloads>,
}

impl Case {
    pub(super) fn new(
        server: String,
        survey: Survey,
        (from, to): (KubernetesVersion, KubernetesVersion),
        table: &Table,
    ) -> Self {
        let Survey { facts, nodes_unread, configuration_unread, requested, workloads, manifests, installed } =
            survey;
        let facts = ClusterFacts { kubeadm_config_version: from.to_string(), ..facts };
        let requested_api = |one: v1::RequestedApi| RequestedApi {
            api: one.api,
            removed_in: one.removed_in.try_into().unwrap_or(u16::MAX),
        };
        let compatibility = Compatibility::of(table, &installed.into(), &manifests, (from, to));
        let behind = behind(&facts.nodes, from);
        let seen = Seen {
            report: messages::findings::cluster_report(&facts, &facts, ""),
            requested: requested.map(|all| all.into_iter().map(requested_api).collect()),
            nodes_unread,
            configuration_unread,
            manifests,
            compatibility,
        };
        Self { server, versions: (from, to), behind, seen, workloads: workloads.map(messages::workloads) }
    }

    /// The answer, and the options that would accept all its problems. There are no such options if a
    /// problem cannot be accepted.
    pub(super) fn answer(self, policy: &Policy) -> (CheckView, Option<Vec<String>>) {
        let Consent { policy: wider, forecast: eventual } = consent::find(policy, |policy| {
            let (gates, _, forecast) = self.judge(policy);
            let closed = gates.into_iter().filter(|gate| gate.verdict() == GateVerdict::Refused);
            Attempt { closed: closed.map(|gate| gate.name).collect(), forecast }
        });
        let (gates, unchecked, forecast) = self.judge(policy);
        let compatibility = self.seen.compatibility.into();
        let mut view = CheckView::new(self.server, self.versions, gates, unchecked, forecast, compatibility);
        view.compatibility.warnings.extend(self.behind);
        view.eventual = eventual.map(Into::into);
        (view, wider.map(|wider| consent::options(policy, &wider)))
    }

    /// The gates that the API can answer, the names of the others, and the forecast.
    fn judge(&self, policy: &Policy) -> (Vec<v1::Gate>, Vec<&'static str>, Option<v1::Forecast>) {
        let Checked { mut gates, unchecked, path } = check(&self.seen, self.versions, policy);
        let is_in_place = [policy.workers.strategy, policy.control_planes.strategy] == [Strategy::InPlace; 2];
        let met = match (&path, &self.workloads) {
            _ if !is_in_place => {
                Err("only the coordinator knows the machines that would replace nodes".to_owned())
            }
            (_, Err(why)) => Err(why.clone()),
            (None, _) => Err(self.seen.nodes_unread.clone().unwrap_or_default()),
            (Some(path), Ok(workloads)) => Ok(forecast(path, workloads)),
        };
        let unless_accepted =
            |verdict| if policy.accepts(DRAIN_WILL_HALT.name) { Verdict::Accepted } else { verdict };
        // A halt that the operator has accepted must still be shown.
        gates.push(match met.as_ref().map(|met| met.refusals(&Policy::default())) {
            Ok(halts) if halts.is_empty() => (&DRAIN_WILL_HALT, Verdict::Passed, Vec::new()),
            Ok(halts) => (
                &DRAIN_WILL_HALT,
                unless_accepted(Verdict::Refused),
                halts.into_iter().map(|halt| halt.message).collect(),
            ),
            Err(why) => (
                &DRAIN_WILL_HALT,
                unless_accepted(Verdict::Unknown),
                vec![format!("it is unknown what the drains would do. Cause: {why}")],
            ),
        });
        let forecast = path.filter(|_| met.is_ok()).map(|path| messages::forecast(met, durations(&path, [])));
        let gates = gates.into_iter().map(messages::gate).collect();
        let unchecked = unchecked.into_iter().map(|gate| gate.name).collect();
        (gates, unchecked, forecast)
    }
}

fn behind(nodes: &[v1::ClusterNode], from: KubernetesVersion) -> Option<String> {
    let is_behind = |node: &&v1::ClusterNode| {
        node.kubelet_version.parse().is_ok_and(|kubelet: KubernetesVersion| kubelet.minor < from.minor)
    };
    let names = listed_if_any(nodes.iter().filter(is_behind).map(|node| &node.name))?;
    Some(format!(
        "the upgrade to {} has not reached {names}. Hint: If `liftlock status` shows a rollout, finish that first",
        from.minor_name()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_an_older_minor_version_are_named() {
        let node = |(name, version): (&str, &str)| v1::ClusterNode {
            name: name.to_owned(),
            kubelet_version: version.to_owned(),
            ..Default::default()
        };
        let (nodes, from) =
            ([("cp1", "v1.36.1"), ("w1", "v1.35.3")].map(node), KubernetesVersion::new(1, 36, 2));
        assert!(behind(&nodes, from).unwrap().starts_with("the upgrade to v1.36 has not reached w1. "));
        assert_eq!(behind(&nodes[..1], from), None);
    }
}
