//! Protected paths: files and folders that an upgrade must not change. The module [`class`] defines
//! the classes of protection. The agent protects the paths in three ways:
//!
//! * It prevents changes. kubeadm and the package manager run without write access to paths of the
//!   class `sealed` ([`rules::Rules::bounds`]), and to the operator's files in /etc/kubernetes
//!   ([`kubeadm_files::others`]).
//! * It detects changes. Before the agent changes the node, it records the metadata and BLAKE3
//!   digests of the paths. At the end of the lease, it compares the paths with this record
//!   ([`manifest`], [`compare`]).
//! * It keeps the earlier versions of changed files ([`findings`], [`copies`]). It never puts them
//!   back, because a file does not show who has written it.

pub mod class;
pub mod compare;
pub mod copies;
pub mod findings;
pub mod kubeadm_files;
mod logs;
pub mod manifest;
pub mod pack;
pub mod report;
pub mod rules;
