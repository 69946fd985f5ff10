//! Manages the packages that contain kubeadm, kubelet and kubectl.

pub mod agent_package;
mod apt;
mod build_order;
pub mod cleanup;
mod detect;
mod directory;
mod dnf;
mod image_configuration;
mod later_repository;
mod locks;
mod manager;
mod output;
mod plain;
mod rpm;
#[cfg(test)]
mod testing;
mod zypper;

pub use detect::{NodePackages, PackageSettings};
