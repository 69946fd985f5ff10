//! The steps with which a machine joins or leaves the cluster.

pub(crate) mod delete_node;
pub(crate) mod kubeadm_join;
pub(crate) mod kubeadm_reset;
pub(crate) mod remove_etcd_member;
mod spare_member;
