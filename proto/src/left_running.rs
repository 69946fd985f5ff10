//! The message about a command that still runs after its lease was revoked. Liftlock does not
//! change the node again until this command has ended.

/// Part of the message that reports a command that is still running. `liftlock status` recognises
/// the message by this text.
pub const LEFT_RUNNING: &str = "still runs, although its lease was revoked";

/// Returns the message that reports that the command in the systemd unit `unit` is still running.
pub fn left_running(unit: &str) -> String {
    format!(
        "{unit} {LEFT_RUNNING}. Liftlock does not change the node again until this command has ended. `systemctl \
         status {unit}` on the node shows what the command does. If the command hangs, run `systemctl stop {unit}` \
         there"
    )
}
