//! The steps around every kind of change.

pub(crate) mod back_up_node;
pub(crate) mod drain;
pub(crate) mod etcd_quorum_gate;
pub(crate) mod etcd_snapshot;
pub(crate) mod restore_schedulability;
pub(crate) mod run_hooks;
pub(crate) mod seal_protected_paths;
pub(crate) mod verify_control_plane;
pub(crate) mod verify_node;
pub(crate) mod verify_protected_paths;
