//! `liftlock gates [VERSION]`

use clap::Args;
use liftlock_proto::v1::ListGatesRequest;
use liftlock_view::gates::GatesView;

use crate::cli::CliContext;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;
use crate::cli::target::Target;

/// Options of `gates`.
#[derive(Debug, Args)]
pub struct GatesArgs {
    /// The version to upgrade to. If the upgrade spans several minor versions, the gates are
    /// checked for each minor version [default: the newest version that every node can install, up
    /// to the cluster's next minor version].
    #[arg(value_name = "VERSION")]
    version: Option<Target>,
    /// Show the result as if you accepted these gates, such as api-outage. Repeatable.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    accept: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(context: &CliContext, args: GatesArgs) -> Result<Exit, CliError> {
    let has_version = args.version.is_some();
    let mut client = context.connect_options.connect().await?;
    let to_version = match args.version {
        Some(target) => target.release(&mut client).await?.to_string(),
        None => String::new(),
    };
    let request = ListGatesRequest { to_version, accepted: args.accept };
    let gates = client.list_gates(request).await?.into_inner();
    let view = GatesView::from(gates);
    context.show(&view, args.output)?;
    // The command also succeeds if the user named no version and the cluster already runs the
    // newest available version.
    let is_up_to_date = !has_version && view.nothing_to_do();
    Ok(if view.open() || is_up_to_date { Exit::Done } else { Exit::Refused })
}
