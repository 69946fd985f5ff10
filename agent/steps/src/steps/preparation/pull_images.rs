//! Pulls the images of the target version with the container runtime, so that kubeadm and the
//! kubelet find them.

use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use futures::StreamExt;
use futures::stream;
use liftlock_agent_engine::context::PrepareContext;
use liftlock_agent_engine::step::{Preparation, StepFailure};
use liftlock_agent_host::{HostResult, ImageStore, Limits};
use liftlock_agent_node::kubeadm_config::ClusterConfiguration;
use liftlock_proto::argv;
use liftlock_proto::message;
use liftlock_proto::plan::Role;
use liftlock_proto::version::KubernetesVersion;

use crate::progress::api::retry_in_preparation;
use crate::software::images::{self, CONTAINERD, base_name, is_pause};
use crate::software::space::{Need, require_space};

/// The images that every node needs. All other images are for the static pods of control planes.
const ON_WORKERS: [&str; 3] = ["kube-proxy", "pause", "coredns"];

/// The time limits for importing an archive. The container runtime prints nothing while it unpacks
/// the archive. So the limit for time without output is the same as the limit for the total run
/// time.
const IMPORT: Limits = Limits { time: Duration::from_mins(30), silence: Duration::from_mins(30) };

/// An imported image needs this many times as much disk space as its archive. containerd
/// keeps each layer both compressed and unpacked. For Kubernetes' images, an unpacked layer is
/// three times as large as the compressed one.
const UNPACKED: u64 = 4;

/// The assumed size of an image if the node has no earlier version of it. The value is a little
/// more than the compressed size of etcd's image, which is the largest Kubernetes image.
const LARGEST: u64 = 64 << 20;

/// How many images are pulled at the same time. Three parallel pulls are enough to saturate a
/// registry and a disk.
const MAX_CONCURRENT_PULLS: usize = 3;

pub(crate) struct PullImages {
    pub(crate) version: KubernetesVersion,
    pub(crate) role: Role,
}

impl PullImages {
    fn wanted(&self, image: &str) -> bool {
        self.role.is_control_plane() || ON_WORKERS.contains(&base_name(image))
    }

    /// Fetches images that the upgrade can do without. `otherwise` says what their lack means.
    async fn try_to_fetch(&self, cx: &PrepareContext, images: &[String], otherwise: &str) {
        if let Err(error) = fetch_missing(cx, self.version, images).await {
            let why = message::without_hints(&error.to_string());
            cx.reporter.line(cx.step, &format!("{otherwise}. Cause: {why}"));
        }
    }
}

/// Imports the images that the container runtime does not have yet. `archives` are the files on
/// this node that contain the images of `version`.
async fn import(
    cx: &PrepareContext,
    version: KubernetesVersion,
    images: &[String],
    archives: &[Utf8PathBuf],
) -> Result<(), StepFailure> {
    for (number, archive) in archives.iter().enumerate() {
        if missing(cx, images).await?.is_empty() {
            break;
        }
        has_room_to_import(cx, archive).await?;
        cx.reporter.line(cx.step, &format!("importing images from {archive}"));
        let copy = cx.host.packages.take_archive(archive).await?;
        let unit = format!("liftlock-import-{}-{number}", version.bare());
        let argv = argv::ctr_import(copy.as_str());
        let imported =
            images::durably(&cx.host, images, cx.host.commands.run_undisturbing(&unit, &argv, IMPORT, cx))
                .await;
        // The copy of the archive is as large as the images, so remove it even if the import
        // failed.
        cx.host.files.discard(&copy).await?;
        imported?;
    }
    let missing = missing(cx, images).await?;
    if missing.is_empty() {
        return Ok(());
    }
    let archives: Vec<&str> = archives.iter().map(|archive| archive.as_str()).collect();
    Err(StepFailure::Refused(format!(
        "some images are missing on {0}, and no image archive contains them: {1}. Note: For {version}, the \
         file SHA256SUMS lists {2}. Hint: Put an archive with these images into the folder that is set \
         under [packages] in /etc/liftlock/agent.toml. The archive's name must end in {version}.tar. Add \
         its checksum to that folder's SHA256SUMS. Then run `liftlock retry {0}`",
        cx.node,
        missing.join(", "),
        if archives.is_empty() { "no archive".to_owned() } else { archives.join(", ") }
    )))
}

/// Fails if the disk has too little space to import an image archive. A full disk would harm the
/// node's workloads.
async fn has_room_to_import(cx: &PrepareContext, archive: &Utf8Path) -> Result<(), StepFailure> {
    let size = cx.host.files.size_of_tree(archive).await?;
    let (copy, images) = (cx.host.layout.state_dir.clone(), cx.host.layout.at(CONTAINERD));
    let needs =
        [Need { path: copy, bytes: size }, Need { path: images, bytes: size.saturating_mul(UNPACKED) }];
    require_space(cx, needs.into(), &format!("import {archive}")).await
}

/// Fails if the container runtime's disk has no space for the images.
///
/// An image's size is unknown before the pull, so it is estimated. The estimate is the size of the
/// image's largest version on the node, plus space for the unpacked layers.
async fn has_room_to_pull(cx: &PrepareContext, images: &[String]) -> Result<(), StepFailure> {
    let ImageStore { folder, sizes } = cx.host.runtime.image_store().await?;
    let of_before = |image: &String| {
        let named = sizes.iter().filter(|(tag, _)| base_name(tag) == base_name(image));
        named.map(|(_, size)| *size).max().unwrap_or(LARGEST)
    };
    let bytes = images.iter().map(of_before).fold(0, u64::saturating_add).saturating_mul(UNPACKED);
    let path = folder.unwrap_or_else(|| cx.host.layout.at(CONTAINERD));
    let action = format!("pull {} (size estimated from the images on the node)", images.join(", "));
    require_space(cx, vec![Need { path, bytes }], &action).await
}

async fn missing(cx: &PrepareContext, images: &[String]) -> HostResult<Vec<String>> {
    let mut missing = Vec::new();
    for image in images {
        if !cx.host.runtime.has_image(image).await? {
            missing.push(image.clone());
        }
    }
    Ok(missing)
}

#[async_trait]
impl Preparation for PullImages {
    async fn run(&self, cx: &PrepareContext) -> Result<(), StepFailure> {
        let mut images = retry_in_preparation(cx, || cx.host.packages.images_of(self.version)).await?;
        images.retain(|image| self.wanted(image));
        let is_external = self.role.is_control_plane()
            && retry_in_preparation(cx, || ClusterConfiguration::read(&cx.host)).await?.has_external_etcd();
        let etcd: Vec<_> = images.extract_if(.., |image| is_external && base_name(image) == "etcd").collect();
        let pause: Vec<_> = images.extract_if(.., |image| is_pause(image)).collect();
        fetch_missing(cx, self.version, &images).await?;
        self.try_to_fetch(cx, &pause, "the container runtime must do with its own sandbox image").await;
        if self.role == Role::FirstControlPlane && !etcd.is_empty() {
            self.try_to_fetch(cx, &etcd, "the rehearsal has no image to run a copy of the external etcd")
                .await;
        }
        Ok(())
    }
}

/// Fetches the images that are missing on the node. If the node gets its packages from a folder,
/// the images are imported from archives. Otherwise they are pulled from their registry.
pub(crate) async fn fetch_missing(
    cx: &PrepareContext,
    version: KubernetesVersion,
    images: &[String],
) -> Result<(), StepFailure> {
    for image in retry_in_preparation(cx, || images::discard_torn(&cx.host)).await? {
        cx.reporter.line(cx.step, &format!("discarded {image}, because a power cut may have damaged it"));
    }
    let images = missing(cx, images).await?;
    if images.is_empty() {
        // Somebody else may have pulled them a moment ago.
        return Ok(images::sync(&cx.host).await?);
    }
    if let Some(archives) = cx.host.packages.image_archives(version).await? {
        return import(cx, version, &images, &archives).await;
    }
    has_room_to_pull(cx, &images).await?;
    images::durably(&cx.host, &images, pull(cx, version, images.clone())).await
}

async fn pull(
    cx: &PrepareContext,
    version: KubernetesVersion,
    images: Vec<String>,
) -> Result<(), StepFailure> {
    let mut failures: Vec<String> = stream::iter(images)
        .map(|image| async move {
            cx.reporter.line(cx.step, &format!("pulling the image {image}"));
            let error = cx.host.runtime.pull(&image).await.err();
            error.map(|error| error.to_string())
        })
        .buffer_unordered(MAX_CONCURRENT_PULLS)
        .filter_map(std::future::ready)
        .collect()
        .await;
    if failures.is_empty() {
        return Ok(());
    }
    failures.sort();
    Err(StepFailure::Unproven(format!(
        "{0} could not pull all images that Kubernetes {version} needs. Cause: {1}. Hint: Make the registry \
         reachable or import the images, then run `liftlock retry {0}`",
        cx.node,
        message::joined(&failures)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_does_not_pull_control_plane_images() {
        let worker = PullImages { version: KubernetesVersion::new(1, 20, 2), role: Role::Worker };
        let images = include_str!("../../../../../tests/fixtures/real/kubeadm/images-list-target/stdout");
        let wanted: Vec<&str> = images.lines().filter(|image| worker.wanted(image)).collect();
        assert_eq!(
            wanted,
            ["k8s.gcr.io/kube-proxy:v1.20.2", "k8s.gcr.io/pause:3.2", "k8s.gcr.io/coredns:1.7.0"]
        );
        assert!(worker.wanted("registry:5000/coredns/coredns@sha256:abc"));
    }
}
