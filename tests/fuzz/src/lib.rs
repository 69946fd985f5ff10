//! Gives arbitrary bytes to the code that reads files and messages. No target may panic. A target
//! returns `Some` if the input had its full effect, so that a test can show that real inputs reach
//! the code behind the parsers.

mod agent;
mod coordinator;
mod files;
mod operator;

pub use self::agent::{CLUSTER_CA, to_agent};
pub use self::coordinator::to_coordinator;
pub use self::files::{etcd_file, journal};
pub use self::operator::to_operator;
