//! Runs kubeadm, and does what kubeadm needs before, meanwhile and afterwards.

pub(crate) mod addon_copies;
pub(crate) mod command;
pub(crate) mod control_plane;
mod etcd_folders;
pub(crate) mod failed_etcd;
pub(crate) mod kube_proxy_last;
pub(crate) mod kubeadm_addons;
mod outdated_mirror_pods;
pub(crate) mod pause_image;
mod pending_mirror_pods;
pub(crate) mod shortcuts;
pub(crate) mod traces;
mod useless_api_server;
