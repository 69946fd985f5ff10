//! A stand-in kube-apiserver. It answers the requests of Liftlock and kubeadm as the real one does.

pub mod answer;
pub mod apply;
pub mod authorizer;
pub mod custom;
pub mod eviction;
pub mod rbac;
pub mod server;
