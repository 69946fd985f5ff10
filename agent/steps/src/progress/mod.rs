//! How a step waits, retries and remembers what it has done.

pub(crate) mod api;
pub(crate) mod earlier_steps;
pub(crate) mod mark;
pub(crate) mod meanwhile;
pub(crate) mod waiting;
