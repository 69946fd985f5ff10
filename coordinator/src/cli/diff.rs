//! `liftlock diff -f FILE`

use clap::Args;
use liftlock_document::Spec;
use liftlock_proto::v1::ListNodesRequest;
use liftlock_view::diff::DiffView;
use liftlock_view::nodes::NodesView;

use crate::cli::CliContext;
use crate::cli::connect::newest_rollout;
use crate::cli::document::DocumentArgs;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;

/// Options of `diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    #[command(flatten)]
    document: DocumentArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `liftlock diff`. The command uses different exit codes for an error and for a difference,
/// so that a script can tell them apart.
pub(crate) async fn run(context: &CliContext, args: DiffArgs) -> Result<Exit, CliError> {
    diff(context, args).await.map_err(|error| match error.exit() {
        Exit::Error => CliError::NotCompared(Box::new(error)),
        _ => error,
    })
}

async fn diff(context: &CliContext, args: DiffArgs) -> Result<Exit, CliError> {
    let view = compare(context, &args.document.read()?.spec).await?;
    context.show(&view, args.output)?;
    Ok(if view.differences.is_empty() { Exit::Done } else { Exit::Different })
}

async fn compare(context: &CliContext, spec: &Spec) -> Result<DiffView, CliError> {
    let mut client = context.connect_options.connect().await?;
    let newest = newest_rollout(&mut client).await?;
    if let Some(running) = newest.filter(|rollout| rollout.ended_at_ms == 0) {
        return Ok(DiffView::against_rollout(spec, running.try_into()?)?);
    }
    let NodesView(nodes) =
        client.list_nodes(ListNodesRequest { ask_anew: true, refresh: false }).await?.into_inner().into();
    if nodes.is_empty() {
        return Err(CliError::NotFound(
            "cannot compare the UpgradePlan with the cluster, because the coordinator does not know of any \
             node yet. Hint: See `liftlock nodes`"
                .to_owned(),
        ));
    }
    Ok(DiffView::against_nodes(spec.to_version, &nodes))
}
