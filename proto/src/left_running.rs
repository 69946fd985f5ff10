//! Defines the message that reports a leftover command: a command that is still running although
//! the node's lease was revoked. Liftlock does not change the node again until this command has
//! ended.

use crate::frozen::LEFT_RUNNING;

/// Returns a message saying that the command in the systemd unit `unit` is still running.
pub fn left_running(unit: &str) -> String {
    format!(
        "the systemd unit {unit} {LEFT_RUNNING}. Note: This unit runs a command that Liftlock started. \
         Liftlock does not change the node until the command has ended. Hint: To see what the command is \
         doing, run `systemctl status {unit}` on the node. Hint: If the command hangs, run `systemctl stop \
         {unit}` there"
    )
}
