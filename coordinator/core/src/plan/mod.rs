//! Everything that happens before an upgrade starts:
//!
//! - [`gates`] checks whether the upgrade can start.
//! - [`planning`], [`undo`] and [`maintenance`] choose the nodes and steps for changes in place.
//!   `pipeline` makes plans of them.
//! - [`replace`] makes plans that replace nodes with other machines.
//! - [`path`] combines several plans.
//! - [`rehearsal`] decides what follows from the rehearsal on each node.
//! - [`check`] does what is possible without agents. [`compatibility`] and [`hazards`] judge what the
//!   cluster runs besides Kubernetes.
//! - [`forecast`] predicts what happens during the drains.

pub mod addons;
pub mod batches;
pub mod blocked;
pub mod catalogue;
pub mod check;
pub mod compatibility;
pub mod consent;
pub mod coordinator_node;
pub mod etcd_minors;
mod external_etcd;
pub mod follow;
pub mod forecast;
pub mod gates;
mod hazards;
pub mod hook_steps;
pub mod kube_version;
pub mod limits;
pub mod maintenance;
pub mod membership;
pub mod minors;
pub mod path;
mod pipeline;
pub mod planning;
pub mod pools;
pub mod rehearsal;
pub mod replace;
pub mod seal;
pub mod selector;
pub mod sequence;
pub mod situation;
pub mod stop_kind;
mod strategy;
pub mod undo;

pub use gates::refusal;
