//! `liftlock playground`

use std::env;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;

use crate::cli::error::CliError;
use crate::cli::exit::Exit;

/// The name of the program that runs the simulated cluster. This program is in a separate package,
/// so that `liftlock` stays small.
const PROGRAM: &str = "liftlock-playground";

/// Options of `playground`.
#[derive(Debug, Args)]
pub struct PlaygroundArgs {
    /// The Kubernetes version that the simulated cluster runs [default: v1.35.3].
    #[arg(long, value_name = "VERSION")]
    version: Option<String>,
    /// The newest version to which you can upgrade the simulated cluster [default: v1.36.2].
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// Make upgrades this many times slower, so that they are easier to follow [default: 1].
    #[arg(long, value_name = "FACTOR")]
    pace: Option<String>,
}

/// Replaces this process by the playground's program. Returns only if that fails.
#[expect(
    clippy::disallowed_methods,
    reason = "the playground is a separate program, which this subcommand starts"
)]
pub(crate) fn run(args: PlaygroundArgs) -> Result<Exit, CliError> {
    let PlaygroundArgs { version, to, pace } = args;
    let given = [("--version", version), ("--to", to), ("--pace", pace)];
    let options = given.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    let error = Command::new(program()).args(options).exec();
    Err(CliError::Failed(if error.kind() == ErrorKind::NotFound {
        format!(
            "the simulated cluster is not installed. Hint: Install the packages {PROGRAM} and \
             liftlock-agent. Hint: If you have Liftlock's source code, you can run `cargo demo --hold` \
             instead"
        )
    } else {
        format!("cannot start {PROGRAM}. Cause: {error}")
    }))
}

/// Finds the playground's program. Returns its path if it is in the same folder as `liftlock`.
/// Otherwise returns only its name, which the system then looks up in `PATH`.
fn program() -> PathBuf {
    let beside = env::current_exe().ok().map(|own| own.with_file_name(PROGRAM));
    beside.filter(|path| path.exists()).unwrap_or_else(|| Path::new(PROGRAM).to_owned())
}
