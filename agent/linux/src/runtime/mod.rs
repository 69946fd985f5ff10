//! The client for the container runtime. It uses CRI on the runtime's Unix socket.
//!
//! CRI has the versions v1alpha2 and, since Kubernetes 1.23, v1. Both versions have the same
//! messages. If a runtime does not support v1 (containerd before 1.6), the client sends these
//! messages to the v1alpha2 services.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8PathBuf;
use futures::future::try_join_all;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    Commands, ContainerRuntime, FailedStart, Files, HostError, HostResult, ImageStore, Layout,
    RunningContainer, RuntimeEndpoint, RuntimeStatus,
};
use liftlock_agent_node::kubelet::Settings;
use liftlock_proto::causes::causes;
use liftlock_proto::cri::v1::{
    Container, ContainerFilter, ContainerState, ContainerStateValue, ContainerStatusRequest,
    ContainerStatusResponse, Image, ImageFsInfoRequest, ImageFsInfoResponse, ImageSpec, ImageStatusRequest,
    ImageStatusResponse, ListContainersRequest, ListContainersResponse, ListImagesRequest,
    ListImagesResponse, ListPodSandboxRequest, ListPodSandboxResponse, PodSandbox, PodSandboxFilter,
    PodSandboxState, PodSandboxStateValue, PullImageRequest, PullImageResponse, StopContainerRequest,
    StopContainerResponse,
};
use prost::Message;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::system::RealClock;

mod credentials;
mod discarding;
mod failed_starts;
mod socket;
#[cfg(test)]
mod tests;
mod verification;

const REQUEST: Duration = Duration::from_secs(15);
/// How long the kubelet's settings count as current. Steps ask the runtime several times a second.
const SETTINGS_AGE: Duration = Duration::from_secs(5);
const PULL: Duration = Duration::from_mins(30);
/// The largest answer that the agent accepts from the container runtime, in bytes. A list of images
/// can be long, because it contains all tags and digests.
const LARGEST_ANSWER: usize = 64 * 1024 * 1024;

/// The client for this node's container runtime.
pub struct RealRuntime {
    layout: Layout,
    pub(crate) files: Arc<dyn Files>,
    commands: Arc<dyn Commands>,
    /// The configured path of the container runtime's socket. If `None`, the agent uses the
    /// kubelet's setting. If the kubelet has no such setting, the agent tries the usual socket
    /// paths.
    endpoint: Option<String>,
    /// The kubelet's settings, and when the agent last tried to read them.
    kubelet: Mutex<(Option<Instant>, Settings)>,
    /// True if the client uses CRI v1alpha2, because the runtime does not support CRI v1.
    v1alpha2: AtomicBool,
}

/// An image that the node has.
pub(crate) struct StoredImage {
    pub(crate) id: String,
    /// containerd's name for the unpacked files. Other runtimes have none.
    pub(crate) chain_id: Option<String>,
}

impl RealRuntime {
    /// Creates the client. `endpoint` is the path of the runtime's socket, with or without the
    /// prefix `unix://`. If it is `None`, the client uses the same socket as the kubelet.
    pub fn new(
        layout: Layout,
        files: Arc<dyn Files>,
        commands: Arc<dyn Commands>,
        endpoint: Option<String>,
    ) -> Self {
        Self {
            layout,
            files,
            commands,
            endpoint,
            kubelet: Mutex::default(),
            v1alpha2: AtomicBool::new(false),
        }
    }

    /// The path of the runtime's socket.
    pub(crate) async fn socket(&self) -> HostResult<Utf8PathBuf> {
        match &self.endpoint {
            Some(endpoint) => Ok(socket::path_of(endpoint).to_owned()),
            None => socket::find(&self.layout, self.files.as_ref(), &self.kubelet_settings().await).await,
        }
    }

    /// The last settings that could be read. The runtime must stay reachable while the kubelet's
    /// files are damaged, for example after a power cut, because the repair needs it.
    async fn kubelet_settings(&self) -> Settings {
        let (read_at, settings) = &mut *self.kubelet.lock().await;
        if read_at.is_none_or(|at| at.elapsed() >= SETTINGS_AGE) {
            if let Err(error) = settings.read(self.files.as_ref(), &self.layout, self.commands.as_ref()).await
            {
                tracing::debug!(%error, "cannot read the kubelet's settings");
            }
            *read_at = Some(Instant::now());
        }
        settings.clone()
    }

    /// The runtime's names for an image and its files. `None` if the node lacks the image.
    pub(crate) async fn stored_image(&self, image: &str) -> HostResult<Option<StoredImage>> {
        let ImageStatusResponse { image, mut info } = self.image_status(image, true).await?;
        let info: Value = serde_json::from_str(&info.remove("info").unwrap_or_default()).unwrap_or_default();
        let chain_id = info.get("chainID").and_then(Value::as_str).map(str::to_owned);
        Ok(image.map(|image| StoredImage { id: image.id, chain_id }))
    }

    /// See [`liftlock_agent_host::probe::Probe::process_of`].
    pub(crate) async fn process_of(&self, pod: &str) -> HostResult<Option<u64>> {
        let mut running = self.list_running().await?.into_iter().map(|one| to_running_container(&one, &[]));
        let Some(container) = running.find(|one| one.pod == pod) else { return Ok(None) };
        let request = ContainerStatusRequest { container_id: container.id, verbose: true };
        let mut status: ContainerStatusResponse = self
            .call("cannot read a container's status", "RuntimeService/ContainerStatus", REQUEST, request)
            .await?;
        let info: Value =
            serde_json::from_str(&status.info.remove("info").unwrap_or_default()).unwrap_or_default();
        Ok(info.get("pid").and_then(Value::as_u64).filter(|pid| *pid != 0))
    }

    /// See [`liftlock_agent_host::probe::Probe::pulled_images`].
    pub(crate) async fn pulled_images(&self) -> HostResult<Vec<String>> {
        let mut images = self.list_images().await?;
        images.sort_by_key(|image| image.size);
        Ok(images.into_iter().flat_map(|image| image.repo_digests).collect())
    }

    async fn image_status(&self, image: &str, verbose: bool) -> HostResult<ImageStatusResponse> {
        let request = ImageStatusRequest { image: Some(spec(image)), verbose };
        let what = format!("cannot check whether the image {image} exists");
        self.call(&what, "ImageService/ImageStatus", REQUEST, request).await
    }

    /// Calls a CRI method such as `RuntimeService/ListContainers`. If the call fails, the error
    /// message begins with `what`, for example `cannot pull the image …`.
    async fn call<M, R>(&self, what: &str, method: &str, limit: Duration, message: M) -> HostResult<R>
    where
        M: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let socket = self.socket().await?;
        let error = |why: String, transient| HostError::Api {
            what: what.to_owned(),
            endpoint: socket.to_string(),
            why,
            transient,
        };
        let calling = async {
            let channel = connect(socket.clone()).await.map_err(|why| error(why, true))?;
            if !self.v1alpha2.load(Ordering::Relaxed) {
                match call(&channel, "v1", method, message.clone()).await {
                    // The runtime does not support CRI v1. Repeat the call with v1alpha2. If the
                    // call succeeds, use v1alpha2 from now on.
                    Err(status) if status.code() == Code::Unimplemented => {}
                    answer => return answer.map_err(|status| error(error_text(&status), transient(&status))),
                }
            }
            let answer = call(&channel, "v1alpha2", method, message).await;
            self.v1alpha2.store(answer.is_ok(), Ordering::Relaxed);
            answer.map_err(|status| error(error_text(&status), transient(&status)))
        };
        tokio::time::timeout(limit, calling).await.unwrap_or_else(|_| {
            Err(error(format!("the container runtime did not answer within {limit:?}"), true))
        })
    }
}

#[async_trait]
impl ContainerRuntime for RealRuntime {
    async fn endpoint(&self) -> HostResult<RuntimeEndpoint> {
        let found = self.socket().await?;
        Ok(RuntimeEndpoint {
            url: format!("unix://{}", self.layout.on_node(&found)),
            is_one_of_several: socket::are_several(&self.layout, self.files.as_ref()).await?,
        })
    }

    async fn status(&self) -> HostResult<RuntimeStatus> {
        verification::status(self).await
    }

    async fn try_pod(&self, _: &Permit) -> HostResult<()> {
        verification::try_pod(self).await
    }

    async fn running(&self) -> HostResult<Vec<RunningContainer>> {
        let containers = self.list_running().await?;
        let images = self.list_images().await?;
        Ok(containers.iter().map(|container| to_running_container(container, &images)).collect())
    }

    async fn pods_with_sandboxes(&self) -> HostResult<BTreeSet<String>> {
        Ok(self
            .ready_sandboxes()
            .await?
            .into_iter()
            .filter_map(|sandbox| sandbox.metadata)
            .map(|metadata| metadata.uid)
            .collect())
    }

    async fn stop(&self, permit: &Permit, id: &str, grace: Duration) -> HostResult<()> {
        let what = format!("cannot stop the container {id}");
        let timeout = i64::try_from(grace.as_secs()).unwrap_or(i64::MAX);
        permit.still_holds(&RealClock)?;
        let request = StopContainerRequest { container_id: id.to_owned(), timeout };
        let _: StopContainerResponse =
            self.call(&what, "RuntimeService/StopContainer", grace.saturating_add(REQUEST), request).await?;
        Ok(())
    }

    async fn stop_all(&self, permit: &Permit, grace: Duration) -> HostResult<()> {
        let running = self.list_running().await?;
        // Stop all containers at the same time, because each one may need its whole grace period.
        try_join_all(running.iter().map(|container| self.stop(permit, &container.id, grace))).await.map(drop)
    }

    async fn has_image(&self, image: &str) -> HostResult<bool> {
        Ok(self.image_status(image, false).await?.image.is_some())
    }

    async fn pull(&self, image: &str) -> HostResult<()> {
        let (what, kubelet) = (format!("cannot pull the image {image}"), self.kubelet_settings().await);
        let pull = async |auth| {
            let request = PullImageRequest { image: Some(spec(image)), auth };
            self.call::<_, PullImageResponse>(&what, "ImageService/PullImage", PULL, request).await
        };
        let Err(mut failure) = pull(None).await else { return Ok(()) };
        let found = credentials::find(&self.layout, self.files.as_ref(), &kubelet, image).await;
        let found = found.map_err(|error| HostError::Malformed {
            what: failure.to_string(),
            why: format!("the kubelet's credentials are not available either. Cause: {error}"),
        })?;
        for auth in found {
            match pull(Some(auth)).await {
                Ok(_) => return Ok(()),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn discard_images(&self, images: &[String], kept: &[String], since_ms: u64) -> HostResult<()> {
        discarding::discard(self, images, kept, since_ms).await
    }

    async fn failed_starts(&self) -> HostResult<Vec<FailedStart>> {
        failed_starts::find(self).await
    }

    async fn image_store(&self) -> HostResult<ImageStore> {
        let images = self.list_images().await?.into_iter();
        let sizes = images
            .flat_map(|Image { repo_tags, size, .. }| repo_tags.into_iter().map(move |tag| (tag, size)));
        let what = "cannot ask the container runtime where it stores images";
        let store: HostResult<ImageFsInfoResponse> =
            self.call(what, "ImageService/ImageFsInfo", REQUEST, ImageFsInfoRequest::default()).await;
        let folder = match store {
            Ok(ImageFsInfoResponse { image_filesystems }) => {
                let mut folders = image_filesystems.into_iter().filter_map(|usage| usage.fs_id);
                folders.next().map(|id| self.layout.at(&id.mountpoint))
            }
            // The runtime does not support this call.
            Err(HostError::Api { transient: false, .. }) => None,
            Err(error) => return Err(error),
        };
        Ok(ImageStore { folder, sizes: sizes.collect() })
    }
}

impl RealRuntime {
    async fn ready_sandboxes(&self) -> HostResult<Vec<PodSandbox>> {
        let ready = PodSandboxStateValue { state: PodSandboxState::SandboxReady.into() };
        let filter = PodSandboxFilter { state: Some(ready), ..PodSandboxFilter::default() };
        let request = ListPodSandboxRequest { filter: Some(filter) };
        let what = "cannot list the pods' sandboxes";
        let sandboxes: ListPodSandboxResponse =
            self.call(what, "RuntimeService/ListPodSandbox", REQUEST, request).await?;
        Ok(sandboxes.items)
    }

    async fn list_images(&self) -> HostResult<Vec<Image>> {
        let images: ListImagesResponse = self
            .call("cannot list the images", "ImageService/ListImages", REQUEST, ListImagesRequest::default())
            .await?;
        Ok(images.images)
    }

    async fn list_running(&self) -> HostResult<Vec<Container>> {
        let running = ContainerStateValue { state: ContainerState::ContainerRunning.into() };
        let filter = ContainerFilter { state: Some(running), ..ContainerFilter::default() };
        let request = ListContainersRequest { filter: Some(filter) };
        let what = "cannot list the running containers";
        let listed: ListContainersResponse =
            self.call(what, "RuntimeService/ListContainers", REQUEST, request).await?;
        Ok(listed.containers)
    }
}

async fn connect(socket: Utf8PathBuf) -> Result<Channel, String> {
    // tonic requires a URL, but does not connect to it. The connector below opens the Unix socket
    // instead.
    let endpoint = Endpoint::from_static("http://localhost");
    let connector = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector(connector).await.map_err(|error| causes(&error))
}

async fn call<M, R>(channel: &Channel, version: &str, method: &str, message: M) -> Result<R, Status>
where
    M: Message + 'static,
    R: Message + Default + 'static,
{
    let path: PathAndQuery = format!("/runtime.{version}.{method}").parse().map_err(|_| {
        Status::internal("internal error in Liftlock: the name of the CRI method is not a valid URL path")
    })?;
    let mut grpc = tonic::client::Grpc::new(channel.clone()).max_decoding_message_size(LARGEST_ANSWER);
    grpc.ready().await.map_err(|error| Status::unavailable(causes(&error)))?;
    let codec: ProstCodec<M, R> = ProstCodec::default();
    Ok(grpc.unary(Request::new(message), path, codec).await?.into_inner())
}

fn spec(image: &str) -> ImageSpec {
    ImageSpec { image: image.to_owned() }
}

fn error_text(status: &Status) -> String {
    format!("{} ({:?})", status.message(), status.code())
}

/// Whether the call may succeed if it is retried. For example, true if a registry is unavailable or
/// the runtime is restarting, and false if the runtime does not support the call.
fn transient(status: &Status) -> bool {
    !matches!(status.code(), Code::Unimplemented | Code::InvalidArgument | Code::PermissionDenied)
}

fn to_running_container(container: &Container, images: &[Image]) -> RunningContainer {
    let label = |key: &str| container.labels.get(key).cloned().unwrap_or_default();
    let asked_for = container.image.as_ref().map_or_default(|image| image.image.clone());
    // containerd identifies a container's image by the image id. CRI-O uses a digest. Neither uses
    // the tag, even if the pod specifies one.
    let is_it = |image: &&Image| {
        let names = || std::iter::once(&image.id).chain(&image.repo_digests);
        names().any(|name| *name == container.image_ref || *name == asked_for)
    };
    let mut tags = images.iter().find(is_it).map_or_default(|image| image.repo_tags.clone());
    if tags.is_empty() && !asked_for.is_empty() {
        tags.push(asked_for);
    }
    RunningContainer {
        id: container.id.clone(),
        name: label("io.kubernetes.container.name"),
        pod: label("io.kubernetes.pod.name"),
        namespace: label("io.kubernetes.pod.namespace"),
        pod_uid: label("io.kubernetes.pod.uid"),
        images: tags,
        created_at_ns: container.created_at,
    }
}
