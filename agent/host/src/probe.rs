//! Tries the network from inside a pod, to show that a node works for its pods.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::HostResult;

/// What the agent needs to try a node as a pod would. No method changes the node or the cluster.
#[async_trait]
pub trait Probe: Send + Sync {
    /// What the cluster offers a new pod on this node now. Fails if the API does not answer.
    async fn surroundings(&self) -> HostResult<Surroundings>;
    /// The ID of a process of the pod with this name; `None` while none of its containers runs.
    async fn process_of(&self, pod: &str) -> HostResult<Option<u64>>;
    /// Sends one request from the network of this process. The error says in a few words why no answer
    /// came within `limit`.
    async fn reach(&self, process: u64, request: &Request, limit: Duration) -> Result<(), String>;
    /// The images that the node has pulled from a registry, by digest, the smallest first. To pull
    /// such a name again downloads nothing and moves no tag.
    async fn pulled_images(&self) -> HostResult<Vec<String>>;
    /// The state of the kernel. What cannot be read is left out.
    async fn kernel(&self) -> KernelState;
}

/// What a new pod finds on its node and in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Surroundings {
    /// How many more pods the kubelet admits.
    pub free_pods: u32,
    /// The address of the Service `kubernetes`.
    pub service: Option<SocketAddr>,
    /// The ready pods of the cluster's DNS, each with the name of its node.
    pub dns_pods: Vec<(String, SocketAddr)>,
}

/// A request that a pod could send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Opens a TCP connection, and closes it.
    Connect(SocketAddr),
    /// Asks this DNS server for a name, over UDP.
    LookUp(SocketAddr, String),
}

/// The parts of a running kernel that a reboot or an update can change unnoticed. Each map has values by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelState {
    /// The settings that root can change and everybody can read: `net.ipv4.ip_forward`.
    pub settings: BTreeMap<String, String>,
    /// The modules. Each has the value `loaded`.
    pub modules: BTreeMap<String, String>,
    /// The type and mode of each mount that belongs to no pod, by its folder: `bpf rw`.
    pub mounts: BTreeMap<String, String>,
}
