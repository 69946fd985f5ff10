//! What a drain must spare.

pub(crate) mod displaced;
pub(crate) mod load_balancers;
pub(crate) mod volumes;
