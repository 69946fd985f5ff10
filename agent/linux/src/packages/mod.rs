//! Manages the packages that contain kubeadm, kubelet and kubectl, and those of the system.

pub mod agent_package;
mod apt;
mod build_order;
pub mod cleanup;
mod detect;
mod directory;
mod dnf;
mod earlier;
mod image_configuration;
mod later_repository;
mod locks;
mod manager;
mod output;
mod plain;
mod rpm;
mod system;
#[cfg(test)]
mod testing;
mod zypper;

pub use detect::{NodePackages, PackageSettings};
