//! `liftlock check VERSION`: the gates and the forecast, with nothing but a kubeconfig.

use clap::Args;
use liftlock_core::plan::gates::stored_manifests::{gone_apis, removed_apis};
use liftlock_core::plan::minors::minors;
use liftlock_core::plan::planning::refuse_unknown_gates;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::health_checks::{HealthCheck, first_invalid, first_unreadable};
use liftlock_proto::plan::Policy;
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;
use liftlock_survey::operator::Cluster;
use liftlock_view::check::Outcome;

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::kubeconfig::KubeconfigArgs;
use crate::cli::output::OutputArgs;
use crate::cli::target::Target;
use crate::cli::upgrade_options::UpgradeSpecArgs;
use crate::cli::{CliContext, next_command, output};

mod judge;

/// Options of `check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Also list each drain, each gate, and the sources of the facts about add-ons.
    #[arg(long)]
    details: bool,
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
    require_possible(&cluster, &Conduct::try_from(wanted.request.conduct.unwrap_or_default())?.health_checks)
        .await?;
    let from = cluster.release().await.ok_or_else(|| {
        CliError::Refused(format!(
            "the cluster runs {}, which is not a release of Kubernetes",
            cluster.version
        ))
    })?;
    let to = release(wanted.target, from)?;
    let survey = cluster.survey(&removed_apis(from, to), &gone_apis(from)).await;
    let runs_it = |node: &v1::ClusterNode| node.kubelet_version == to.to_string();
    if from == to && survey.facts.nodes.iter().all(runs_it) {
        return Err(CliError::Refused(format!("the cluster already runs {to}: there is nothing to upgrade")));
    }
    let (mut view, options) =
        judge::Case::new(cluster.server, survey, (from, to), &wanted.table).answer(&policy);
    let words = next_command::words();
    let is_for_document = args.wanted.is_document() && options.as_ref().is_some_and(|all| !all.is_empty());
    view.has_details = args.details;
    view.next_command = match view.result {
        // Options cannot be combined with a document.
        Outcome::Refused if args.wanted.is_document() => None,
        Outcome::Refused => options.map(|options| next_command::again(&words, &options)),
        Outcome::Passed | Outcome::Incomplete => Some(next_command::apply(&words)),
    };
    context.show(&view, args.output)?;
    if is_for_document {
        output::note(next_command::ACCEPT_IN_DOCUMENT);
    }
    Ok(match view.result {
        Outcome::Passed => Exit::Done,
        Outcome::Refused => Exit::Refused,
        Outcome::Incomplete => Exit::Incomplete,
    })
}

/// Refuses health checks that would hold the rollout for ever.
async fn require_possible(cluster: &Cluster, checks: &[HealthCheck]) -> Result<(), CliError> {
    if let Some(why) = first_invalid(checks) {
        return Err(CliError::Refused(why));
    }
    let mut causes = Vec::new();
    for HealthCheck { api_version, kind, .. } in checks {
        causes.push(cluster.require_kind(api_version, kind).await.err().unwrap_or_default());
    }
    first_unreadable(&causes).map_or(Ok(()), |why| Err(CliError::Refused(why)))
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
