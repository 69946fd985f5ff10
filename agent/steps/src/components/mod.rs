//! The kubelet and the static pods: their state, and waiting for them.

pub(crate) mod controllers;
pub(crate) mod kubelet;
pub(crate) mod missing_mirror_pods;
pub(crate) mod service_forwarder;
pub(crate) mod static_pods;
