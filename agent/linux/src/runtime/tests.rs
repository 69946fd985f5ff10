//! Tests the client against a small fake container runtime that listens on a Unix socket.

use std::sync::Mutex;

use liftlock_proto::cri::v1::image_service_server::{ImageService, ImageServiceServer};
use liftlock_proto::cri::v1::runtime_service_server::{RuntimeService, RuntimeServiceServer};
use liftlock_proto::cri::v1::{
    ContainerMetadata, FilesystemIdentifier, FilesystemUsage, PodSandbox, PodSandboxMetadata, VersionRequest,
    VersionResponse,
};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Response, transport::Server};

use super::*;
use crate::testing::{NodeFolder, permit};

/// A fake container runtime with a few containers. It can pull every image except `refused:1`.
#[derive(Clone, Default)]
struct Stub {
    /// The paths of the gRPC methods that the client called, in order.
    asked: Arc<Mutex<Vec<String>>>,
    /// The stopped containers, and the grace period of each in seconds.
    stopped: Arc<Mutex<Vec<(String, i64)>>>,
    /// Whether the runtime is too old for `ImageFsInfo`.
    no_image_fs_info: Arc<Mutex<bool>>,
}

type Answer<T> = Result<Response<T>, Status>;

fn container(name: &str, image: &str, image_ref: &str) -> Container {
    let labels = [
        ("io.kubernetes.container.name", name),
        ("io.kubernetes.pod.name", "pod-cp1"),
        ("io.kubernetes.pod.namespace", "kube-system"),
    ];
    Container {
        id: format!("id-of-{name}"),
        metadata: Some(ContainerMetadata { name: name.to_owned(), attempt: 0 }),
        image: Some(spec(image)),
        image_ref: image_ref.to_owned(),
        labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        created_at: 17,
        ..Container::default()
    }
}

fn image(id: &str, tags: &[&str], digests: &[&str]) -> Image {
    let owned = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
    Image { id: id.to_owned(), repo_tags: owned(tags), repo_digests: owned(digests), size: 1 }
}

#[tonic::async_trait]
impl RuntimeService for Stub {
    async fn version(&self, _: Request<VersionRequest>) -> Answer<VersionResponse> {
        Err(Status::unimplemented("not asked for"))
    }

    async fn stop_container(&self, request: Request<StopContainerRequest>) -> Answer<StopContainerResponse> {
        let StopContainerRequest { container_id, timeout } = request.into_inner();
        self.stopped.lock().unwrap().push((container_id, timeout));
        Ok(Response::new(StopContainerResponse {}))
    }

    async fn list_pod_sandbox(
        &self,
        request: Request<ListPodSandboxRequest>,
    ) -> Answer<ListPodSandboxResponse> {
        let state = request.into_inner().filter.and_then(|filter| filter.state).map(|state| state.state());
        assert_eq!(state, Some(PodSandboxState::SandboxReady));
        let sandbox = |uid: &str| PodSandbox {
            metadata: Some(PodSandboxMetadata { uid: uid.to_owned(), ..PodSandboxMetadata::default() }),
            ..PodSandbox::default()
        };
        let items = vec![sandbox("u1"), sandbox("u2")];
        Ok(Response::new(ListPodSandboxResponse { items }))
    }

    async fn list_containers(
        &self,
        request: Request<ListContainersRequest>,
    ) -> Answer<ListContainersResponse> {
        let state = request.into_inner().filter.and_then(|filter| filter.state).map(|state| state.state());
        assert_eq!(state, Some(ContainerState::ContainerRunning));
        let containers = vec![
            container("by-id", "sha256:aa", "sha256:aa"),
            container("by-digest", "sha256:bb", "k8s.gcr.io/etcd@sha256:dd"),
            container("by-tag", "k8s.gcr.io/gone:1", "sha256:ff"),
        ];
        Ok(Response::new(ListContainersResponse { containers }))
    }
}

#[tonic::async_trait]
impl ImageService for Stub {
    async fn list_images(&self, _: Request<ListImagesRequest>) -> Answer<ListImagesResponse> {
        let images = vec![
            image("sha256:aa", &["k8s.gcr.io/pause:3.2", "k8s.gcr.io/pause:latest"], &[]),
            image("sha256:cc", &["k8s.gcr.io/etcd:3.4.13-0"], &["k8s.gcr.io/etcd@sha256:dd"]),
        ];
        Ok(Response::new(ListImagesResponse { images }))
    }

    async fn image_status(&self, request: Request<ImageStatusRequest>) -> Answer<ImageStatusResponse> {
        let name = request.into_inner().image.unwrap_or_default().image;
        let image = match name.as_str() {
            "there:1" => Some(image("sha256:aa", &["there:1"], &[])),
            "same:2" => Some(image("sha256:bb", &["same:1", "same:2"], &[])),
            _ => None,
        };
        Ok(Response::new(ImageStatusResponse { image, ..ImageStatusResponse::default() }))
    }

    async fn pull_image(&self, request: Request<PullImageRequest>) -> Answer<PullImageResponse> {
        match request.into_inner().image.unwrap_or_default().image.as_str() {
            "refused:1" => Err(Status::unknown("no such host")),
            name => Ok(Response::new(PullImageResponse { image_ref: name.to_owned() })),
        }
    }

    async fn image_fs_info(&self, _: Request<ImageFsInfoRequest>) -> Answer<ImageFsInfoResponse> {
        if *self.no_image_fs_info.lock().unwrap() {
            return Err(Status::unimplemented("no such call"));
        }
        let mountpoint = "/var/lib/containerd/overlayfs".to_owned();
        let usage =
            FilesystemUsage { fs_id: Some(FilesystemIdentifier { mountpoint }), ..Default::default() };
        Ok(Response::new(ImageFsInfoResponse { image_filesystems: vec![usage] }))
    }
}

/// Starts a runtime that supports only one version of CRI: `v1` or `v1alpha2`.
fn start(version: &'static str) -> (NodeFolder, Stub, RealRuntime) {
    let folder = NodeFolder::new();
    let socket = folder.at("runtime.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let stub = Stub::default();
    let asked = Arc::clone(&stub.asked);
    // The generated gRPC services accept only `runtime.v1` paths. So rewrite requests for the
    // stub's CRI `version` to `runtime.v1`, and send all other requests to a nonexistent path.
    let rename = move |mut request: http::Request<tonic::body::Body>| {
        let path = request.uri().path().to_owned();
        asked.lock().unwrap().push(path.clone());
        let known = path.strip_prefix(&format!("/runtime.{version}."));
        let renamed = known.map_or("/unknown".to_owned(), |method| format!("/runtime.v1.{method}"));
        *request.uri_mut() = renamed.parse().unwrap();
        request
    };
    let serving = Server::builder()
        .layer(tower::util::MapRequestLayer::new(rename))
        .add_service(RuntimeServiceServer::new(stub.clone()))
        .add_service(ImageServiceServer::new(stub.clone()))
        .serve_with_incoming(UnixListenerStream::new(listener));
    tokio::spawn(serving);
    let runtime = runtime(&folder, &format!("unix://{socket}"));
    (folder, stub, runtime)
}

fn runtime(folder: &NodeFolder, endpoint: &str) -> RealRuntime {
    RealRuntime::new(folder.layout.clone(), folder.files.clone(), systemd(), Some(endpoint.to_owned()))
}

fn systemd() -> Arc<dyn Commands> {
    crate::testing::commands(|_, _| Ok("UnitPath=/etc/systemd/system\n".to_owned()))
}

#[tokio::test]
async fn running_container_is_listed_with_all_tags_of_its_image() {
    let (_folder, _, runtime) = start("v1");
    let running = runtime.running().await.unwrap();
    let images: Vec<(&str, Vec<&str>)> = running
        .iter()
        .map(|one| (one.name.as_str(), one.images.iter().map(String::as_str).collect()))
        .collect();
    let expected = [
        ("by-id", vec!["k8s.gcr.io/pause:3.2", "k8s.gcr.io/pause:latest"]),
        ("by-digest", vec!["k8s.gcr.io/etcd:3.4.13-0"]),
        ("by-tag", vec!["k8s.gcr.io/gone:1"]),
    ];
    assert_eq!(images, expected);
    let first = running.first().unwrap();
    assert_eq!(
        (first.pod.as_str(), first.namespace.as_str(), first.created_at_ns),
        ("pod-cp1", "kube-system", 17)
    );
}

#[tokio::test]
async fn image_folder_is_unknown_if_the_runtime_cannot_report_it() {
    let (folder, stub, runtime) = start("v1");
    let store = runtime.image_store().await.unwrap();
    assert_eq!(store.folder, Some(folder.at("var/lib/containerd/overlayfs")));
    let tags = ["k8s.gcr.io/etcd:3.4.13-0", "k8s.gcr.io/pause:3.2", "k8s.gcr.io/pause:latest"];
    assert_eq!(store.sizes.into_keys().collect::<Vec<_>>(), tags);
    *stub.no_image_fs_info.lock().unwrap() = true;
    assert_eq!(runtime.image_store().await.unwrap().folder, None);
}

#[tokio::test]
async fn client_falls_back_to_cri_v1alpha2_for_an_old_runtime() {
    let (_folder, stub, runtime) = start("v1alpha2");
    assert!(runtime.has_image("there:1").await.unwrap());
    assert!(!runtime.has_image("not-there:1").await.unwrap());
    assert_eq!(runtime.running().await.unwrap().len(), 3);
    let asked = stub.asked.lock().unwrap().clone();
    let (first, later) = asked.split_first().unwrap();
    assert_eq!(first, "/runtime.v1.ImageService/ImageStatus");
    assert!(later.iter().all(|path| path.starts_with("/runtime.v1alpha2.")), "{asked:?}");
}

#[tokio::test]
async fn runtime_returns_the_uids_of_pods_that_have_a_sandbox() {
    let (_folder, _, runtime) = start("v1");
    let pods = runtime.pods_with_sandboxes().await.unwrap();
    assert_eq!(pods.iter().map(String::as_str).collect::<Vec<_>>(), ["u1", "u2"]);
}

#[tokio::test]
async fn error_for_a_failed_image_pull_names_the_image_and_the_reason() {
    let (_folder, _, runtime) = start("v1");
    runtime.pull("fine:1").await.unwrap();
    let error = runtime.pull("refused:1").await.unwrap_err();
    let HostError::Api { what, why, transient: true, .. } = &error else { panic!("{error}") };
    assert_eq!(what, "cannot pull the image refused:1");
    assert!(why.contains("no such host"), "{why}");
}

#[tokio::test]
async fn error_for_an_unavailable_runtime_names_the_socket() {
    let runtime = runtime(&NodeFolder::new(), "/no/such.sock");
    let error = runtime.has_image("x").await.unwrap_err().to_string();
    assert!(error.contains("/no/such.sock") && error.contains("No such file"), "{error}");
}

#[tokio::test]
async fn agent_uses_the_same_container_runtime_socket_as_the_kubelet() {
    let folder = NodeFolder::new();
    let unit = "[Service]\nEnvironmentFile=/etc/k.env\nExecStart=kubelet --config=/etc/k.yaml $A\n";
    folder.put("etc/systemd/system/kubelet.service", unit, 0o600);
    let found = async || {
        RealRuntime::new(folder.layout.clone(), folder.files.clone(), systemd(), None).socket().await
    };
    assert!(found().await.unwrap_err().to_string().contains("Set `runtime-endpoint`"));
    folder.put("run/containerd/containerd.sock", "", 0o600);
    assert_eq!(found().await.unwrap(), folder.at("run/containerd/containerd.sock"));
    folder.put("etc/k.yaml", "containerRuntimeEndpoint: unix:///run/crio.sock\n", 0o600);
    assert_eq!(found().await.unwrap(), folder.at("run/crio.sock"));
    let flags = "A=\"--container-runtime-endpoint=/run/other.sock\"";
    folder.put("etc/k.env", flags, 0o600);
    assert_eq!(found().await.unwrap(), folder.at("run/other.sock"));
}

#[tokio::test]
async fn all_running_containers_are_stopped_with_their_grace_period() {
    let (_folder, stub, runtime) = start("v1");
    runtime.stop_all(&permit(), Duration::from_secs(30)).await.unwrap();
    let mut stopped = stub.stopped.lock().unwrap().clone();
    stopped.sort();
    let expected = ["id-of-by-digest", "id-of-by-id", "id-of-by-tag"].map(|id| (id.to_owned(), 30));
    assert_eq!(stopped, expected);
}

#[tokio::test]
async fn image_that_the_node_had_under_another_tag_is_not_discarded() {
    for (had, is_removed) in [("there:1", true), ("same:1", false)] {
        let (_folder, stub, runtime) = start("v1");
        // The stub does not tell its name, which the client asks for last.
        runtime.discard_images(&["same:2".to_owned()], &[had.to_owned()], 0).await.unwrap_err();
        let asked = stub.asked.lock().unwrap().clone();
        assert_eq!(asked.iter().any(|path| path.ends_with("/RemoveImage")), is_removed, "{asked:?}");
    }
}
