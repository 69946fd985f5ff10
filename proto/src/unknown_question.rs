//! The answer that an agent gives if it is too old to understand a question from the coordinator.

/// If an agent is too old to understand the coordinator's question, its answer contains this text.
/// `liftlock upgrade-agents` looks for it. Do not change the text, because older agents send
/// exactly these words.
pub const UNKNOWN_QUESTION: &str = "does not know this question";
