//! `liftlock history`

use clap::Args;
use liftlock_proto::v1::HistoryRequest;
use liftlock_view::history::HistoryView;

use crate::cli::CliContext;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;
use crate::cli::plan_or_node::PlanOrNode;

/// Options of `history`.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// Show only the events of one plan or node. Give the plan's id or the node's name [default:
    /// all events].
    #[arg(value_name = "PLAN|NODE", default_value = "", hide_default_value = true)]
    about: PlanOrNode,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(context: &CliContext, args: HistoryArgs) -> Result<Exit, CliError> {
    let request = HistoryRequest { plan_id: args.about.plan(), node: args.about.node(), newest: 0 };
    let history = context.connect_options.connect().await?.history(request).await?.into_inner();
    let missing = match &args.about {
        PlanOrNode::Node(node) => Some(format!("about a node named {node}. Hint: See `liftlock nodes`")),
        PlanOrNode::Plan(id) => {
            Some(format!("for plan {id}. Hint: `liftlock history` shows the events of all plans"))
        }
        PlanOrNode::Neither => None,
    };
    if let Some(missing) = missing.filter(|_| history.events.is_empty()) {
        return Err(CliError::NotFound(format!("the history has no event {missing}")));
    }
    context.show(&HistoryView::from(history), args.output)
}
