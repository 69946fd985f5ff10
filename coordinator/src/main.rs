//! `liftlock`: the coordinator and the operator's command line.

use std::error::Error;
use std::io::{self, IsTerminal, stderr};
use std::process::ExitCode;

use liftlock::cli::exit::Exit;
use liftlock::cli::{self, Cli, Verb, daemon, overview};
use liftlock_view::paint::Paint;
use tokio::runtime::{Builder, Runtime};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

fn main() -> ExitCode {
    let Cli { globals, verb } = cli::hints::parse();
    liftlock_proto::crypto::install();
    match verb {
        Some(Verb::Daemon(verb)) if verb.serves() => serve(daemon::run(globals, verb)),
        Some(Verb::Daemon(verb)) => operate(daemon::run(globals, verb)),
        Some(Verb::Operator(verb)) => operate(cli::run(globals, verb)),
        None => operate(overview::run(globals)),
    }
    .into()
}

fn serve(run: impl Future<Output = Exit>) -> Exit {
    log(LevelFilter::INFO);
    with(Builder::new_multi_thread().enable_all().build(), |runtime| runtime.block_on(run))
}

fn operate(run: impl Future<Output = Exit>) -> Exit {
    log(LevelFilter::OFF);
    with(Builder::new_current_thread().enable_all().build(), |runtime| runtime.block_on(run))
}

fn with(runtime: io::Result<Runtime>, run: impl FnOnce(Runtime) -> Exit) -> Exit {
    runtime.map_or_else(|error| failed(&error), run)
}

fn failed(error: &dyn Error) -> Exit {
    cli::print_error(error, Paint::OFF);
    Exit::Error
}

/// Starts to log to standard error. Leaves out messages below `level`, unless `LIFTLOCK_LOG` sets
/// another level.
fn log(level: LevelFilter) {
    let asked = std::env::var("LIFTLOCK_LOG").ok().and_then(|wanted| wanted.parse().ok());
    // kube logs every failed request, but an API server is expected to be away during its upgrade.
    let filter: Targets = asked
        .unwrap_or_else(|| Targets::new().with_default(level).with_target("kube_client", LevelFilter::OFF));
    let log = tracing_subscriber::fmt::layer().with_ansi(stderr().is_terminal()).with_writer(stderr);
    tracing_subscriber::registry().with(log.with_filter(filter)).init();
}
