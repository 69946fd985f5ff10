//! Fuzz targets, which pass arbitrary bytes to the code that reads files and messages. No target
//! may panic. A target returns `Some` if its input was accepted and processed completely. Tests use
//! this result to check that a target does not reject real inputs during parsing.

mod agent;
mod coordinator;
mod files;
mod operator;

pub use self::agent::{CLUSTER_CA, to_agent};
pub use self::coordinator::to_coordinator;
pub use self::files::{etcd_file, journal};
pub use self::operator::to_operator;
