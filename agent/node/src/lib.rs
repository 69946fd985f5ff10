//! What the agent knows about a kubeadm node. Steps and facts both build on this crate. It accesses
//! the machine only through the traits of `liftlock-agent-host`.
//!
//! | module | job |
//! |---|---|
//! | `static_pod`, `kubeadm_config`, `certificates`, `etcd` | read what kubeadm has set up |
//! | `kubelet`, `flags` | the kubelet's effective settings, and the parser of all components' flags |
//! | `edits` | finds the operator's settings that kubeadm would overwrite |
//! | `backup`, `protect` | a node's backups and its protected paths |
//! | `redeploy` | replaces a node's whole operating system |
//! | `addons` | reads and previews the add-ons |
//! | `advice` | the source from which a drain learns what it must wait for |
//! | `new_pod_first` | makes a Deployment start its new pod before a drain evicts the old one |
//! | `invitation` | the credentials with which a machine joins the cluster |

pub mod addons;
pub mod advice;
pub mod backup;
pub mod certificates;
pub mod cluster_ca;
pub mod control_plane_folders;
pub mod edits;
pub mod etcd;
pub mod file_trust;
pub mod graceful_shutdown;
pub mod hook_commands;
pub mod invitation;
pub mod kubeadm_addons;
pub mod kubeconfig;
pub mod kubelet;
pub mod new_pod_first;
pub mod packages;
pub mod protect;
pub mod redeploy;
pub mod renewal;
pub mod replaced_system;
pub mod resources;
pub mod signing;

pub use liftlock_kubeadm::{flags, kubeadm_config, static_pod, yaml};
