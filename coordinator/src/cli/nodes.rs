//! `liftlock nodes`

use jiff::{SignedDuration, Timestamp};
use liftlock_proto::v1::ListNodesRequest;
use liftlock_view::nodes::NodesView;
use liftlock_view::time::elapsed;

use crate::cli::CliContext;
use crate::cli::connect::newest_rollout;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, OutputArgs};

/// The coordinator waits a few seconds for new facts. Facts of this age are from before the request.
const OUTDATED_S: u32 = 6;

pub(crate) async fn run(context: &CliContext, args: OutputArgs) -> Result<Exit, CliError> {
    let request = ListNodesRequest { refresh: true, ..ListNodesRequest::default() };
    let mut client = context.connect_options.connect().await?;
    let answer = client.list_nodes(request).await?.into_inner();
    let (age_s, mut nodes) = (answer.age_s, NodesView::from(answer));
    if let Some(rollout) = newest_rollout(&mut client).await? {
        nodes.mark(&rollout.into(), Timestamp::now());
    }
    context.show(&nodes, args)?;
    if age_s >= OUTDATED_S {
        output::note(&format!(
            "warning: the state of the nodes is {} old. Cause: no control plane has reported it since then",
            elapsed(SignedDuration::from_secs(age_s.into()))
        ));
    }
    Ok(Exit::Done)
}
