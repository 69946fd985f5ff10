//! A stand-in container runtime. It serves a node's containers and images over CRI.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;

use crate::node::NodeTree;
use crate::packages::sha256;

/// The folder into which the runtime unpacks images.
const IMAGES: &str = "/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs";

/// A running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// The container's name, such as `kube-apiserver`.
    pub name: String,
    /// The name of the container's pod, such as `kube-apiserver-cp1`.
    pub pod: String,
    /// The namespace of the container's pod, such as `kube-system`.
    pub namespace: String,
    /// The pod's uid or, for a static pod, its manifest's hash.
    pub uid: String,
    /// The image's name and tag.
    pub image: String,
    /// The time at which the container was created, in nanoseconds since the Unix epoch.
    pub created_at_ns: i64,
}

/// A node's container runtime. Clones are cheap and share its state.
#[derive(Debug, Clone)]
pub struct Runtime {
    node: NodeTree,
    containers: Arc<Mutex<Vec<Container>>>,
    /// The names of the containers that were stopped over CRI, and that the kubelet has not seen to yet.
    stopped: Arc<Mutex<Vec<String>>>,
    refused_image: Arc<Mutex<Option<String>>>,
    image_bytes: Arc<AtomicU64>,
}

impl Runtime {
    /// Creates a node's container runtime, which has no containers yet.
    pub fn new(node: NodeTree) -> Self {
        Self {
            node,
            containers: Arc::default(),
            stopped: Arc::default(),
            refused_image: Arc::default(),
            image_bytes: Arc::new(1.into()),
        }
    }

    /// The running containers.
    pub fn containers(&self) -> Vec<Container> {
        self.containers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets the running containers.
    pub fn set_containers(&self, containers: Vec<Container>) {
        *self.containers.lock().unwrap_or_else(PoisonError::into_inner) = containers;
    }

    /// The names of the containers that were stopped over CRI since the last call.
    pub(crate) fn take_stopped(&self) -> Vec<String> {
        std::mem::take(&mut self.stopped.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn stop(&self, is_meant: impl Fn(&Container) -> bool) {
        let (stopped, others): (Vec<_>, _) = self.containers().into_iter().partition(is_meant);
        self.set_containers(others);
        self.stopped
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .extend(stopped.into_iter().map(|one| one.name));
    }

    /// Makes a pull fail if the image's name contains the text `part`. `None` allows all pulls
    /// again.
    pub fn refuse_image(&self, part: Option<&str>) {
        *self.refused_image.lock().unwrap_or_else(PoisonError::into_inner) = part.map(str::to_owned);
    }

    /// Sets the size of every image.
    pub fn set_image_bytes(&self, bytes: u64) {
        self.image_bytes.store(bytes, Ordering::Relaxed);
    }

    fn pull(&self, image: &str) -> Result<String, tonic::Status> {
        let refused = self.refused_image.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if refused.is_some_and(|part| image.contains(&part)) {
            return Err(tonic::Status::not_found(format!(
                "failed to pull and unpack image \"{image}\": failed to resolve reference \"{image}\": {image}: not found"
            )));
        }
        self.node.add_image(image).map_err(|error| tonic::Status::internal(error.to_string()))?;
        Ok(image_id(image))
    }

    /// Returns the runtime's gRPC services. They use CRI v1 if `v1` is true, and otherwise CRI
    /// v1alpha2, as on older clusters.
    pub fn router(&self, v1: bool) -> Router {
        if v1 { v1::router(self.clone()) } else { v1alpha2::router(self.clone()) }
    }
}

/// The runtime's own ID for an image.
fn image_id(image: &str) -> String {
    format!("sha256:{}", sha256(image.as_bytes()))
}

/// Implements the services of one version of CRI. Both versions have the same services, and only
/// the name of the package differs.
macro_rules! services {
    ($version:ident) => {
        mod $version {
            use std::sync::atomic::Ordering;

            use liftlock_proto::cri::$version as cri;
            use tonic::{Request, Response, Status};

            use super::{Container, IMAGES, Runtime, image_id};
            use crate::runtime_package::running;

            pub(super) fn router(runtime: Runtime) -> axum::Router {
                use cri::image_service_server::ImageServiceServer;
                use cri::runtime_service_server::RuntimeServiceServer;
                tonic::service::Routes::new(RuntimeServiceServer::new(runtime.clone()))
                    .add_service(ImageServiceServer::new(runtime))
                    .into_axum_router()
            }

            fn image(tag: &str, size: u64) -> cri::Image {
                cri::Image {
                    id: image_id(tag),
                    repo_tags: vec![tag.to_owned()],
                    repo_digests: Vec::new(),
                    size,
                }
            }

            fn container(container: Container) -> cri::Container {
                let labels = [
                    ("io.kubernetes.container.name", &container.name),
                    ("io.kubernetes.pod.name", &container.pod),
                    ("io.kubernetes.pod.namespace", &container.namespace),
                    ("io.kubernetes.pod.uid", &container.uid),
                ];
                cri::Container {
                    id: format!("{}-{}", container.pod, container.created_at_ns),
                    pod_sandbox_id: container.pod.clone(),
                    metadata: Some(cri::ContainerMetadata { name: container.name.clone(), attempt: 0 }),
                    image: Some(cri::ImageSpec { image: image_id(&container.image) }),
                    image_ref: image_id(&container.image),
                    state: cri::ContainerState::ContainerRunning.into(),
                    created_at: container.created_at_ns,
                    labels: labels.map(|(name, value)| (name.to_owned(), value.clone())).into(),
                    annotations: std::collections::HashMap::new(),
                }
            }

            #[tonic::async_trait]
            impl cri::runtime_service_server::RuntimeService for Runtime {
                async fn version(
                    &self,
                    _: Request<cri::VersionRequest>,
                ) -> Result<Response<cri::VersionResponse>, Status> {
                    Ok(Response::new(cri::VersionResponse {
                        version: "0.1.0".to_owned(),
                        runtime_name: "containerd".to_owned(),
                        runtime_version: running(&self.node).unwrap_or_else(|| "1.6.20".to_owned()),
                        runtime_api_version: stringify!($version).to_owned(),
                    }))
                }

                async fn status(&self, _: Request<cri::Empty>) -> Result<Response<cri::StatusResponse>, Status> {
                    Ok(Response::new(cri::StatusResponse::default()))
                }

                async fn run_pod_sandbox(
                    &self,
                    _: Request<cri::RunPodSandboxRequest>,
                ) -> Result<Response<cri::PodSandboxId>, Status> {
                    Ok(Response::new(cri::PodSandboxId::default()))
                }

                async fn list_containers(
                    &self,
                    request: Request<cri::ListContainersRequest>,
                ) -> Result<Response<cri::ListContainersResponse>, Status> {
                    let wanted = request.into_inner().filter.unwrap_or_default();
                    let containers = self
                        .containers()
                        .into_iter()
                        .map(container)
                        .filter(|container| {
                            wanted.state.is_none_or(|state| state.state == container.state)
                                && wanted
                                    .label_selector
                                    .iter()
                                    .all(|(name, value)| container.labels.get(name) == Some(value))
                        })
                        .collect();
                    Ok(Response::new(cri::ListContainersResponse { containers }))
                }

                async fn stop_container(
                    &self,
                    request: Request<cri::StopContainerRequest>,
                ) -> Result<Response<cri::StopContainerResponse>, Status> {
                    let id = request.into_inner().container_id;
                    self.stop(|running| container(running.clone()).id == id);
                    Ok(Response::new(cri::StopContainerResponse {}))
                }

                async fn list_pod_sandbox(
                    &self,
                    _: Request<cri::ListPodSandboxRequest>,
                ) -> Result<Response<cri::ListPodSandboxResponse>, Status> {
                    let sandbox = |container: Container| cri::PodSandbox {
                        id: container.pod.clone(),
                        metadata: Some(cri::PodSandboxMetadata {
                            name: container.pod,
                            uid: container.uid,
                            namespace: container.namespace,
                            attempt: 0,
                        }),
                        state: cri::PodSandboxState::SandboxReady.into(),
                        created_at: container.created_at_ns,
                        ..Default::default()
                    };
                    let items = self.containers().into_iter().map(sandbox).collect();
                    Ok(Response::new(cri::ListPodSandboxResponse { items }))
                }
            }

            #[tonic::async_trait]
            impl cri::image_service_server::ImageService for Runtime {
                async fn list_images(
                    &self,
                    _: Request<cri::ListImagesRequest>,
                ) -> Result<Response<cri::ListImagesResponse>, Status> {
                    let size = self.image_bytes.load(Ordering::Relaxed);
                    let images = self.node.images().iter().map(|tag| image(tag, size)).collect();
                    Ok(Response::new(cri::ListImagesResponse { images }))
                }

                async fn image_status(
                    &self,
                    request: Request<cri::ImageStatusRequest>,
                ) -> Result<Response<cri::ImageStatusResponse>, Status> {
                    let wanted = request.into_inner().image.unwrap_or_default().image;
                    let known =
                        self.node.images().into_iter().find(|tag| *tag == wanted || image_id(tag) == wanted);
                    let size = self.image_bytes.load(Ordering::Relaxed);
                    let image = known.map(|tag| image(&tag, size));
                    let info = serde_json::json!({"chainID": image_id(&wanted)}).to_string();
                    Ok(Response::new(cri::ImageStatusResponse { image, info: [("info".to_owned(), info)].into() }))
                }

                async fn pull_image(
                    &self,
                    request: Request<cri::PullImageRequest>,
                ) -> Result<Response<cri::PullImageResponse>, Status> {
                    let wanted = request.into_inner().image.unwrap_or_default().image;
                    Ok(Response::new(cri::PullImageResponse { image_ref: self.pull(&wanted)? }))
                }

                async fn image_fs_info(
                    &self,
                    _: Request<cri::ImageFsInfoRequest>,
                ) -> Result<Response<cri::ImageFsInfoResponse>, Status> {
                    let usage = cri::FilesystemUsage {
                        timestamp: 1,
                        fs_id: Some(cri::FilesystemIdentifier { mountpoint: IMAGES.to_owned() }),
                    };
                    Ok(Response::new(cri::ImageFsInfoResponse { image_filesystems: vec![usage] }))
                }
            }
        }
    };
}

services!(v1);
services!(v1alpha2);
