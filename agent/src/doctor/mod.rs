//! Checks the agent's machine for `liftlock doctor`, and describes it for `liftlock bundle`.
//! Changes nothing.

mod checks;
mod description;

pub(crate) use checks::check;
pub(crate) use description::describe;
