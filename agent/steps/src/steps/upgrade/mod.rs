//! The steps that bring a node to another version.

pub(crate) mod apply_addons;
pub(crate) mod install_kubelet;
pub(crate) mod install_packages;
pub(crate) mod kubeadm_upgrade_apply;
pub(crate) mod kubeadm_upgrade_node;
pub(crate) mod redeploy;
pub(crate) mod restart_kubelet;
pub(crate) mod switch_repository;
pub(crate) mod upgrade_etcd;
