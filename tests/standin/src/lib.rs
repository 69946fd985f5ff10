//! A stand-in for a kubeadm cluster. It runs as any user, without root, and only on the loopback
//! network.
//!
//! A node is a folder ([`node::NodeTree`]) that looks like the root of a real node: manifests, pki,
//! kubeconfigs, dpkg's status, programs. The programs (kubeadm, apt-get, systemctl, …) are one
//! binary, which acts on the node that `LIFTLOCK_ROOT` names ([`programs`]). Long-running services
//! are async tasks in the process that owns the [`cluster::Cluster`]. These are the kubelet, the
//! API server, etcd, the container runtime, systemd and the cluster's controllers.
//!
//! The stand-in kubeadm uses the same model as the simulation ([`liftlock_model::rules`]) to
//! decide what it does, writes and prints. The stand-ins imitate transcripts of the real programs
//! in `tests/fixtures/real/`. `tests/standin_is_true.rs` compares the stand-ins with these
//! transcripts.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]

pub use liftlock_model::rules::{manifest, release};

pub mod api;
pub mod cluster;
pub mod controllers;
pub mod cri;
pub mod etcd;
pub mod fault;
pub mod kubelet;
pub mod node;
pub mod objects;
pub mod packages;
pub mod pki;
pub mod programs;
pub mod prometheus;
pub mod rpm;
pub mod runtime_package;
pub mod serve;
pub mod systemd;
pub mod webhook;
