//! Replaces the whole system of a node, for nodes that are based on containers or images. The data
//! that the node must not lose is exported to a store that survives the replacement ([`export`]).
//! Then the operator's own command replaces the system. The new system imports the data before its
//! agent starts ([`import`]).
//!
//! ```text
//! <store>/<node>-<token>/   0700, one folder for each lease that exported data
//!   content.pack            the contents of all files, each content once
//!   index.json              paths with owner, mode, times, BLAKE3; with a checksum, written last
//! ```
//!
//! With a [`key`], both files are encrypted, and their names end in `.age`.
//!
//! An export without an index is ignored. The export also contains the agent's own state with its
//! journal, which records the start of the replacement. So the agent of the new system continues
//! the lease as after any other crash.

pub mod export;
pub mod import;
pub mod index;
mod kept;
mod key;
pub mod replacement;
pub mod store;

#[cfg(test)]
mod tests;
