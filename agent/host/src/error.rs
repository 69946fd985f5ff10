//! Errors of operations on the machine. Each message says what happened, to which file or command,
//! why, and what to do.

use std::time::Duration;

use camino::Utf8PathBuf;
use liftlock_proto::argv::Argv;
use liftlock_proto::frozen::LAST_OUTPUT;
use liftlock_proto::message::with_note;
use rustix::io::Errno;

use crate::lease::LeaseLost;

/// An operation on the machine, or a request to an API, failed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The agent no longer held the lease, so the requested change was not made.
    #[error(transparent)]
    LeaseLost(#[from] LeaseLost),
    /// An operation on a file or a folder failed.
    #[error("{doing} {path}. Cause: {source}")]
    File {
        /// The start of the error message, such as `cannot write`.
        doing: &'static str,
        /// The path of the file or folder.
        path: Utf8PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A command ended with an error.
    #[error("`{}` failed: {status}{}", argv.join(" "), last_output(output))]
    Command {
        /// The program and its arguments.
        argv: Argv,
        /// Why the command failed, for example `exit status 1` or `it could not be started. …`.
        status: String,
        /// The last lines that the command printed; empty if it printed nothing.
        output: String,
    },
    /// A command was killed by a signal, for example because somebody ran `kill` or the kernel was
    /// out of memory.
    #[error("`{}` was killed by {signal}{}", argv.join(" "), last_output(output))]
    CommandKilled {
        /// The program and its arguments.
        argv: Argv,
        /// The signal: `signal 9 (SIGKILL)`.
        signal: String,
        /// The last lines that the command printed; empty if it printed nothing.
        output: String,
    },
    /// A command exceeded a limit and was stopped.
    #[error("`{}` was stopped after {limit:?}: it {what}{}", argv.join(" "), last_output(output))]
    CommandLimit {
        /// The program and its arguments.
        argv: Argv,
        /// How the command exceeded the limit: `ran longer than its limit` or `printed nothing for
        /// too long`.
        what: &'static str,
        /// The limit that the command exceeded.
        limit: Duration,
        /// The last lines that the command printed; empty if it printed nothing.
        output: String,
    },
    /// An API did not answer, or refused the request.
    #[error("{what}. Cause: {}", with_note(why, &format!("Liftlock tried to use {endpoint}")))]
    Api {
        /// Says which request failed, such as `cannot read the Node`.
        what: String,
        /// The API's address, or the kubeconfig that contains the address.
        endpoint: String,
        /// Why the request failed.
        why: String,
        /// Whether a retry may succeed. False for HTTP statuses such as 403, 404 and 422.
        transient: bool,
    },
    /// The agent timed out while waiting for a condition.
    #[error("timed out after {limit:?} while waiting for {what}. Last state: {seen}")]
    Timeout {
        /// What the agent waited for.
        what: String,
        /// The time limit of the wait.
        limit: Duration,
        /// The last state that the agent observed during the wait.
        seen: String,
    },
    /// A file, an API response or a setting is malformed.
    #[error("{what}. Cause: {why}")]
    Malformed {
        /// What failed, as a clause with a verb, such as `cannot parse FILE`.
        what: String,
        /// What is wrong with the malformed file, API response or setting.
        why: String,
    },
}

impl HostError {
    /// Whether this error means that a command failed, was killed or was stopped.
    pub fn is_command_failure(&self) -> bool {
        matches!(self, Self::Command { .. } | Self::CommandKilled { .. } | Self::CommandLimit { .. })
    }

    /// Whether this error means that the stored copy of a file is damaged (`EBADMSG`), so that the
    /// file cannot be restored.
    pub fn is_damage(&self) -> bool {
        let damage = Errno::BADMSG.raw_os_error();
        matches!(self, Self::File { source, .. } if source.raw_os_error() == Some(damage))
    }
}

/// Formats the last lines that a command printed, for the end of an error message. Empty if the
/// command printed nothing.
fn last_output(output: &str) -> String {
    if output.is_empty() { String::new() } else { format!(". Command's {LAST_OUTPUT}{output}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_has_no_output_section_if_the_command_printed_nothing() {
        let message = |output: &str| {
            let (argv, output) = (vec!["kubeadm".to_owned()], output.to_owned());
            let limit = Duration::from_secs(9);
            let what = "ran longer than its limit";
            [
                HostError::Command {
                    argv: argv.clone(),
                    status: "exit status 1".to_owned(),
                    output: output.clone(),
                },
                HostError::CommandKilled {
                    argv: argv.clone(),
                    signal: "signal 9".to_owned(),
                    output: output.clone(),
                },
                HostError::CommandLimit { argv, what, limit, output },
            ]
            .map(|error| error.to_string())
        };
        let silent = [
            "`kubeadm` failed: exit status 1",
            "`kubeadm` was killed by signal 9",
            "`kubeadm` was stopped after 9s: it ran longer than its limit",
        ];
        assert_eq!(message(""), silent);
        assert_eq!(
            message("no space"),
            silent.map(|start| format!("{start}. Command's last output: no space"))
        );
    }
}
