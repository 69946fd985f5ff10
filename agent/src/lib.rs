//! The agent that runs on every node. ARCHITECTURE.md describes the source layout and how an
//! upgrade proceeds.

pub mod addons;
pub mod backup;
pub mod certificates;
pub mod cluster_ca;
pub mod command_line;
pub mod config;
pub mod control_plane_folders;
pub mod disk;
mod doctor;
pub mod edits;
pub mod engine;
pub mod etcd;
pub mod facts;
pub mod file_trust;
pub mod host;
pub mod identity;
pub mod invitation;
pub mod kube;
pub mod kubeadm_addons;
pub mod kubeadm_config;
pub mod kubeconfig;
pub mod metrics;
pub mod network;
pub mod node_hooks;
pub mod own_node;
pub mod packages;
pub mod protect;
pub mod real_host;
pub mod redeploy;
pub mod replaced_system;
pub mod resources;
pub mod runtime;
pub mod session;
pub mod signing;
pub mod steps;
#[cfg(any(test, feature = "twin"))]
pub mod twin;
pub mod yaml;
