//! `liftlock versions`

use liftlock_proto::v1::ListVersionsRequest;
use liftlock_view::versions::VersionsView;

use crate::cli::CliContext;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;

pub(crate) async fn run(context: &CliContext, args: OutputArgs) -> Result<Exit, CliError> {
    let request = ListVersionsRequest {};
    let versions = context.connect_options.connect().await?.list_versions(request).await?.into_inner();
    context.show(&VersionsView::from(versions), args)
}
