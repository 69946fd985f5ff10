//! Fuzz targets, which pass arbitrary bytes to the code that reads files and messages. No target
//! may panic. A target returns `Some` if its input was accepted and processed completely. Tests use
//! this result to show that real inputs reach the code behind the parsers.

mod agent;
mod coordinator;
mod files;
mod operator;

pub use self::agent::{CLUSTER_CA, to_agent};
pub use self::coordinator::to_coordinator;
pub use self::files::{etcd_file, journal};
pub use self::operator::to_operator;
