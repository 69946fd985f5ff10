//! The steps that only `liftlock undo` has.

pub(crate) mod downgrade_addon;
pub(crate) mod downgrade_etcd;
pub(crate) mod kubeadm_downgrade;
pub(crate) mod restore_cri_socket;
