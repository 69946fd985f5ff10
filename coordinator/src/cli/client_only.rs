//! Takes the place of `daemon/` in a program that has only the operator's verbs.

use std::ffi::OsString;

use clap::Subcommand;
use serde_json::Value;

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{CliContext, Globals, concluded};

/// The subcommands that this program lacks.
#[derive(Debug, Subcommand)]
pub enum DaemonVerb {
    /// Any of them, with any arguments.
    #[command(hide = true, disable_help_flag = true)]
    #[command(aliases = ["init", "backup", "restore", "ca", "run-hook", "playground"])]
    Serve {
        /// They are ignored.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
}

impl DaemonVerb {
    /// Whether this verb runs the coordinator: never.
    pub fn serves(&self) -> bool {
        false
    }
}

/// Says that this program lacks the verb.
#[expect(clippy::unused_async, reason = "the function that this one replaces waits")]
pub async fn run(globals: Globals, _: DaemonVerb) -> Exit {
    let why = "this program is only the client. Hint: Run this command on Linux, with the package liftlock";
    concluded(Err(CliError::Usage(why.to_owned())), &CliContext::new(globals))
}

type Validate = fn(&str) -> Result<(), String>;

pub(super) const CONFIGURATION: Option<(&str, Validate)> = None;

pub(super) const DEFINITION: Option<fn() -> Value> = None;
