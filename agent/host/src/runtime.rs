//! The container runtime.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8PathBuf;

use crate::HostResult;
use crate::lease::Permit;

/// The container runtime, over CRI.
#[async_trait]
pub trait ContainerRuntime: Send + Sync {
    /// The socket through which the kubelet reaches the container runtime.
    async fn endpoint(&self) -> HostResult<RuntimeEndpoint>;
    /// What the runtime says about itself.
    async fn status(&self) -> HostResult<RuntimeStatus>;
    /// Starts an empty pod in the node's network, and removes it. The kubelet removes a leftover one.
    async fn try_pod(&self, permit: &Permit) -> HostResult<()>;
    /// The running containers.
    async fn running(&self) -> HostResult<Vec<RunningContainer>>;
    /// The uids of the pods that have a ready sandbox. Only these pods can have running containers.
    async fn pods_with_sandboxes(&self) -> HostResult<BTreeSet<String>>;
    /// Stops a running container. If the container does not exit within the grace period, it is
    /// killed. A running kubelet may restart the container.
    async fn stop(&self, permit: &Permit, id: &str, grace: Duration) -> HostResult<()>;
    /// Stops all running containers, and kills those that still run after the grace period. If the
    /// kubelet is running, it starts the containers again.
    async fn stop_all(&self, permit: &Permit, grace: Duration) -> HostResult<()>;
    /// Whether the node has the image.
    async fn has_image(&self, image: &str) -> HostResult<bool>;
    /// Pulls an image.
    async fn pull(&self, image: &str) -> HostResult<()>;
    /// Removes these images, and the layers of the pulls that began after `since_ms` (milliseconds
    /// since the Unix epoch) and ended with the runtime's last process. A new pull unpacks them anew.
    /// An image that also has one of the tags in `kept` stays.
    async fn discard_images(&self, images: &[String], kept: &[String], since_ms: u64) -> HostResult<()>;
    /// The containers of static pods and `DaemonSets` that have failed at their last start.
    async fn failed_starts(&self) -> HostResult<Vec<FailedStart>>;
    /// Returns the runtime's image folder and the size of each image.
    async fn image_store(&self) -> HostResult<ImageStore>;
}

/// A container that has exited with an error right after its start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedStart {
    /// Its pod: `kube-system/etcd-cp1`.
    pub pod: String,
    /// The error in the container's own words. Secrets are masked.
    pub error: String,
}

/// What a container runtime says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeStatus {
    /// `containerd` or `cri-o`.
    pub name: String,
    /// The version of the running process.
    pub version: String,
    /// Why the kubelet would not count the runtime as ready.
    pub unready: Option<String>,
}

/// The socket of a container runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeEndpoint {
    /// The socket's URL: `unix:///run/containerd/containerd.sock`.
    pub url: String,
    /// True if the node has more than one container runtime. kubeadm does not choose between
    /// several runtimes, so it must be given the socket.
    pub is_one_of_several: bool,
}

/// The container images on a node's disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageStore {
    /// The folder with the unpacked images; `None` if the runtime does not report it.
    pub folder: Option<Utf8PathBuf>,
    /// The size of each image in bytes, by tag. containerd reports the size that the image has in
    /// the registry. CRI-O reports the size of the unpacked image.
    pub sizes: BTreeMap<String, u64>,
}

/// A running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningContainer {
    /// The container's id.
    pub id: String,
    /// The container's name: `kube-apiserver`.
    pub name: String,
    /// The name of the container's pod: `kube-apiserver-cp1`.
    pub pod: String,
    /// The namespace of the container's pod: `kube-system`.
    pub namespace: String,
    /// The uid of the container's pod. A static pod gets a new uid when its manifest changes, or
    /// when a new kubelet version parses the same manifest differently.
    pub pod_uid: String,
    /// All tags of the container's image.
    pub images: Vec<String>,
    /// The time at which the container was created, in nanoseconds since the Unix epoch.
    pub created_at_ns: i64,
}
