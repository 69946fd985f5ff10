//! The answer that an agent gives if it is too old to understand a question from the coordinator.

/// Part of the answer that an agent gives if it is too old to understand a question from the
/// coordinator. `liftlock upgrade-agents` looks for this text. Do not change the text, because
/// agents of earlier releases send exactly these words.
pub const UNKNOWN_QUESTION: &str = "does not know this question";
