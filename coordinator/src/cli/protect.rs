//! `liftlock protect show|verify NODE`

use clap::{Args, Subcommand};
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::{CompareProtectedPaths, ShowProtectedPaths};
use liftlock_view::protect::{ProtectedPathsView, ProtectionVerdictView};

use crate::cli::CliContext;
use crate::cli::ask::{NodeArgs, answer, ask};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;

/// Options of `protect`.
#[derive(Debug, Args)]
pub struct ProtectArgs {
    #[command(subcommand)]
    verb: ProtectVerb,
}

#[derive(Debug, Subcommand)]
enum ProtectVerb {
    /// Show the protected paths of a node.
    ///
    /// Liftlock checks that an upgrade does not damage these files and folders. The column CLASS
    /// says which changes are allowed. The column SOURCE says where the path's rule is defined.
    Show(NodeArgs),
    /// Compare the protected paths of a node with their state before the node's last upgrade.
    ///
    /// The comparison also shows changes that someone made on purpose. This command changes
    /// nothing.
    Verify(NodeArgs),
}

pub(crate) async fn run(context: &CliContext, args: ProtectArgs) -> Result<Exit, CliError> {
    match args.verb {
        ProtectVerb::Show(args) => show(context, args).await,
        ProtectVerb::Verify(args) => verify(context, args).await,
    }
}

async fn show(context: &CliContext, args: NodeArgs) -> Result<Exit, CliError> {
    let mut client = context.connect_options.connect().await?;
    let asked = Kind::ShowProtectedPaths(ShowProtectedPaths {});
    let paths = ask(&mut client, &args.node, asked, answer!(ProtectedPaths)).await?;
    context.show(&ProtectedPathsView::new(&args.node, paths), args.output)
}

async fn verify(context: &CliContext, args: NodeArgs) -> Result<Exit, CliError> {
    let mut client = context.connect_options.connect().await?;
    let asked = Kind::CompareProtectedPaths(CompareProtectedPaths {});
    let verdict = ask(&mut client, &args.node, asked, answer!(ProtectedPathsVerdict)).await?;
    let view = ProtectionVerdictView::new(&args.node, verdict);
    context.show(&view, args.output)?;
    Ok(if view.intact { Exit::Done } else { Exit::NotRaised })
}
