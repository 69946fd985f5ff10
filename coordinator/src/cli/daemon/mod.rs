//! The verbs that need the coordinator's own code, and so Linux. Nothing else in `cli/` may use that code.
//! Without the feature `daemon`, `client_only.rs` takes the place of this folder.

pub mod backup;
pub mod ca;
pub mod init;
pub mod playground;
pub mod restore;
mod systemd;

use clap::Subcommand;
use liftlock_server::serve::{self, DEFAULT_CONFIG, ServeError, ServeOptions, run_hook};
use liftlock_store::backup::BackupError;
use serde_json::Value;

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{CliContext, Globals, concluded, unused_connection};

/// The subcommands for the coordinator's machine, and the playground.
#[derive(Debug, Subcommand)]
pub enum DaemonVerb {
    /// Run the coordinator.
    ///
    /// Command-line options override the settings in the configuration file.
    #[command(args = unused_connection())]
    Serve(ServeOptions),
    /// Set up and start the coordinator on this machine.
    ///
    /// This command writes the name of this machine to /etc/liftlock/coordinator.toml and starts
    /// the service `liftlock`. You can run it again at any time.
    #[command(args = unused_connection())]
    Init(init::InitArgs),
    /// Save the state of the coordinator in a file.
    ///
    /// Run this command as root on the coordinator's machine, while the coordinator runs. The file
    /// contains the plans, the leases, the history, the CA and the configuration. For the backups
    /// of nodes, use `liftlock backups` instead.
    Backup(backup::BackupArgs),
    /// Restore the coordinator from a backup of its state.
    ///
    /// Run this command as root on the coordinator's machine, while the coordinator does not run.
    /// By default, the coordinator's configuration file is not restored. To restore the
    /// configuration file, run `liftlock restore FILE
    /// --write-config`.
    #[command(args = unused_connection())]
    Restore(restore::RestoreArgs),
    /// Replace the coordinator's CA without locking out agents or users.
    ///
    /// Run these commands as root on the coordinator's machine.
    Ca(ca::CaArgs),
    /// Run a hook's command on behalf of the coordinator. The unit liftlock-hook@.service calls
    /// this subcommand.
    #[command(hide = true)]
    RunHook,
    /// Start a simulated cluster on which you can try `liftlock`.
    ///
    /// You need no root rights, no network and no real cluster. Ctrl-C ends the simulation and
    /// removes its files.
    #[command(args = unused_connection())]
    Playground(playground::PlaygroundArgs),
}

impl DaemonVerb {
    /// Whether this verb runs the coordinator, which needs a log and several threads.
    pub fn serves(&self) -> bool {
        matches!(self, Self::Serve(_))
    }
}

/// Runs the subcommand and prints its error, if any, to standard error.
pub async fn run(globals: Globals, verb: DaemonVerb) -> Exit {
    let context = CliContext::new(globals);
    let done = match verb {
        DaemonVerb::Serve(options) => {
            let served = Box::pin(serve::run(options)).await;
            served.map(|()| Exit::Done).map_err(|error| CliError::Failed(error.to_string()))
        }
        DaemonVerb::Init(args) => init::run(args).await,
        DaemonVerb::Backup(args) => backup::run(&context, args).await,
        DaemonVerb::Restore(args) => restore::run(&args),
        DaemonVerb::Ca(args) => ca::run(&context, args).await,
        DaemonVerb::RunHook => run_hook().await.map(|()| Exit::Done).map_err(|error| {
            CliError::Failed(format!("cannot talk to the coordinator over standard input. Cause: {error}"))
        }),
        DaemonVerb::Playground(args) => playground::run(args),
    };
    concluded(done, &context)
}

/// Checks the text of a configuration file.
pub(super) type Validate = fn(&str) -> Result<(), String>;

/// The path of the coordinator's configuration on this machine, and what checks it.
pub(super) const CONFIGURATION: Option<(&str, Validate)> =
    Some((DEFAULT_CONFIG, |_| serve::check_configuration().map_err(|error| error.to_string())));

/// Makes the `CustomResourceDefinition` of `UpgradePlan` objects.
pub(super) const DEFINITION: Option<fn() -> Value> = Some(liftlock_server::plans::resource::definition);

/// The other verbs meet this error only in the coordinator's configuration.
impl From<ServeError> for CliError {
    fn from(error: ServeError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::File(error) => Self::File(error),
            error if error.is_refusal() => Self::BackupRefused(error.to_string()),
            error => Self::Failed(error.to_string()),
        }
    }
}
