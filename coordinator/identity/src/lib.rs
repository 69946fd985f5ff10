//! Authentication: the coordinator's own CA, the certificates that it signs, and join tokens.

pub mod authority;
pub mod clock;
pub mod files;
pub mod names;
pub mod revocation;
pub mod rotation;
pub mod scope;
pub mod subject;
pub mod token;
