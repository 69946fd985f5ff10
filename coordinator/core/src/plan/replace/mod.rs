//! Plans in which machines join the cluster and nodes leave it: [`replacement`] replaces one node,
//! [`surge`] replaces many.

pub mod replacement;
pub mod surge;
