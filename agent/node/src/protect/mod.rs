//! Protected paths: files and folders that an upgrade must not change. The module [`class`] defines
//! the classes of protection. The agent protects the paths in three ways:
//!
//! * It prevents changes. kubeadm and the package manager run without write access to paths of the
//!   class `sealed` ([`rules::Rules::bounds`]).
//! * It detects changes. Before the agent changes the node, it records the metadata and BLAKE3
//!   digests of the paths. At the end of the lease, it compares the paths with this record
//!   ([`manifest`], [`compare`]).
//! * It restores changed files of the class `sealed`. It uses copies of the files, which it made
//!   when it recorded the digests ([`findings`], [`repair`]).

pub mod class;
pub mod compare;
pub mod copies;
pub mod findings;
mod kubeadm_files;
mod logs;
pub mod manifest;
pub mod pack;
pub mod repair;
pub mod report;
pub mod rules;
