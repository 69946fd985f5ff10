//! Describes the agent for a bug report: its configuration and its log, without secrets.

use std::time::Duration;

use camino::Utf8Path;
use liftlock_agent_host::Host;
use liftlock_agent_host::disk::Disk;
use liftlock_proto::argv::journalctl;
use liftlock_proto::secrets::{masked_config, masked_lines, starts_entry};
use liftlock_proto::v1::AgentDescription;

/// The time limit for `journalctl`. Reading a large journal from a slow disk takes a long time.
const JOURNALCTL_TIMEOUT: Duration = Duration::from_mins(1);

/// The agent sends at most this many bytes of its log. The limit is needed because the first
/// release of the coordinator accepts only messages of up to 1 MiB.
const MAX_LOG_BYTES: usize = 512 * 1024;

/// Reads the agent's configuration from `file`. Also reads the newest part of the agent's log from
/// journald. Masks the secrets in both.
pub(crate) async fn describe(host: &Host, disk: &dyn Disk, file: &Utf8Path) -> AgentDescription {
    let log = match host.commands.read(&journalctl("liftlock-agent"), JOURNALCTL_TIMEOUT).await {
        Ok(log) => newest(&masked_lines(&log, starts_entry)),
        Err(error) => format!("the log cannot be read. Cause: {error}\n"),
    };
    AgentDescription { configuration: configuration(disk, file), log }
}

fn configuration(disk: &dyn Disk, file: &Utf8Path) -> String {
    match disk.read(file) {
        Ok(bytes) => {
            let text = bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            masked_config(file.as_str(), text.as_deref())
        }
        Err(error) => format!("{file} cannot be read. Cause: {error}\n"),
    }
}

/// Returns the last lines of a log, as many as fit into [`MAX_LOG_BYTES`] bytes.
fn newest(log: &str) -> String {
    let mut bytes = 0;
    let fits = |line: &&str| {
        bytes += line.len();
        bytes <= MAX_LOG_BYTES
    };
    let mut lines: Vec<&str> = log.split_inclusive('\n').rev().take_while(fits).collect();
    lines.reverse();
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_lines_of_a_long_agent_log_are_sent() {
        assert_eq!(newest("one\ntwo\n"), "one\ntwo\n");
        let log = format!("first\n{}last\n", format!("{}\n", "x".repeat(1023)).repeat(512));
        let sent = newest(&log);
        assert!(sent.len() <= MAX_LOG_BYTES && sent.len() > MAX_LOG_BYTES - 1024, "{}", sent.len());
        assert!(sent.starts_with('x') && sent.ends_with("\nlast\n"));
    }
}
