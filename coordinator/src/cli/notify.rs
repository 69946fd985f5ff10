//! `liftlock notify`

use clap::Args;
use liftlock_proto::v1::NotifyRequest;
use liftlock_view::notify::NotifyView;

use crate::cli::CliContext;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;

/// Options of `notify`.
#[derive(Debug, Args)]
pub struct NotifyArgs {
    /// Send a test message to each destination, and show which destinations have accepted it.
    #[arg(long)]
    test: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(context: &CliContext, args: NotifyArgs) -> Result<Exit, CliError> {
    let request = NotifyRequest { test: args.test };
    let answer = context.connect_options.connect().await?.notify(request).await?.into_inner();
    let destinations = answer.destinations.into_iter().map(Into::into).collect();
    let view = NotifyView { tested: args.test, destinations };
    context.show(&view, args.output)?;
    Ok(if args.test && view.any_failed() { Exit::Error } else { Exit::Done })
}
