//! Asks for confirmation before an action.

use std::io::{self, IsTerminal, Write};

use clap::{Arg, Args};
use liftlock_view::format::escape_control_chars;
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use tokio::task::spawn_blocking;

use crate::cli::error::CliError;

/// The options `--dry-run` and `--yes`, for subcommands that ask for confirmation before they
/// change something.
#[derive(Debug, Clone, Copy, Args)]
pub struct ConfirmArgs {
    /// Show what would be changed, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Do not ask for confirmation. Required if standard input is not a terminal.
    #[arg(short, long)]
    pub yes: bool,
}

impl ConfirmArgs {
    /// Fails if the subcommand has to ask for confirmation, but standard input is not a terminal.
    pub fn check(self) -> Result<(), CliError> {
        if self.dry_run || self.yes {
            return Ok(());
        }
        can_confirm("review the output of --dry-run, then run the command with --yes")
    }
}

/// If `option` is `--dry-run`, replaces its help text with `help`. This lets each subcommand
/// describe what its own dry run shows. Returns any other option unchanged.
pub fn dry_run_help(option: Arg, help: &'static str) -> Arg {
    if option.get_id() == "dry_run" { option.help(help) } else { option }
}

/// Whether standard input is a terminal, so that the user can answer a prompt.
pub fn can_ask() -> bool {
    io::stdin().is_terminal()
}

/// Fails if standard input is not a terminal. The error includes the text `instead`, which tells
/// the user what to do.
pub fn can_confirm(instead: &str) -> Result<(), CliError> {
    if can_ask() {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "cannot ask for confirmation without a terminal. Hint: To continue, {instead}"
    )))
}

/// Asks for confirmation on the terminal. Fails unless the answer is `y` or `yes`.
pub async fn confirm(question: String) -> Result<(), CliError> {
    match ask(question).await?.to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::NotConfirmed),
    }
}

/// Asks a question on the terminal. Returns the answer without leading and trailing whitespace.
pub async fn ask(question: String) -> Result<String, CliError> {
    Ok(read_line(question).await?.trim().to_owned())
}

async fn read_line(question: String) -> Result<String, CliError> {
    let answer = spawn_blocking(move || {
        let mut stderr = io::stderr().lock();
        stderr.write_all(escape_control_chars(&question).as_bytes())?;
        stderr.flush()?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).map(|_| answer)
    })
    .await
    .map_err(io::Error::other)??;
    Ok(answer)
}

/// Asks for a password on the terminal, which does not show it.
pub async fn ask_secretly(question: String) -> Result<String, CliError> {
    let usual = tcgetattr(io::stdin()).map_err(io::Error::from)?;
    let mut silent = usual.clone();
    silent.local_flags = (usual.local_flags - LocalFlags::ECHO) | LocalFlags::ECHONL;
    tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &silent).map_err(io::Error::from)?;
    let answer = read_line(question).await;
    tcsetattr(io::stdin(), SetArg::TCSANOW, &usual).map_err(io::Error::from)?;
    Ok(answer?.trim_end_matches(['\r', '\n']).to_owned())
}
