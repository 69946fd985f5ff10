//! Keeps a power cut from leaving an image that counts as present but does not run.
//!
//! containerd syncs its list of images, but not their unpacked layers. So the agent syncs them, and
//! after a power cut throws away the images that it had not synced yet.

use liftlock_agent_host::{Host, HostError, HostResult, Unsynced};
use serde::{Deserialize, Serialize};

/// containerd's default folder for images.
pub(crate) const CONTAINERD: &str = "/var/lib/containerd";

#[derive(Serialize, Deserialize)]
struct Fetching {
    images: Vec<String>,
    /// The tags that the node had before. The fetch does not unpack their layers again.
    #[serde(default)]
    present: Vec<String>,
    /// Milliseconds since the Unix epoch.
    since_ms: u64,
}

fn note(host: &Host) -> Unsynced<'_, Fetching> {
    Unsynced::named(host.files.as_ref(), &host.layout, "images")
}

/// Throws away the images that a power cut may have damaged, and returns their names. Syncs those of an
/// agent that has only been killed.
pub(crate) async fn discard_torn(host: &Host) -> HostResult<Vec<String>> {
    let Some(left) = note(host).leftover().await? else { return Ok(Vec::new()) };
    if left.is_torn {
        host.runtime.discard_images(&left.work.images, &left.work.present, left.work.since_ms).await?;
    }
    sync(host).await?;
    Ok(if left.is_torn { left.work.images } else { Vec::new() })
}

/// Runs `fetch`, which gets `images`, and syncs all images even if it fails.
pub(crate) async fn durably<E: From<HostError>>(
    host: &Host,
    images: &[String],
    fetch: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    let present = host.runtime.image_store().await?.sizes.into_keys().collect();
    note(host).begin(Fetching { images: images.to_vec(), present, since_ms: host.clock.unix_ms() }).await?;
    let ended = fetch.await;
    ended.and(sync(host).await.map_err(E::from))
}

/// Makes all images durable.
pub(crate) async fn sync(host: &Host) -> HostResult<()> {
    let folders: Vec<_> =
        host.runtime.image_store().await?.folder.into_iter().chain([host.layout.at(CONTAINERD)]).collect();
    host.files.sync_file_systems(&folders).await?;
    note(host).end().await
}

/// The name of an image without registry and tag, such as `kube-proxy` for
/// `registry:5000/k8s/kube-proxy:v1.20.2`.
pub(crate) fn base_name(image: &str) -> &str {
    let last = image.rsplit('/').next().unwrap_or(image);
    last.split([':', '@']).next().unwrap_or(last)
}

/// Whether this is kubeadm's choice of a sandbox image. The container runtime keeps the one in its
/// own configuration, so a private registry often lacks kubeadm's.
pub(crate) fn is_pause(image: &str) -> bool {
    base_name(image) == "pause"
}
