//! The form of Liftlock's errors, refusals and warnings.
//!
//! A message first says what happened. Labelled parts follow:
//!
//! ```text
//! cannot write /etc/x. Cause: the disk is full. Hint: Free some space
//! ```
//!
//! | label | content |
//! |---|---|
//! | `Cause` | why it happened. This is often another message, with parts of its own |
//! | `Last state` | what Liftlock saw when a wait timed out |
//! | `Command's last output` | the last lines that a failed command printed. [`crate::secrets`] finds them by this label |
//! | `Note` | a consequence, or a fact that helps to understand the problem |
//! | `Hint` | what to do. Each alternative is a hint of its own |
//! | `Also` | the next message of a list; see [`joined`] |
//!
//! A message is one string, because the journal, the store, gRPC and JSON have one field for it,
//! and older versions of Liftlock print that field unchanged. Logs and pipes also get this string.
//! Terminals and the web page show each part on its own line.
//!
//! Only a label may follow a nested message. Any other text would seem to belong to the nested
//! message's last hint. `tests/repository/tests/messages.rs` checks this rule.

use std::borrow::Borrow;

/// The labels that can start a part of a message. A full stop comes before each label.
const LABELS: [&str; 6] =
    ["Cause: ", "Last state: ", "Command's last output: ", "Note: ", "Hint: ", "Also: "];

const FULL_STOP: &str = ". ";

/// Splits a message before each label, and drops the full stops between the parts. There is always
/// at least one part. A text without labels is returned unchanged.
pub fn parts(message: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (end, _) in message.match_indices(FULL_STOP) {
        let next = end + FULL_STOP.len();
        if LABELS.iter().any(|label| message[next..].starts_with(label)) {
            parts.push(&message[start..end]);
            start = next;
        }
    }
    parts.push(&message[start..]);
    parts
}

/// Splits a message into what happened and the rest, so that a caller can insert text between them.
/// The rest is empty, or starts with a full stop.
pub fn split_summary(message: &str) -> (&str, &str) {
    message.split_at(parts(message).first().map_or(0, |summary| summary.len()))
}

/// Adds a note to a message. The note comes before the hints, so that the advice stays last.
pub fn with_note(message: &str, note: &str) -> String {
    let (facts, hints) = message.split_at(message.find(". Hint: ").unwrap_or(message.len()));
    format!("{facts}. Note: {note}{hints}")
}

/// Removes the hints from a message. Use this if the advice does not apply, for example because
/// Liftlock tries again by itself.
pub fn without_hints(message: &str) -> String {
    let mut parts = parts(message);
    parts.retain(|part| !part.starts_with("Hint: "));
    parts.join(FULL_STOP)
}

/// Joins several messages into one. Each further message starts with the label `Also`.
pub fn joined(messages: &[impl Borrow<str>]) -> String {
    messages.join(". Also: ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NESTED: &str = "w1 failed. Cause: cannot write /x. Cause: full. Hint: Free 1.5 GiB. Then retry";

    #[test]
    fn message_is_split_before_each_cause_and_hint() {
        assert_eq!(
            parts(NESTED),
            ["w1 failed", "Cause: cannot write /x", "Cause: full", "Hint: Free 1.5 GiB. Then retry"]
        );
    }

    #[test]
    fn message_without_causes_or_hints_is_not_split() {
        for text in ["", ". ", "w1 failed: full. Free some space.", "the word Hint: is no label here"] {
            assert_eq!(parts(text), [text]);
            assert_eq!(split_summary(text), (text, ""));
        }
    }

    #[test]
    fn summary_is_the_text_before_the_notes_and_hints() {
        assert_eq!(split_summary("a. B. Note: c. Hint: d"), ("a. B", ". Note: c. Hint: d"));
    }

    #[test]
    fn note_is_added_before_the_hints() {
        assert_eq!(with_note("a. Cause: b. Hint: C", "N"), "a. Cause: b. Note: N. Hint: C");
        assert_eq!(with_note("a", "N"), "a. Note: N");
    }

    #[test]
    fn removing_hints_from_two_joined_errors_keeps_both_errors_and_their_causes() {
        assert_eq!(
            without_hints(&joined(&[NESTED, "w2 failed"])),
            "w1 failed. Cause: cannot write /x. Cause: full. Also: w2 failed"
        );
    }

    proptest! {
        #[test]
        fn splitting_a_message_loses_no_text(message in "(\\. |\\.|Hint: |Cause: |é|a| ){0,12}") {
            prop_assert_eq!(parts(&message).join(FULL_STOP), message.as_str());
        }
    }
}
