//! `liftlock backups list|verify|prune NODE`

use clap::{Args, Subcommand};
use liftlock_proto::name::NodeName;
use liftlock_proto::retention::{Age, Retention, Size};
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::{ListBackups, PruneBackups, VerifyBackups};
use liftlock_view::View;
use liftlock_view::backups::{BackupsView, PrunedView, VerdictsView};

use crate::cli::CliContext;
use crate::cli::ask::{NodeArgs, answer, ask};
use crate::cli::confirm::{ConfirmArgs, confirm, dry_run_help};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::{self, OutputArgs};

/// Options of `backups`.
#[derive(Debug, Args)]
pub struct BackupsArgs {
    #[command(subcommand)]
    verb: BackupsVerb,
}

#[derive(Debug, Subcommand)]
enum BackupsVerb {
    /// List the backups of a node, and the backup folders that kubeadm has left there.
    List(NodeArgs),
    /// Check whether the files in a node's backups are complete and unchanged.
    Verify(VerifyArgs),
    /// Remove old backups of a node. The newest complete backup is always kept.
    ///
    /// A backup is removed if it exceeds one of the given limits. If you give no limit, the limits
    /// in the agent's configuration apply. What a retry or a rollback needs is kept. The backup of the
    /// last upgrade is removed only for its age.
    Prune(PruneArgs),
}

#[derive(Debug, Args)]
struct VerifyArgs {
    /// The node's name.
    #[arg(value_name = "NODE")]
    node: NodeName,
    /// The backup's name, as `liftlock backups list` shows it [default: all backups].
    #[arg(value_name = "BACKUP")]
    backup: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
#[command(mut_args(|option| dry_run_help(option, "Show what would be removed, and remove nothing")))]
struct PruneArgs {
    /// The node's name.
    #[arg(value_name = "NODE")]
    node: NodeName,
    /// Keep only the newest NUMBER complete backups.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Remove backups that are older than this, such as 30d.
    #[arg(long, value_name = "AGE")]
    older_than: Option<Age>,
    /// Keep only the newest backups, up to this total size, such as 5GiB.
    #[arg(long, value_name = "SIZE")]
    max_size: Option<Size>,
    /// Also remove all backup folders that kubeadm itself made. kubeadm never removes them.
    #[arg(long)]
    kubeadm_leftovers: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(context: &CliContext, args: BackupsArgs) -> Result<Exit, CliError> {
    match args.verb {
        BackupsVerb::List(args) => list(context, args).await,
        BackupsVerb::Verify(args) => verify(context, args).await,
        BackupsVerb::Prune(args) => prune(context, args).await,
    }
}

async fn list(context: &CliContext, args: NodeArgs) -> Result<Exit, CliError> {
    let mut client = context.connect_options.connect().await?;
    let asked = Kind::ListBackups(ListBackups {});
    let backups = ask(&mut client, &args.node, asked, answer!(Backups)).await?;
    context.show(&BackupsView::new(&args.node, backups), args.output)
}

async fn verify(context: &CliContext, args: VerifyArgs) -> Result<Exit, CliError> {
    let mut client = context.connect_options.connect().await?;
    let asked = Kind::VerifyBackups(VerifyBackups { backup: args.backup.unwrap_or_default() });
    let verdicts = ask(&mut client, &args.node, asked, answer!(Verdicts)).await?;
    let view = VerdictsView::new(&args.node, verdicts);
    context.show(&view, args.output)?;
    Ok(if view.all_intact() { Exit::Done } else { Exit::NotRaised })
}

async fn prune(context: &CliContext, args: PruneArgs) -> Result<Exit, CliError> {
    args.confirm.check()?;
    let retention = Retention { keep: args.keep, age: args.older_than, size: args.max_size };
    let mut wanted = PruneBackups {
        retention: (retention != Retention::default()).then(|| retention.into()),
        kubeadm_leftovers: args.kubeadm_leftovers,
        dry_run: true,
    };
    let mut client = context.connect_options.connect().await?;
    let mut asked = async |wanted: PruneBackups| {
        let pruned = ask(&mut client, &args.node, Kind::PruneBackups(wanted), answer!(Pruned)).await?;
        Ok::<_, CliError>(PrunedView::new(&args.node, pruned))
    };
    let mut view = asked(wanted).await?;
    if !args.confirm.dry_run && !view.pruned.is_empty() {
        if !args.confirm.yes {
            output::note(view.table(context.error_paint).trim_end());
            confirm(format!("Permanently delete {}? [y/N] ", view.count())).await?;
        }
        wanted.dry_run = false;
        view = asked(wanted).await?;
    }
    context.show(&view, args.output)
}
