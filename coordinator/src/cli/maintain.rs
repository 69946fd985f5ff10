//! `liftlock maintain`

use clap::Args;
use liftlock_core::plan::maintenance::described;
use liftlock_proto::maintenance::Maintenance;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlanKind, Policy};
use liftlock_proto::v1::MakePlanRequest;
use liftlock_view::counted;

use crate::cli::CliContext;
use crate::cli::apply::{Planned, StartArgs};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::general_options::SystemArgs;
use crate::cli::in_place_options::InPlaceArgs;

/// Options of `maintain`.
#[derive(Debug, Args)]
pub struct MaintainArgs {
    /// Maintain only these nodes. [default: all]
    #[arg(value_name = "NODE", value_delimiter = ',')]
    nodes: Vec<NodeName>,
    /// Maintain only the nodes with these labels, such as `pool=gpu`.
    #[arg(short = 'l', long)]
    selector: Option<String>,
    /// Renew the certificates of each control plane, and restart its components. This needs no drain.
    #[arg(long, help_heading = "Policy")]
    renew_certificates: bool,
    #[command(flatten)]
    system: SystemArgs,
    #[command(flatten)]
    settings: InPlaceArgs,
    #[command(flatten)]
    start: StartArgs,
}

pub(crate) async fn run(context: &CliContext, args: MaintainArgs) -> Result<Exit, CliError> {
    let MaintainArgs { nodes, selector, renew_certificates, system, settings, start } = args;
    let (policy, conduct) = settings.read()?;
    let kind = PlanKind::Maintenance(Maintenance { nodes, selector, renew_certificates, number: 0 });
    let policy = system.set_in(Policy { kind, ..policy });
    if described(&policy).is_none() {
        let why = "say what to do, with --runtime, --system-updates, --reboot or --renew-certificates";
        return Err(CliError::Usage(why.to_owned()));
    }
    let mut client = context.connect_options.connect().await?;
    let request = MakePlanRequest {
        to_version: String::new(),
        policy: Some(policy.into()),
        conduct,
        ..Default::default()
    };
    let planned = Planned::ask(&mut client, request, None).await?;
    let planned = start.settle_halts(context, &mut client, planned).await?;
    let Some(view) = &planned.view.plan else {
        return start.refuse(context, "the nodes cannot be maintained", planned);
    };
    let question = format!("Maintain {}? [y/N] ", counted(view.nodes.len(), "node"));
    Box::pin(start.start(context, client, planned, question)).await
}
