//! `liftlock status`

use clap::{Args, ValueEnum};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::{GetRequest, HistoryRequest};
use liftlock_view::format::Format;
use liftlock_view::node::RolloutNodeDetails;
use liftlock_view::rollout::RolloutView;

use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;
use crate::cli::plan_or_node::PlanOrNode;
use crate::cli::progress::Documents;
use crate::cli::{CliContext, follow, progress, screen};

/// Options of `status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Show only this plan or node. Give the plan's id or the node's name [default: the newest
    /// rollout].
    #[arg(value_name = "PLAN|NODE", default_value = "", hide_default_value = true)]
    about: PlanOrNode,
    /// Follow the rollout until it ends or halts.
    #[arg(short, long)]
    watch: bool,
    /// With --watch: do not show the full-screen view, but print a line for each change.
    #[arg(long, requires = "watch")]
    plain: bool,
    /// Output format; `wide` is the table with all columns.
    #[arg(short = 'o', long = "output", value_enum, value_name = "FORMAT", default_value_t)]
    format: StatusFormat,
}

/// An output format of `status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
enum StatusFormat {
    /// A table for people. Its layout may change.
    #[default]
    Table,
    /// The table with all columns.
    Wide,
    /// A JSON document; with `--watch`, one per line.
    Json,
    /// A YAML document; with `--watch`, one document for each change of the rollout.
    Yaml,
}

impl From<StatusFormat> for Format {
    fn from(format: StatusFormat) -> Self {
        match format {
            StatusFormat::Table | StatusFormat::Wide => Self::Table,
            StatusFormat::Json => Self::Json,
            StatusFormat::Yaml => Self::Yaml,
        }
    }
}

pub(crate) async fn run(context: &CliContext, args: StatusArgs) -> Result<Exit, CliError> {
    let wide = CliContext { paint: context.paint.widened(), ..context.clone() };
    let context = if args.format == StatusFormat::Wide { &wide } else { context };
    let format = Format::from(args.format);
    let output = OutputArgs { output: format };
    if let PlanOrNode::Node(node) = &args.about
        && args.watch
    {
        return Err(CliError::Usage(format!(
            "--watch follows the whole rollout, not a single node. Hint: Leave out {node}, or run `liftlock \
             logs {node} --follow`"
        )));
    }
    let mut client = context.connect_options.connect().await?;
    let rollout = client
        .get(GetRequest { plan_id: args.about.plan(), run: 0, changes_only: false })
        .await?
        .into_inner();
    let view = RolloutView::from(rollout);
    if let PlanOrNode::Node(node) = &args.about {
        return context.show(&details(&mut client, view, node).await?, output);
    }
    if !args.watch {
        return context.show(&view, output);
    }
    if format == Format::Table && !args.plain && screen::is_possible(context) {
        return screen::follow(context, client, view).await;
    }
    let mut display = match format {
        Format::Table => progress::lines(format, context),
        Format::Json | Format::Yaml => Box::new(Documents(format)),
    };
    follow::to_the_end(context, client, &view.plan, display.as_mut(), format).await
}

async fn details(
    client: &mut Client,
    rollout: RolloutView,
    node: &NodeName,
) -> Result<RolloutNodeDetails, CliError> {
    let plan = rollout.plan.clone();
    let request = HistoryRequest { plan_id: plan.clone(), node: node.to_string(), newest: 0 };
    let history = client.history(request).await?.into_inner();
    RolloutNodeDetails::new(rollout, node.as_str(), history.into()).ok_or_else(|| {
        CliError::NotFound(format!(
            "{node} is not in the newest rollout, {plan}. Hint: See `liftlock status`"
        ))
    })
}
