//! Judges a life by the state of the machines. No check uses Liftlock's decisions or records.

pub(super) mod edits;
pub(super) mod quorum;
pub(super) mod skew;
pub(super) mod work;

#[cfg(test)]
mod tests;
