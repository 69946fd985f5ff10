//! The pod from which the agent tries the network. It is a static pod, because a worker may create no
//! other, and a cordon does not keep it away. It only runs the image `pause`, which the node has.

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::{Host, HostResult};
use liftlock_agent_node::kubelet::Settings;
use serde_json::json;

use crate::progress::api::retry_transient;
use crate::software::images::is_pause;

const NAME: &str = "liftlock-probe";

/// A full kubelet evicts another pod to admit a static one. The scheduler may be sending pods too.
const FREE_PODS: u32 = 3;

/// A pod that the node has room for, and the means to start.
pub(super) struct ProbePod {
    /// An earlier probe's pod may still be ending, so each has its own name.
    name: String,
    image: String,
    manifest: Utf8PathBuf,
}

impl ProbePod {
    /// Changes nothing. The inner error says why this node cannot have the pod.
    pub(super) async fn plan(
        cx: &Context,
        kubelet: &Settings,
        free_pods: u32,
    ) -> HostResult<Result<Self, &'static str>> {
        let images = retry_transient(cx, || cx.host.runtime.image_store()).await?.sizes;
        let name = format!("{NAME}-{:x}", cx.host.clock.unix_ms());
        Ok(match (manifest(&cx.host, kubelet).await, images.into_keys().find(|image| is_pause(image))) {
            _ if free_pods < FREE_PODS => Err("the node is full"),
            (None, _) => Err("the kubelet has no folder for static pods"),
            (_, None) => Err("the node has no image named pause"),
            (Some(manifest), Some(image)) => Ok(Self { name, image, manifest }),
        })
    }

    /// Asks the kubelet to start the pod. It meets the Pod Security Standard `restricted`.
    pub(super) async fn create(&self, cx: &Context) -> HostResult<()> {
        let pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": self.name, "namespace": "kube-system", "labels": {"app.kubernetes.io/name": NAME}},
            "spec": {
                "terminationGracePeriodSeconds": 1,
                "securityContext": {"runAsNonRoot": true, "runAsUser": 65535, "seccompProfile": {"type": "RuntimeDefault"}},
                "containers": [{
                    "name": "pause",
                    "image": self.image,
                    "imagePullPolicy": "Never",
                    "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
                }],
            },
        });
        // kubeadm does not create the folder on a worker. It stays, so that the kubelet keeps watching it.
        if let Some(folder) = self.manifest.parent()
            && !cx.host.files.exists(folder).await?
        {
            cx.host.files.create_dir(&cx.permit()?, folder, 0o700).await?;
        }
        cx.host.files.write(&cx.permit()?, &self.manifest, pod.to_string().as_bytes(), 0o600).await
    }

    /// The name that the kubelet gives the pod.
    pub(super) fn full_name(&self, cx: &Context) -> String {
        format!("{}-{}", self.name, cx.node)
    }

    /// The kubelet then stops the pod, and deletes its mirror pod.
    pub(super) async fn remove(&self, cx: &Context) -> HostResult<()> {
        cx.host.files.remove_file(&cx.permit()?, &self.manifest).await
    }
}

/// Removes the pod of a probe that was interrupted, so that no backup or seal contains its manifest.
pub(crate) async fn remove_leftover(cx: &Context) -> HostResult<()> {
    // No probe starts without these settings. The steps that need them say what is wrong.
    let Ok(kubelet) = Settings::now(&cx.host).await else { return Ok(()) };
    match manifest(&cx.host, &kubelet).await {
        Some(path) if cx.host.files.exists(&path).await? => {
            cx.host.files.remove_file(&cx.permit()?, &path).await
        }
        _ => Ok(()),
    }
}

/// Whether the node has the folder and the image for the pod. Fails if the kubelet's settings or the
/// images cannot be read.
pub async fn can_start_probe(host: &Host) -> HostResult<bool> {
    let has_image = host.runtime.image_store().await?.sizes.keys().any(|image| is_pause(image));
    Ok(has_image && manifest(host, &Settings::now(host).await?).await.is_some())
}

/// `None` if the kubelet reads no manifests, or only a single file.
async fn manifest(host: &Host, kubelet: &Settings) -> Option<Utf8PathBuf> {
    let folder = host.layout.at(&kubelet.value("pod-manifest-path", "staticPodPath")?.0);
    host.files.list(&folder).await.is_ok().then(|| folder.join(format!("{NAME}.yaml")))
}
