//! Starts the coordinator's own systemd service.

use std::io::ErrorKind;
use std::process::Stdio;

use tokio::process::Command;

/// The unit of `liftlock serve`.
const UNIT: &str = "liftlock.service";

/// The reason why the coordinator's systemd service is not running. The error message tells the
/// user what to do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error(
        "cannot start the service, because this machine has no systemctl. Hint: Start the coordinator with \
         `liftlock serve`"
    )]
    NoSystemd,
    #[error(
        "`systemctl {verb} {UNIT}` failed. Cause: {}. Hint: To see the coordinator's log, run `journalctl \
         -u liftlock -n 30`",
        why.trim_end_matches('.')
    )]
    Failed { verb: &'static str, why: String },
}

/// Starts the service, and enables it to start at boot. If the service is already running, it is
/// restarted only if `restart` is true. Returns when the coordinator is ready.
pub(crate) async fn start(restart: bool) -> Result<(), ServiceError> {
    systemctl("enable").await?;
    systemctl(if restart { "restart" } else { "start" }).await
}

#[expect(clippy::disallowed_methods, reason = "systemctl is the only program that this module runs")]
async fn systemctl(verb: &'static str) -> Result<(), ServiceError> {
    let output = Command::new("systemctl").args([verb, UNIT]).stdin(Stdio::null()).output().await;
    let failed = |why| ServiceError::Failed { verb, why };
    match output {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let stderr = stderr.trim();
            Err(failed(if stderr.is_empty() { output.status.to_string() } else { stderr.to_owned() }))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Err(ServiceError::NoSystemd),
        Err(error) => Err(failed(error.to_string())),
    }
}
