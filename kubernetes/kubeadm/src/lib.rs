//! Reads what kubeadm writes: the manifests of static pods, their flags, and the `ConfigMap`
//! kubeadm-config.

pub mod flags;
pub mod kubeadm_config;
pub mod static_pod;
pub mod yaml;
