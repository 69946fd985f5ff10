//! Checks Liftlock's services and configuration files on this machine, if they are installed here.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use liftlock_identity::files;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::argv::{Argv, journalctl, systemctl_show_service};
use liftlock_proto::secrets::toml_error;
use liftlock_proto::v1::Check;
use liftlock_view::doctor::{CheckView, Component};
use serde::Deserialize;
use tokio::process::Command;
use tokio::time::timeout;

use crate::cli::daemon;

/// The services of Liftlock that can run on this machine.
const SERVICES: [&str; 2] = ["liftlock", "liftlock-agent"];

/// systemd creates this folder when the coordinator first starts.
const STATE: &str = "/var/lib/liftlock-coordinator";

/// The agent's configuration file.
const AGENT_CONFIG: &str = "/etc/liftlock/agent.toml";

/// How long systemd may take to answer.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(20);

/// The agent's settings that `liftlock doctor` checks. The agent checks its other settings itself
/// when it starts.
#[derive(Debug, Deserialize)]
struct AgentSettings {
    #[serde(rename = "coordinator")]
    _coordinator: Option<CoordinatorUrl>,
}

/// Runs all checks on this machine.
pub(super) async fn check() -> Vec<CheckView> {
    let mut checks = Vec::new();
    for service in SERVICES {
        // On a machine without systemd, this command fails. The service then counts as not
        // installed.
        let shown = output(&systemctl_show_service(service)).await.unwrap_or_default();
        // On an operator's machine, the package `liftlock` is only the command line.
        let has_coordinated = || files::metadata(Path::new(STATE)).is_ok_and(|found| found.is_some());
        if service == "liftlock" && shown.contains("ActiveState=inactive") && !has_coordinated() {
            continue;
        }
        checks.extend(Check::of_service(service, &shown, "on this machine"));
    }
    let agent = |text: &str| match toml::from_str::<AgentSettings>(text) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("{AGENT_CONFIG} is invalid. Cause: {}", toml_error(error))),
    };
    checks.extend(daemon::CONFIGURATION.and_then(|(path, validate)| check_file(path, "liftlock", validate)));
    checks.extend(check_file(AGENT_CONFIG, "liftlock-agent", agent));
    checks.into_iter().map(|check| Component::Here.checked(check)).collect()
}

/// Checks the configuration file of a service. The callback `read` parses the file's text. Returns
/// `None` if the file does not exist, or if this user may not read it.
fn check_file(path: &str, service: &str, read: impl Fn(&str) -> Result<(), String>) -> Option<Check> {
    let text = files::read(Path::new(path)).ok().flatten()?;
    Some(match read(&text) {
        Ok(()) => Check::passed(path, format!("{path} is valid")),
        Err(why) => {
            Check::failed(path, why, format!("correct the file, then run `systemctl restart {service}`"))
        }
    })
}

/// The newest lines in the log of a service on this machine. `None` if there are none, or if this
/// user may not read them.
pub(in crate::cli) async fn log(service: &str) -> Option<String> {
    output(&journalctl(service)).await.filter(|log| !log.trim().is_empty())
}

/// Runs a read-only command, and returns its output. Returns `None` if the command fails.
#[expect(
    clippy::disallowed_methods,
    reason = "the state and the log of a service are read with systemd's own commands"
)]
async fn output(argv: &Argv) -> Option<String> {
    let (program, arguments) = argv.split_first()?;
    let run = Command::new(program).args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(SYSTEMD_TIMEOUT, run).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn toml_error_is_shortened_to_one_line() {
        let error = toml::from_str::<AgentSettings>("coordinator = 'http://a'\n").unwrap_err();
        let line = toml_error(error);
        assert!(line.contains("Write it as https://HOST:PORT") && !line.contains('\n'), "{line}");
    }

    #[test]
    fn doctor_skips_the_check_of_a_configuration_file_that_does_not_exist() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("agent.toml");
        let check =
            || check_file(path.to_str().unwrap(), "liftlock-agent", |_| Err("it is wrong".to_owned()));
        assert_eq!(check(), None);
        files::write(&path, "").unwrap();
        let found = check().unwrap();
        assert_eq!(found.finding, "it is wrong");
        assert!(found.fix.contains("`systemctl restart liftlock-agent`"), "{}", found.fix);
    }
}
