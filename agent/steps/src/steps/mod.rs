//! The steps, by the kind of plan that has them.

pub(crate) mod maintenance;
pub(crate) mod membership;
pub(crate) mod preparation;
pub(crate) mod safeguards;
pub(crate) mod undo;
pub(crate) mod upgrade;
