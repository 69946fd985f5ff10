//! Manages the packages that contain kubeadm, kubelet and kubectl.

mod ahead;
mod apt;
pub(crate) mod checksum;
mod chosen;
mod directory;
mod dnf;
mod image_configuration;
mod locks;
mod manager;
pub mod minor;
mod newer;
mod output;
pub mod own;
mod plain;
mod rpm;
pub mod surplus;
#[cfg(test)]
mod testing;
mod zypper;

pub use chosen::{NodePackages, PackageSettings};
