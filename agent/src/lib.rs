//! The agent that runs on every node. ARCHITECTURE.md follows one upgrade through these modules.
//!
//! | module | job |
//! |---|---|
//! | `network` | the agent's network process, and its socket to the root process |
//! | `session` | talks to the coordinator: enrolment, orders, reports and questions |
//! | `session::admission` | checks each order before it runs |
//! | `engine` | runs steps, writes the journal, recovers from crashes; knows no Kubernetes |
//! | `steps` | one file for each step |
//! | `host` | traits for every access to the machine; `host::real` implements them |
//! | `disk` | the agent's own files, such as the journal |
//! | `kube`, `etcd`, `runtime`, `packages` | the clients that the steps use |
//! | `facts` | collects the facts that gates and plans need |
//! | `edits` | finds the operator's settings that kubeadm would overwrite |
//! | `doctor` | answers `liftlock doctor` and `liftlock bundle` |
//! | `backup`, `protect` | a node's backups and its protected paths |
//! | `redeploy` | replaces a node's whole operating system |
//! | `addons` | reads and previews the add-ons |
//! | `twin` | simulates a node and its cluster in memory, for tests |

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
pub mod graceful_shutdown;
pub mod hook_commands;
pub mod host;
pub mod identity;
pub mod invitation;
pub mod kube;
pub mod kubeadm_addons;
pub mod kubeadm_config;
pub mod kubeconfig;
pub mod metrics;
pub mod network;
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
