//! Replaces a node's whole system. This upgrade method is for nodes that run in a container or boot
//! from an image. First, the agent exports the data that the node must not lose ([`export`]). The
//! export goes to a folder (`<store>`) that survives the replacement. Then the operator's own
//! command replaces the system. The new system imports the data before its agent starts
//! ([`import`]).
//!
//! ```text
//! <store>/<node>-<token>/   0700, one folder for each lease that exported data
//!   content.pack            the contents of all files, without duplicates
//!   index.json              paths with owner, mode, times, BLAKE3; has a checksum, is written last
//! ```
//!
//! With a [`key`], both files are encrypted, and their names end in `.age`.
//!
//! An export without an index is ignored.
//!
//! The export also contains the agent's own state, including its journal. The journal records that
//! the replacement has started. So the agent on the new system continues the lease just as it would
//! after a crash.

pub mod export;
pub mod import;
pub mod index;
mod key;
pub mod replacement;
pub mod store;
mod surviving_paths;
