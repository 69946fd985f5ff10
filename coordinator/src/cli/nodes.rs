//! `liftlock nodes`

use jiff::Timestamp;
use liftlock_proto::v1::ListNodesRequest;
use liftlock_view::nodes::NodesView;

use crate::cli::CliContext;
use crate::cli::connect::newest_rollout;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;

pub(crate) async fn run(context: &CliContext, args: OutputArgs) -> Result<Exit, CliError> {
    let request = ListNodesRequest { ask_anew: false };
    let mut client = context.connect_options.connect().await?;
    let mut nodes = NodesView::from(client.list_nodes(request).await?.into_inner());
    if let Some(rollout) = newest_rollout(&mut client).await? {
        nodes.mark(&rollout.into(), Timestamp::now());
    }
    context.show(&nodes, args)
}
