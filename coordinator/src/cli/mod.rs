//! The command line for operators. Each subcommand, or a group of similar subcommands, has a file
//! of its own. The other files contain the code that subcommands share.

pub mod apply;
pub mod approve;
pub mod ask;
pub mod backups;
pub mod bundle;
pub mod check;
pub mod completions;
pub mod confirm;
pub mod connect;
#[cfg_attr(not(feature = "daemon"), path = "client_only.rs")]
pub mod daemon;
pub mod diff;
pub mod doctor;
pub mod document;
pub mod duration;
pub mod error;
pub mod etcd;
pub mod exit;
pub mod follow;
pub mod gates;
mod general_options;
pub mod get;
mod halts;
mod help;
pub mod hints;
pub mod history;
mod in_place_options;
pub mod install;
mod kubeconfig;
pub mod login;
pub mod logs;
mod maintain;
pub mod man;
mod masking;
mod next_command;
mod node_list;
pub mod nodes;
pub mod notify;
mod older_coordinator;
pub mod orders;
pub mod output;
pub mod overview;
pub mod page;
pub mod plan;
pub mod plan_or_node;
pub mod progress;
pub mod protect;
pub mod rehearse;
mod replace;
pub mod report;
mod rollback_check;
pub mod schema;
pub mod screen;
mod signing_key;
pub mod status;
mod target;
pub mod token;
mod undo;
pub mod upgrade_agents;
pub mod upgrade_options;
pub mod versions;

use std::env;
use std::error::Error;
use std::io::{IsTerminal, stderr, stdout};
use std::path::PathBuf;

use clap::{Arg, Args, ColorChoice, CommandFactory, Parser, Subcommand};
use liftlock_proto::address::CoordinatorUrl;
use liftlock_view::View;
use liftlock_view::format::render;
use liftlock_view::paint::{Paint, Tone};

use crate::cli::connect::ConnectOptions;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output::OutputArgs;

/// Upgrade a kubeadm cluster to a newer Kubernetes version, unattended.
///
/// If an upgrade is interrupted, Liftlock continues it. If the upgrade of a node fails, Liftlock
/// stops and waits for your decision. `liftlock serve` runs the coordinator; the other commands
/// connect to it.
#[derive(Debug, Parser)]
#[command(
    name = "liftlock",
    version = liftlock_proto::VERSION,
    max_term_width = 110,
    after_long_help = man::after_long_help()
)]
pub struct Cli {
    /// Options that every subcommand accepts.
    #[command(flatten)]
    pub globals: Globals,
    /// The subcommand. If none is given, `liftlock` shows a summary of the nodes and of the newest
    /// rollout.
    #[command(subcommand)]
    pub verb: Option<Verb>,
}

/// A subcommand of `liftlock`.
#[derive(Debug, Subcommand)]
#[cfg_attr(
    not(feature = "daemon"),
    expect(clippy::large_enum_variant, reason = "the program parses one verb")
)]
pub enum Verb {
    /// A subcommand for operators.
    #[command(flatten)]
    Operator(OperatorVerb),
    /// A subcommand that needs the coordinator's own code.
    #[command(flatten)]
    Daemon(daemon::DaemonVerb),
}

/// Options that every subcommand accepts.
#[derive(Debug, Args)]
pub struct Globals {
    /// URL of the coordinator, such as `https://10.0.0.5:7443` [default: the URL that is stored in
    /// the --identity folder].
    #[arg(
        long,
        global = true,
        value_name = "URL",
        env = "LIFTLOCK_COORDINATOR",
        help_heading = "Connection"
    )]
    pub coordinator: Option<CoordinatorUrl>,
    /// Folder with your key, your certificate and the coordinator's CA [default: ~/.config/liftlock
    /// if that folder contains a certificate, otherwise /var/lib/liftlock-coordinator/operator].
    #[arg(long, global = true, value_name = "DIR", env = "LIFTLOCK_IDENTITY", help_heading = "Connection")]
    pub identity: Option<PathBuf>,
    /// The file of a registered SSH key. The command logs in with it, and signs with it if the agents
    /// accept it [default: the key that `install` or `login` has stored].
    #[arg(
        long,
        global = true,
        value_name = "KEY",
        env = "LIFTLOCK_SSH_KEY",
        hide_env_values = true,
        help_heading = "Connection"
    )]
    pub ssh_key: Option<PathBuf>,
    /// The SHA-256 of the coordinator's CA. Only the first login with an SSH key needs it.
    #[arg(long, global = true, value_name = "SHA256", env = "LIFTLOCK_CA", help_heading = "Connection")]
    pub ca: Option<String>,
    /// When to use colours; `auto` uses them on a terminal unless `NO_COLOR` is set.
    #[arg(long, global = true, value_enum, value_name = "WHEN", default_value_t = ColorChoice::Auto)]
    pub color: ColorChoice,
}

/// Returns hidden versions of the options for the connection. They are for
/// subcommands that do not connect to a coordinator. Such subcommands accept these options, but
/// ignore them.
fn unused_connection() -> Vec<Arg> {
    let globals = Globals::augment_args(clap::Command::new(""));
    let connection = globals.get_arguments().filter(|arg| arg.get_help_heading() == Some("Connection"));
    connection.map(|arg| arg.clone().hide(true)).collect()
}

/// The subcommands for operators.
#[derive(Debug, Subcommand)]
pub enum OperatorVerb {
    /// Check whether a cluster is ready for a version, with nothing but a kubeconfig.
    ///
    /// This command runs the gates and the forecast of `liftlock plan`, as far as the Kubernetes API
    /// can answer them. It needs no coordinator and no agent, and changes nothing.
    #[command(args = unused_connection(), mut_args = help::policy_only_in_long_help)]
    Check(check::CheckArgs),
    /// Install the coordinator, the agents and the signing keys over SSH.
    ///
    /// This command shows what is missing, asks, and does only that. Run it again to finish an
    /// interrupted run, to add new nodes, or to change the signing keys.
    Install(install::InstallArgs),
    /// Remove the agents and the coordinator over SSH.
    ///
    /// This command is refused until the current rollout has ended. Backups, the history and the
    /// configuration stay on the machines.
    Uninstall(install::uninstall::UninstallArgs),
    /// Show what an upgrade would do, or why it is refused.
    ///
    /// This command changes nothing. With --rehearse, the nodes download packages and images.
    Plan(plan::PlanArgs),
    /// Show every gate, and whether the cluster passes it.
    ///
    /// A gate is a condition that must be true before an upgrade starts. Some gates are checked
    /// again before the upgrade of each node. This command changes nothing.
    Gates(gates::GatesArgs),
    /// Upgrade the cluster to a version, and show the progress until the rollout ends.
    #[command(alias = "upgrade")]
    Apply(apply::ApplyArgs),
    /// Sign the plan of the current rollout.
    ///
    /// A node with [signing] in its configuration is not upgraded until enough operators have
    /// signed. Use this command when a signature has expired, or when the plan needs a second
    /// operator's signature. Also use it when the coordinator has started the rollout automatically
    /// from an `UpgradePlan`.
    Approve(approve::ApproveArgs),
    /// Show how a document differs from the current rollout.
    ///
    /// The document is an `UpgradePlan`. If no rollout is running, this command compares the
    /// document's target version with the nodes' versions. The command changes nothing.
    Diff(diff::DiffArgs),
    /// Change the maintenance windows, alerts, health checks and hooks of the current rollout.
    ///
    /// The new values come from an `UpgradePlan` document and take effect immediately. All other
    /// fields of the document must be the same as in the current rollout. Hooks with `on: node`
    /// cannot be changed.
    Edit(orders::EditArgs),
    /// Show the progress of a rollout.
    Status(status::StatusArgs),
    /// Show a rollout and its whole plan.
    ///
    /// With `-o yaml` or `-o json`, the output is a document that `plan`, `apply` and `diff` accept
    /// with `-f`.
    Get(get::GetArgs),
    /// Show the nodes, their versions and their agents.
    Nodes(OutputArgs),
    /// Show the installed and the available Kubernetes versions, and whether the version catalogue
    /// approves them.
    Versions(OutputArgs),
    /// Pause the rollout: finish the node upgrades that are in progress, and start no others.
    ///
    /// `liftlock resume` continues the rollout.
    Pause(orders::PauseArgs),
    /// Resume a rollout that was paused or halted.
    ///
    /// If the rollout halted because a node failed, run `liftlock retry` instead. `liftlock status`
    /// shows which command continues the rollout.
    Resume(orders::OrderArgs),
    /// End the rollout early.
    ///
    /// Liftlock finishes the node upgrades that are in progress, and starts no others. Upgraded
    /// nodes stay upgraded. You can abort a rollback only if the rollback is stuck.
    #[command(alias = "cancel")]
    Abort(orders::OrderArgs),
    /// Retry a node that failed or was rolled back.
    ///
    /// Completed steps are not repeated. If the node's rollback failed, this command continues the
    /// rollback.
    ///
    /// A node may also be waiting because its upgrade would overwrite settings that you changed. If
    /// you retry that node, Liftlock upgrades it, and your changes are lost.
    Retry(orders::RetryArgs),
    /// Roll back one node, or every node that the current rollout changed.
    ///
    /// This command is refused once all nodes have been upgraded. It is also refused after
    /// `liftlock abort`. Use `liftlock undo` then.
    #[command(alias = "revert")]
    Rollback(orders::RollbackArgs),
    /// Take the cluster back to the version before the last upgrade, and keep today's data.
    ///
    /// The upgrade must be complete or aborted. `liftlock status` says until when it can be undone.
    /// First, the earlier API server must read a copy of the data. With a node or `--cluster`, this is
    /// another name for `rollback`.
    Undo(undo::UndoArgs),
    /// Upgrade the container runtime, update or reboot nodes, or renew certificates.
    ///
    /// Kubernetes keeps its version. Nodes take turns as in an upgrade.
    Maintain(maintain::MaintainArgs),
    /// Replace a node with a machine that has not joined the cluster yet.
    ///
    /// This works for workers and control planes, even if the old node does not run any more.
    Replace(replace::ReplaceArgs),
    /// List, verify and remove the backups on a node.
    Backups(backups::BackupsArgs),
    /// Show the protected paths of a node, or verify that they are unchanged.
    Protect(protect::ProtectArgs),
    /// Show the commands that restore etcd from a backup.
    Etcd(etcd::EtcdArgs),
    /// Show the history of upgrades, oldest event first.
    #[command(alias = "events")]
    History(history::HistoryArgs),
    /// Show the output of the commands that Liftlock's steps ran on a node.
    Logs(logs::LogsArgs),
    /// Check the installation of Liftlock, and show how to solve each problem.
    ///
    /// This command changes nothing. If the coordinator does not answer, the command looks for the
    /// cause.
    Doctor(doctor::DoctorArgs),
    /// Upgrade Liftlock's agents, one node at a time.
    ///
    /// Each node's package manager installs the new package `liftlock-agent` from the node's own
    /// repositories. This command is refused during a cluster upgrade.
    UpgradeAgents(upgrade_agents::UpgradeAgentsArgs),
    /// Collect the data for a bug report in one file, without secrets.
    ///
    /// This command prints a list of the file's contents. Read the file before you send it.
    Bundle(bundle::BundleArgs),
    /// Show who gets notifications about rollouts, or send a test message.
    ///
    /// You set the recipients in the `[[notify]]` sections of the coordinator's configuration.
    Notify(notify::NotifyArgs),
    /// Write a report of an upgrade to an HTML file.
    ///
    /// The report shows the state of the upgrade, the duration of each step, what was changed, all
    /// events, and the output of steps that failed. It is one file that every browser can show.
    /// Known kinds of secrets are masked. Still, read the file before you send it to others.
    Report(report::ReportArgs),
    /// Print a link to the coordinator's web page, and open the link if this machine has a browser.
    ///
    /// The link works only once and expires after two minutes. The browser stays signed in for 12
    /// hours, with the rights of your certificate.
    Page,
    /// Create, list and revoke join tokens.
    Token(token::TokenArgs),
    /// Log in to the coordinator with a join token or a registered SSH key.
    ///
    /// This command stores your key and your certificate on this machine. Set the coordinator's URL
    /// with `--coordinator`. With --ssh-key, later commands renew the certificate by themselves.
    Login(login::LoginArgs),
    /// Print the JSON schema of `UpgradePlan` documents, or the definition of the custom resource.
    #[command(args = unused_connection())]
    Schema(schema::SchemaArgs),
    /// Print shell completions.
    #[command(args = unused_connection())]
    Completions(completions::CompletionsArgs),
    /// Print one manual page, or write all pages to a folder.
    ///
    /// To view a page in `man`, run for example `liftlock man plan | man -l -`.
    #[command(args = unused_connection())]
    Man(man::ManArgs),
}

/// What every subcommand needs from its environment, such as the user's identity, the coordinator's
/// address and the colour settings.
#[derive(Debug, Clone)]
pub struct CliContext {
    /// Where to look for the user's identity, and which coordinator to connect to.
    pub connect_options: ConnectOptions,
    /// The colour settings for standard output.
    pub paint: Paint,
    /// The colour settings for output to standard error.
    pub error_paint: Paint,
    /// Whether the terminal is limited to plain lines of text. This is the case if `TERM` is `dumb`
    /// or is not set.
    pub dumb_terminal: bool,
    /// Whether the user has a graphical desktop, on which a browser can open a window.
    pub has_windows: bool,
}

impl CliContext {
    /// Reads the options and the environment variables. In `cli/`, only this function and clap read
    /// environment variables.
    pub fn new(globals: Globals) -> Self {
        let no_color = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let set = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let config = set("XDG_CONFIG_HOME").or_else(|| Some(set("HOME")?.join(".config")));
        Self {
            connect_options: ConnectOptions {
                identity: globals.identity,
                coordinator: globals.coordinator,
                ssh_key: globals.ssh_key,
                ca_sha256: globals.ca,
                own_folder: config.map(|config| config.join("liftlock")),
            },
            paint: Paint::choose(globals.color, stdout().is_terminal(), no_color)
                .with_columns(output::columns(stdout())),
            error_paint: Paint::choose(globals.color, stderr().is_terminal(), no_color)
                .with_columns(output::columns(stderr())),
            dumb_terminal: env::var_os("TERM").is_none_or(|term| term.is_empty() || term == "dumb"),
            has_windows: set("DISPLAY").or(set("WAYLAND_DISPLAY")).is_some(),
        }
    }

    /// Prints the output of a subcommand to standard output. Returns [`Exit::Done`].
    pub(crate) fn show(&self, view: &impl View, args: OutputArgs) -> Result<Exit, CliError> {
        output::write(&render(view, args.output, self.paint)?)?;
        Ok(Exit::Done)
    }
}

/// Runs the subcommand and prints its error, if any, to standard error.
pub async fn run(globals: Globals, verb: OperatorVerb) -> Exit {
    let context = CliContext::new(globals);
    let done = match verb {
        OperatorVerb::Check(args) => Box::pin(check::run(&context, args)).await,
        OperatorVerb::Install(args) => Box::pin(install::run(&context, args)).await,
        OperatorVerb::Uninstall(args) => Box::pin(install::uninstall::run(&context, args)).await,
        OperatorVerb::Plan(args) => plan::run(&context, args).await,
        OperatorVerb::Gates(args) => gates::run(&context, args).await,
        OperatorVerb::Apply(args) => Box::pin(apply::run(&context, args)).await,
        OperatorVerb::Approve(args) => approve::run(&context, args).await,
        OperatorVerb::Diff(args) => diff::run(&context, args).await,
        OperatorVerb::Edit(args) => orders::edit(&context, args).await,
        OperatorVerb::Status(args) => status::run(&context, args).await,
        OperatorVerb::Get(args) => get::run(&context, args).await,
        OperatorVerb::Nodes(args) => nodes::run(&context, args).await,
        OperatorVerb::Versions(args) => versions::run(&context, args).await,
        OperatorVerb::Pause(args) => orders::pause(&context, args).await,
        OperatorVerb::Resume(args) => orders::resume(&context, args).await,
        OperatorVerb::Abort(args) => orders::abort(&context, args).await,
        OperatorVerb::Retry(args) => orders::retry(&context, args).await,
        OperatorVerb::Rollback(args) => orders::rollback(&context, args).await,
        OperatorVerb::Undo(args) => Box::pin(undo::run(&context, args)).await,
        OperatorVerb::Maintain(args) => Box::pin(maintain::run(&context, args)).await,
        OperatorVerb::Replace(args) => Box::pin(replace::run(&context, args)).await,
        OperatorVerb::Backups(args) => backups::run(&context, args).await,
        OperatorVerb::Protect(args) => protect::run(&context, args).await,
        OperatorVerb::Etcd(args) => etcd::run(&context, args).await,
        OperatorVerb::History(args) => history::run(&context, args).await,
        OperatorVerb::Logs(args) => logs::run(&context, args).await,
        OperatorVerb::Doctor(args) => doctor::run(&context, args).await,
        OperatorVerb::UpgradeAgents(args) => upgrade_agents::run(&context, args).await,
        OperatorVerb::Bundle(args) => bundle::run(&context, args).await,
        OperatorVerb::Notify(args) => notify::run(&context, args).await,
        OperatorVerb::Report(args) => report::run(&context, args).await,
        OperatorVerb::Page => page::run(&context).await,
        OperatorVerb::Token(args) => token::run(&context, args).await,
        OperatorVerb::Login(args) => login::run(&context, args).await,
        OperatorVerb::Schema(args) => schema::run(&args),
        OperatorVerb::Completions(args) => completions::run(&args),
        OperatorVerb::Man(args) => man::run(&args),
    };
    concluded(done, &context)
}

/// Prints the error, if any, to standard error.
fn concluded(done: Result<Exit, CliError>, context: &CliContext) -> Exit {
    done.unwrap_or_else(|error| {
        if !matches!(error, CliError::ReaderGone) {
            print_error(&error, context.error_paint);
        }
        error.exit()
    })
}

/// Prints an error to standard error.
pub fn print_error(error: &dyn Error, paint: Paint) {
    output::note(&format!("{} {error}", paint.paint(Tone::Bad, "error:")));
}

/// The definition of the command line.
pub fn command() -> clap::Command {
    help::by_task(Cli::command())
}
