//! Phrases that are part of the protocol or the stored data of Liftlock 0.1, and their translation.
//!
//! Messages are translated where they arrive, and all other code reads enums. Agents still say the
//! public phrases, because a `liftlock` of version 0.1 looks for them. Never reword a phrase, and
//! never add one: add a field to the message.

use std::borrow::Cow;

use crate::v1::{OutputKind, RefusalKind};

/// In the output of a drain that cannot evict some pods yet.
pub const NOT_EVICTED: &str = "these cannot be evicted yet";

/// What the first agents say instead of [`NOT_EVICTED`].
const NOT_ALLOWED: &str = "not allowed to go yet";

/// In the report about a command that has outlived its lease.
pub const LEFT_RUNNING: &str = "still runs, although its lease was revoked";

/// In the refusal of an agent that is older than the question.
pub const UNKNOWN_QUESTION: &str = "does not know this question";

/// In a failure, before the output of the command. Failures are stored as text, and the output of a
/// hook must be masked in them.
pub const LAST_OUTPUT: &str = "last output: ";

/// The kind of a line of output. Reads the line only if no kind was `sent`.
pub fn output_kind(sent: OutputKind, line: &str) -> OutputKind {
    if sent != OutputKind::Unspecified {
        sent
    } else if line.contains(NOT_EVICTED) || line.contains(NOT_ALLOWED) {
        OutputKind::DrainBlocked
    } else if line.contains(LEFT_RUNNING) {
        OutputKind::CommandRuns
    } else {
        OutputKind::Text
    }
}

/// The kind of an agent's refusal. Reads the text only if no kind was `sent`.
pub fn refusal_kind(sent: RefusalKind, text: &str) -> RefusalKind {
    if sent != RefusalKind::Unspecified {
        sent
    } else if text.contains(UNKNOWN_QUESTION) {
        RefusalKind::UnknownQuestion
    } else {
        RefusalKind::Other
    }
}

/// A certificate's expiry, to be shown after its path. Agents report "it expires on DATE", and the
/// first agents "it ends DATE".
pub fn expiry(reported: &str) -> &str {
    reported.trim_start_matches("it ")
}

/// The text of the event `token-created`, which the first coordinators stored without its verb.
pub fn token_created(stored: &str) -> Cow<'_, str> {
    if stored.starts_with("created ") { stored.into() } else { format!("created {stored}").into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_is_read_only_if_it_comes_without_a_kind() {
        for (line, kind) in [
            ("waiting for 1 pods; not allowed to go yet: web/a", OutputKind::DrainBlocked),
            ("waiting for 1 pod; these cannot be evicted yet: web/a", OutputKind::DrainBlocked),
            ("the systemd unit a still runs, although its lease was revoked.", OutputKind::CommandRuns),
            ("waiting for 1 pods to end", OutputKind::Text),
        ] {
            assert_eq!(output_kind(OutputKind::Unspecified, line), kind, "{line}");
            assert_eq!(output_kind(OutputKind::Text, line), OutputKind::Text, "{line}");
        }
    }
}
