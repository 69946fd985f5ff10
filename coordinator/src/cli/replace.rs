//! `liftlock replace OLD --with NEW`
//!
//! Only the command line can request the replacement of a specific node. An `UpgradePlan` document
//! cannot, because a coordinator that watches the document would replace the node again and again.
//! Documents can use the strategies `surge` and `blue-green` instead. These strategies stop
//! replacing nodes when the cluster has reached the target version.

use clap::Args;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlanKind, Policy, Replacement};
use liftlock_proto::v1::MakePlanRequest;

use crate::cli::CliContext;
use crate::cli::apply::{Planned, StartArgs};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::general_options::SharedArgs;

/// Options of `replace`.
#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// The node that leaves the cluster.
    #[arg(value_name = "OLD")]
    old: NodeName,
    /// The machine that joins the cluster. Enrol its agent first. Until the machine joins,
    /// `liftlock nodes` lists it as "not joined".
    #[arg(long, value_name = "NEW")]
    with: NodeName,
    #[command(flatten)]
    start: StartArgs,
    /// Replace the node even if these gates are closed. The usual ones: api-outage,
    /// drain-only-node, drain-will-halt, node-is-gone, runs-coordinator, alerts-firing, kured-lock,
    /// storage-degraded, workloads-worse. Accept node-is-gone only if the node OLD is switched off
    /// permanently. This option can be repeated.
    #[arg(long, help_heading = "Policy", value_name = "NAME,…", value_delimiter = ',')]
    accept: Vec<String>,
    #[command(flatten)]
    shared: SharedArgs,
}

impl ReplaceArgs {
    /// Makes the request for a plan. The request names no version, because only the coordinator
    /// knows which version the cluster runs.
    fn request(&self) -> MakePlanRequest {
        let policy = Policy {
            accepted: self.accept.clone(),
            kind: PlanKind::Replacement(Replacement { old: self.old.clone(), with: self.with.clone() }),
            ..self.shared.set_in(Policy::default())
        };
        MakePlanRequest { to_version: String::new(), policy: Some(policy.into()), ..Default::default() }
    }
}

pub(crate) async fn run(context: &CliContext, args: ReplaceArgs) -> Result<Exit, CliError> {
    let mut client = context.connect_options.connect().await?;
    let planned = Planned::ask(&mut client, args.request(), None).await?;
    let planned = args.start.settle_halts(context, &mut client, planned).await?;
    if planned.view.plan.is_none() {
        let what = format!("{} cannot replace {}", args.with, args.old);
        return args.start.refuse(context, &what, planned);
    }
    let question = format!("Add {} to the cluster and remove {}? [y/N] ", args.with, args.old);
    Box::pin(args.start.start(context, client, planned, question)).await
}
