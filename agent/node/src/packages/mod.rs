//! What the steps must know about packages, whichever package manager the node has.

pub mod checksum;
pub mod minor;
