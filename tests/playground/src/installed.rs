//! `liftlock playground`: starts the same simulated cluster as `cargo demo --hold`. It is for
//! people who have installed Liftlock but do not have its source code.

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use liftlock_fleet::binaries::PLAYGROUND;
use liftlock_standin::programs;

use crate::narrator::Narrator;
use crate::playground::Releases;
use crate::{checked, eprintln, hold};

/// Starts a simulated cluster on which you can try `liftlock`, and waits for Ctrl-C.
#[derive(Debug, Parser)]
#[command(name = "liftlock playground")]
struct Options {
    /// Make upgrades this many times slower, so that they are easier to follow.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0)]
    pace: f64,
    #[command(flatten)]
    releases: Releases,
}

/// Runs the program `liftlock-playground`. If the binary is called by another name, such as
/// `kubeadm`, it acts as that program on a simulated node.
pub fn main() -> ExitCode {
    let called = std::env::args_os().next().unwrap_or_default();
    if Path::new(&called).file_name().is_none_or(|name| name != PLAYGROUND) {
        return programs::main();
    }
    let options = Options::parse();
    let Some(delays) = checked(options.pace, options.releases) else { return ExitCode::from(2) };
    match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime.block_on(hold(&Narrator::new(false), options.releases, delays)),
        Err(error) => {
            eprintln(&format_args!("error: cannot start the simulated cluster: {error}"));
            ExitCode::FAILURE
        }
    }
}
