//! `cargo demo` upgrades a stand-in cluster while the user watches, and kills an agent in the
//! middle. With `--hold`, it only starts the cluster, so that the user can try commands on it.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]

mod cluster;
pub mod installed;
mod narrator;
mod playground;
mod report;
mod story;

use std::process::ExitCode;

use clap::{Arg, Parser};
use liftlock_standin::node::Delays;
use serde_json::json;

use crate::narrator::Narrator;
use crate::playground::Releases;

/// Upgrades a simulated cluster of 3 control planes and 3 workers with the real coordinator and
/// agents. Kills one agent during the upgrade. The demo needs neither root nor a network, and
/// leaves nothing behind.
#[derive(Debug, Parser)]
#[command(name = "cargo demo", mut_args(with_hold))]
pub struct Options {
    /// Print the result as one JSON object on standard output, and all other text on standard
    /// error.
    #[arg(long)]
    json: bool,
    /// Make the upgrade this many times slower, so that it is easier to follow.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0)]
    pace: f64,
    /// Do not upgrade. Start 3 control planes and 2 workers, and wait for Ctrl-C. Meanwhile you can
    /// run `liftlock` commands in another terminal.
    #[arg(long, conflicts_with = "json")]
    hold: bool,
    #[command(flatten)]
    releases: Releases,
}

/// Allows the options `--from` and `--to` only together with `--hold`.
fn with_hold(option: Arg) -> Arg {
    if !matches!(option.get_id().as_str(), "from" | "to") {
        return option;
    }
    option.requires("hold").help_heading("Options with --hold")
}

/// Runs the demo.
pub async fn main() -> ExitCode {
    let options = Options::parse();
    let Some(delays) = checked(options.pace, options.releases) else { return ExitCode::from(2) };
    let narrator = Narrator::new(options.json);
    if options.hold {
        narrator.line("Building the programs, if they are not built yet");
        return hold(&narrator, options.releases, delays).await;
    }
    // The fleet is dropped no matter how the demo ends. Dropping the fleet stops all its processes
    // and removes its folders.
    let ended = tokio::select! {
        ended = story::run(&narrator, delays) => ended,
        () = interrupted() => return was_interrupted(&narrator),
    };
    match ended {
        Ok(report) => {
            narrator.end(&report);
            if options.json {
                narrator::print_json(&report);
            }
            if report.ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln(&format_args!("error: {error:#}"));
            if options.json {
                narrator::print_json(&json!({"ok": false, "error": format!("{error:#}")}));
            }
            ExitCode::FAILURE
        }
    }
}

/// Starts a simulated cluster on which the user can try commands. Keeps the cluster running until
/// the user presses Ctrl-C.
async fn hold(narrator: &Narrator, releases: Releases, delays: Delays) -> ExitCode {
    playground::hold(narrator, releases, delays).await.unwrap_or_else(|error| {
        eprintln(&format_args!("error: {error:#}"));
        ExitCode::FAILURE
    })
}

/// Checks the demo's options, and returns the durations of operations on the simulated nodes. If an
/// option is invalid, prints an error and returns `None`.
fn checked(pace: f64, releases: Releases) -> Option<Delays> {
    if !(0.1..=100.0).contains(&pace) {
        eprintln(&"error: --pace must be a number from 0.1 to 100");
        return None;
    }
    if let Err(error) = releases.check() {
        eprintln(&format_args!("error: {error}"));
        return None;
    }
    Some(Delays::paced(2.5 * pace))
}

fn was_interrupted(narrator: &Narrator) -> ExitCode {
    narrator.line("");
    narrator.line("Interrupted. All processes are stopped and all files are removed.");
    ExitCode::from(130)
}

/// Waits for Ctrl-C, SIGTERM or SIGHUP. SIGHUP arrives when the terminal is closed.
async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let (Ok(mut terminate), Ok(mut hangup)) = (signal(SignalKind::terminate()), signal(SignalKind::hangup()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
}

fn eprintln(message: &dyn std::fmt::Display) {
    use std::io::Write as _;
    _ = writeln!(std::io::stderr(), "{message}");
}
