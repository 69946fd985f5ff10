//! Protected paths: files and folders that an upgrade must not change. Their classes are in
//! [`class`]. There are three defences:
//!
//! * *prevent*: kubeadm and the package manager run without write access to sealed paths
//!   ([`rules::Rules::bounds`]);
//! * *prove*: before the first change, the agent records the metadata and BLAKE3 digests of the
//!   paths. At the end of the lease, the paths are compared with this record ([`manifest`],
//!   [`compare`]);
//! * *restore*: changed sealed files are restored from copies that were made together with the
//!   record ([`findings`], [`repair`]).

pub mod class;
pub mod compare;
pub mod findings;
pub mod keep;
mod kubeadms;
mod logs;
pub mod manifest;
pub mod pack;
pub mod repair;
pub mod report;
pub mod rules;
