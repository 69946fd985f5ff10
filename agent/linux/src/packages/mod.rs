//! Manages the packages that contain kubeadm, kubelet and kubectl, and those of the system.

pub mod agent_package;
mod apt;
mod build_order;
mod caches;
pub mod cleanup;
mod detect;
mod directory;
mod dnf;
mod earlier;
mod image_configuration;
mod installation;
mod later_repository;
mod locks;
mod manager;
mod output;
mod plain;
#[cfg(test)]
mod power_cut_tests;
mod repack;
mod rpm;
mod system;
mod system_update;
#[cfg(test)]
mod testing;
mod zypper;

pub use detect::{NodePackages, PackageSettings};
