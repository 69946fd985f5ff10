//! `liftlock check VERSION`: the gates and the forecast, with nothing but a kubeconfig.

use clap::Args;
use liftlock_agent_survey::operator::{Cluster, Survey};
use liftlock_core::cluster::RequestedApi;
use liftlock_core::messages;
use liftlock_core::plan::check::{Checked, check};
use liftlock_core::plan::forecast::forecast;
use liftlock_core::plan::gates::request::DRAIN_WILL_HALT;
use liftlock_core::plan::gates::without_agents::Seen;
use liftlock_core::plan::gates::{Verdict, stored_manifests};
use liftlock_core::plan::minors::minors;
use liftlock_core::plan::planning::refuse_unknown_gates;
use liftlock_core::rollout::duration::durations;
use liftlock_proto::plan::Policy;
use liftlock_proto::strategy::Strategy;
use liftlock_proto::v1::{self, ClusterFacts};
use liftlock_proto::version::KubernetesVersion;
use liftlock_view::check::{CheckView, Outcome};

use crate::cli::CliContext;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::kubeconfig::KubeconfigArgs;
use crate::cli::output::OutputArgs;
use crate::cli::target::Target;
use crate::cli::upgrade_options::UpgradeSpecArgs;

/// Options of `check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    #[command(flatten)]
    wanted: UpgradeSpecArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

pub(crate) async fn run(context: &CliContext, args: CheckArgs) -> Result<Exit, CliError> {
    let wanted = args.wanted.read()?;
    let policy = Policy::try_from(wanted.request.policy.unwrap_or_default())?;
    if let Some(unknown) = refuse_unknown_gates(&policy).next() {
        return Err(CliError::Usage(unknown.message));
    }
    let cluster = args.cluster.open().await?;
    let from = cluster.release().await.ok_or_else(|| {
        CliError::Refused(format!(
            "the cluster runs {}, which is not a release of Kubernetes",
            cluster.version
        ))
    })?;
    let to = release(wanted.target, from)?;
    let survey = cluster.survey(&stored_manifests::removed_apis(from, to)).await;
    let runs_it = |node: &v1::ClusterNode| node.kubelet_version == to.to_string();
    if from == to && survey.facts.nodes.iter().all(runs_it) {
        return Err(CliError::Refused(format!("the cluster already runs {to}: there is nothing to upgrade")));
    }
    let view = judge(&cluster, survey, (from, to), &policy);
    context.show(&view, args.output)?;
    Ok(match view.result {
        Outcome::Passed => Exit::Done,
        Outcome::Refused => Exit::Refused,
        Outcome::Incomplete => Exit::Incomplete,
    })
}

/// Only the nodes know which releases there are. So a minor version stands for its first release
/// that is newer than the cluster's, and `latest` for the newest minor that Liftlock knows.
fn release(target: Target, from: KubernetesVersion) -> Result<KubernetesVersion, CliError> {
    let first_of = |minor: u16| {
        let patch = if minor == from.minor { from.patch.saturating_add(1) } else { 0 };
        KubernetesVersion { minor, patch, ..from }
    };
    let to = match target {
        Target::Release(release) => release,
        Target::Minor(minor) => first_of(minor),
        Target::Latest => first_of(minors().newest_complete().unwrap_or_default().max(from.minor)),
    };
    if to < from {
        return Err(CliError::Refused(format!(
            "{target} is older than {from}, the cluster's current version"
        )));
    }
    if to.minor - from.minor > MOST_MINORS {
        return Err(CliError::Usage(format!(
            "{target} is more than {MOST_MINORS} minor versions after {from}"
        )));
    }
    Ok(to)
}

/// A longer way is a typing error.
const MOST_MINORS: u16 = 30;

fn judge(
    cluster: &Cluster,
    survey: Survey,
    (from, to): (KubernetesVersion, KubernetesVersion),
    policy: &Policy,
) -> CheckView {
    let Survey { facts, nodes_unread, configuration_unread, requested, workloads, manifests } = survey;
    let facts = ClusterFacts { kubeadm_config_version: from.to_string(), ..facts };
    let requested_api = |one: v1::RequestedApi| RequestedApi {
        api: one.api,
        removed_in: one.removed_in.try_into().unwrap_or(u16::MAX),
    };
    let seen = Seen {
        report: liftlock_keeper::cluster_report(&facts, &facts, ""),
        requested: requested.map(|all| all.into_iter().map(requested_api).collect()),
        nodes_unread,
        configuration_unread,
        manifests,
    };
    let Checked { mut gates, unchecked, path } = check(&seen, (from, to), policy);
    let is_in_place = [policy.workers.strategy, policy.control_planes.strategy] == [Strategy::InPlace; 2];
    let met = match (&path, workloads) {
        _ if !is_in_place => {
            Err("only the coordinator knows the machines that would replace nodes".to_owned())
        }
        (_, Err(why)) => Err(why),
        (None, _) => Err(seen.nodes_unread.unwrap_or_default()),
        (Some(path), Ok(workloads)) => Ok(forecast(path, &liftlock_keeper::workloads(workloads))),
    };
    gates.push(match met.as_ref().map(|met| met.refusals(policy)) {
        Ok(halts) if halts.is_empty() => (&DRAIN_WILL_HALT, Verdict::Passed, Vec::new()),
        Ok(halts) => {
            (&DRAIN_WILL_HALT, Verdict::Refused, halts.into_iter().map(|halt| halt.message).collect())
        }
        Err(why) => {
            let verdict =
                if policy.accepts(DRAIN_WILL_HALT.name) { Verdict::Accepted } else { Verdict::Unknown };
            (&DRAIN_WILL_HALT, verdict, vec![format!("it is unknown what the drains would do. Cause: {why}")])
        }
    });
    let forecast = path.filter(|_| met.is_ok()).map(|path| messages::forecast(met, durations(&path, [])));
    let gates = gates.into_iter().map(messages::gate).collect();
    let unchecked = unchecked.into_iter().map(|gate| gate.name).collect();
    CheckView::new(cluster.server.clone(), (from, to), gates, unchecked, forecast)
}
