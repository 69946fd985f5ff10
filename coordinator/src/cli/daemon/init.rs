//! `liftlock init`

mod names;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use liftlock_identity::files;
use liftlock_proto::secrets::toml_error;
use liftlock_proto::v1::ListNodesRequest;
use liftlock_server::serve::{DEFAULT_CONFIG, Installed, host_name, parse_name};
use nix::unistd::geteuid;
use tokio::time::{Instant, sleep};

use super::systemd;
use crate::cli::confirm::{ask, can_ask, can_confirm, confirm};
use crate::cli::connect::ConnectOptions;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output;

/// How long to wait for the coordinator's first answer after its service has started.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two attempts to connect.
const PAUSE: Duration = Duration::from_millis(200);

/// Options of `init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// DNS name or IP address at which the agents reach this machine [default: the name in
    /// /etc/liftlock/coordinator.toml; if that file sets no name, the command asks for one].
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    name: Option<String>,
    /// Ask nothing. If neither --name nor the configuration file sets a name, use the host's name.
    #[arg(short, long)]
    yes: bool,
    /// Path of the coordinator's configuration file. Only tests use this option.
    #[arg(long, value_name = "FILE", hide = true)]
    config: Option<PathBuf>,
}

pub(crate) async fn run(args: InitArgs) -> Result<Exit, CliError> {
    if args.config.is_none() && !geteuid().is_root() {
        return Err(CliError::Failed(
            "`liftlock init` must run as root, because it changes the configuration in /etc/liftlock and \
             starts a service"
                .to_owned(),
        ));
    }
    let config = args.config.clone().unwrap_or_else(|| DEFAULT_CONFIG.into());
    let changed = configure(&config, &args).await?;
    let installed = Installed::read(&config).map_err(|error| CliError::Failed(error.to_string()))?;
    output::note("Starting the coordinator's service");
    systemd::start(changed).await.map_err(|error| CliError::Failed(error.to_string()))?;
    wait_for_coordinator(&installed.operator).await?;
    output::write_wrapped(&format!(
        "The coordinator is running. Agents reach it at {}\n\n\
         Now install the package liftlock-agent on every node. Then, on this machine, create a join command for each node:\n  \
         liftlock token create --nodes cp1,cp2,w1\n",
        installed.url
    ))?;
    Ok(Exit::Done)
}

/// Writes the coordinator's host name or address into the configuration file, unless the file
/// already contains it. If an operator has edited the file, first shows the change and asks for
/// confirmation. Returns whether the file was changed.
async fn configure(config: &Path, args: &InitArgs) -> Result<bool, CliError> {
    let invalid = |error: toml::de::Error| {
        CliError::Failed(format!("{} is not valid. Cause: {}", config.display(), toml_error(error)))
    };
    let folder = config.parent().unwrap_or(Path::new("/"));
    if files::metadata(folder)?.is_none() {
        return Err(CliError::Failed(format!(
            "this machine has no folder {}. Hint: Install the package liftlock. Hint: If you do not want to \
             use the package, start the coordinator with `liftlock serve`",
            folder.display()
        )));
    }
    let before = files::read(config)?.unwrap_or_default();
    let name = match &args.name {
        Some(name) => name.clone(),
        None if names::is_set(&before).map_err(invalid)? => return Ok(false),
        None => choose(args.yes).await?,
    };
    let after = names::with_name(&before, &name).map_err(invalid)?;
    if after == before {
        return Ok(false);
    }
    if is_edited(&before) {
        output::note(&format!(
            "{} will change:\n{}",
            config.display(),
            difference(&before, &after).trim_end()
        ));
        if !args.yes {
            can_confirm("give --yes")?;
            confirm("Change the file? [y/N] ".to_owned()).await?;
        }
    }
    files::rewrite(config, &after)?;
    output::note(&format!("Wrote the coordinator's name {name} to {}", config.display()));
    Ok(true)
}

/// Asks the user which host name or address agents should use to reach the coordinator. The default
/// is this machine's host name. If `yes` is true, uses the default without asking.
async fn choose(yes: bool) -> Result<String, CliError> {
    let usual = host_name().and_then(|name| parse_name(&name).ok());
    if yes && let Some(usual) = usual {
        return Ok(usual);
    }
    if yes || !can_ask() {
        return Err(CliError::Usage(
            "the agents need a DNS name or IP address to reach the coordinator. Hint: Give --name NAME, \
             such as liftlock.example"
                .to_owned(),
        ));
    }
    let shown = usual.as_ref().map_or_default(|usual| format!(" [{usual}]"));
    let question = format!("DNS name or IP address at which the agents reach this machine{shown}: ");
    let answer = ask(question).await?;
    match usual {
        Some(usual) if answer.is_empty() => Ok(usual),
        _ => parse_name(&answer).map_err(CliError::Usage),
    }
}

/// Returns whether a configuration file contains any setting. The file that the package installs
/// contains only comments.
fn is_edited(text: &str) -> bool {
    text.lines().map(str::trim).any(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Compares two texts, and returns the lines from the first difference to the last difference.
/// Lines from `before` are marked with `-`, and lines from `after` with `+`.
fn difference(before: &str, after: &str) -> String {
    let (before, after): (Vec<&str>, Vec<&str>) = (before.lines().collect(), after.lines().collect());
    let same = before.iter().zip(&after).take_while(|(old, new)| old == new).count();
    let (before, after) = (before.get(same..).unwrap_or_default(), after.get(same..).unwrap_or_default());
    let end = before.iter().rev().zip(after.iter().rev()).take_while(|(old, new)| old == new).count();
    let marked = |mark: char, lines: &[&str]| -> Vec<String> {
        lines.iter().take(lines.len().saturating_sub(end)).map(|line| format!("  {mark} {line}\n")).collect()
    };
    [marked('-', before), marked('+', after)].concat().concat()
}

/// Waits until the coordinator answers. Connects with the key and certificate in the folder
/// `operator`.
async fn wait_for_coordinator(operator: &Path) -> Result<(), CliError> {
    let connect_options = ConnectOptions { identity: Some(operator.to_owned()), ..ConnectOptions::default() };
    let end = Instant::now() + STARTUP_TIMEOUT;
    loop {
        let Err(error) = ping_coordinator(&connect_options).await else { return Ok(()) };
        if Instant::now() >= end {
            return Err(CliError::Failed(format!(
                "the service has started, but the coordinator has not answered within {} s. Cause: {}. \
                 Hint: `journalctl -u liftlock -n 30` shows the coordinator's log",
                STARTUP_TIMEOUT.as_secs(),
                error.quotable()
            )));
        }
        sleep(PAUSE).await;
    }
}

async fn ping_coordinator(connect_options: &ConnectOptions) -> Result<(), CliError> {
    connect_options.connect().await?.list_nodes(ListNodesRequest::default()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_configuration_file_from_the_package_does_not_count_as_edited() {
        assert!(!is_edited(include_str!("../../../../deploy/config/coordinator.toml")));
        assert!(is_edited("# ours\n  listen = '0.0.0.0:1'\n"));
    }

    #[test]
    fn configuration_diff_shows_only_the_changed_lines() {
        let before = "a\nnames = []\nb\nc\n";
        assert_eq!(difference(before, "a\nnames = [1]\nb\nc\n"), "  - names = []\n  + names = [1]\n");
        assert_eq!(difference(before, "new\na\nnames = []\nb\nc\n"), "  + new\n");
        assert_eq!(difference("a\na\n", "a\n"), "  - a\n");
    }
}
