//! Turns a survey into the answer of `liftlock check`.

use liftlock_core::cluster::{Fact, RequestedApi};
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
        let seen = Seen {
            report: messages::findings::cluster_report(&facts, &facts, ""),
            requested: requested.map(|all| all.into_iter().map(requested_api).collect()),
            nodes_unread,
            configuration_unread,
            manifests,
            compatibility,
        };
        Self { server, versions: (from, to), seen, workloads: workloads.map(messages::workloads) }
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
        gates.push(match met.as_ref().map(|met| met.refusals(policy)) {
            Ok(halts) if halts.is_empty() => (&DRAIN_WILL_HALT, Verdict::Passed, Vec::new()),
            Ok(halts) => {
                (&DRAIN_WILL_HALT, Verdict::Refused, halts.into_iter().map(|halt| halt.message).collect())
            }
            Err(why) => {
                let verdict =
                    if policy.accepts(DRAIN_WILL_HALT.name) { Verdict::Accepted } else { Verdict::Unknown };
                (
                    &DRAIN_WILL_HALT,
                    verdict,
                    vec![format!("it is unknown what the drains would do. Cause: {why}")],
                )
            }
        });
        let forecast = path.filter(|_| met.is_ok()).map(|path| messages::forecast(met, durations(&path, [])));
        let gates = gates.into_iter().map(messages::gate).collect();
        let unchecked = unchecked.into_iter().map(|gate| gate.name).collect();
        (gates, unchecked, forecast)
    }
}
