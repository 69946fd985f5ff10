//! Collects the information about a node's etcd that an operator needs to restore etcd. Works even
//! if etcd is not running.

use std::time::Duration;

use liftlock_agent_host::{EtcdMember, Host, HostError, HostResult};
use liftlock_proto::argv;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::image::tag;
use liftlock_proto::v1::EtcdDescription;
use liftlock_proto::version::KubernetesVersion;

use super::external::ExternalEtcd;
use super::manifest::client_url;
use crate::backup::rehearsal;
use crate::control_plane_folders::{self, EtcdFolders};
use crate::static_pod::StaticPod;

/// How long containerd may take to look up an image.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Collects all available information about this node's etcd. Errors are stored in the description.
pub async fn describe(host: &Host) -> EtcdDescription {
    let mut description = EtcdDescription { has_runtime_verb: true, ..EtcdDescription::default() };
    if let Err(error) = configured(host, &mut description).await {
        description.manifest_failure = error.to_string();
    }
    let version = control_plane_version(host).await;
    description.control_plane_version = version.map_or_default(|version| version.to_string());
    match running(host).await {
        Ok((version, revision, members)) => {
            description.version = version;
            description.revision = revision;
            description.members = members.into_iter().map(Into::into).collect();
        }
        Err(error) => description.unreachable = error.to_string(),
    }
    // Find etcd's version, because the tool for restoring snapshots must be at least as new as
    // etcd. If etcd is not running, use the image version in its manifest.
    let known = [&description.version, &description.configured_version].into_iter();
    let version = known.map(String::as_str).find(|version| !version.is_empty());
    description.tool = rehearsal::tool(host, version).await.unwrap_or_default();
    description
}

async fn required(host: &Host, pod: &str) -> HostResult<StaticPod> {
    let found = StaticPod::read(host.files.as_ref(), &host.layout, pod).await?;
    found.ok_or_else(|| HostError::Malformed {
        what: format!("cannot read {}", host.layout.manifests().join(format!("{pod}.yaml"))),
        why: format!(
            "the file is missing, so the agent cannot find out how this node starts {pod}. Hint: Restore \
             this file first"
        ),
    })
}

async fn configured(host: &Host, description: &mut EtcdDescription) -> HostResult<()> {
    if let Some(external) = ExternalEtcd::find(host.files.as_ref(), &host.layout).await? {
        return Err(HostError::Malformed {
            what: format!("Liftlock cannot restore the etcd at {}", external.urls.join(",")),
            why: "this is an external etcd, so Liftlock does not know how its members start. Hint: Restore it \
                  with the tool that has set it up. `liftlock backups list` shows the snapshots that Liftlock has"
                .to_owned(),
        });
    }
    let pod = required(host, "etcd").await?;
    let flag = |name: &str| pod.required(name).map(str::to_owned);
    description.name = flag("name")?;
    // The commands of a restore must not rest on a guess of the folder.
    pod.required("data-dir")?;
    let EtcdFolders { data, wal } = EtcdFolders::of(&pod);
    description.data_dir = data.to_string();
    description.peer_urls = flag("initial-advertise-peer-urls")?;
    description.client_url = client_url(&pod);
    description.certificates_dir =
        control_plane_folders::certificates(host.files.as_ref(), &host.layout).await?.into_string();
    description.configured_version = version_of(&pod.image).unwrap_or_default();
    // If `ctr` is not available, the image counts as missing.
    let images = host.commands.read(&argv::ctr_image(&pod.image), LOOKUP_TIMEOUT).await.unwrap_or_default();
    if images.lines().any(|image| image == pod.image) {
        description.image = pod.image;
    }
    // The usual commands would leave the old log in place, and etcd would replay it.
    let Some(wal) = wal else { return Ok(()) };
    Err(HostError::Malformed {
        what: "Liftlock has no commands that restore this etcd".to_owned(),
        why: format!(
            "its write-ahead log has a folder of its own. Hint: Restore etcd yourself. Move both old \
             folders aside, and pass `--data-dir={data} --wal-dir={wal}` to `etcdutl snapshot restore`"
        ),
    })
}

/// The version of the API server's image, if its manifest names one.
async fn control_plane_version(host: &Host) -> Option<KubernetesVersion> {
    let pod = required(host, "kube-apiserver").await.ok()?;
    tag(&pod.image)?.parse().ok()
}

/// The etcd version in an image: `3.5.15` for `registry.k8s.io/etcd:3.5.15-0`.
fn version_of(image: &str) -> Option<String> {
    tag(image)?.parse().ok().map(|release: EtcdRelease| release.to_string())
}

async fn running(host: &Host) -> HostResult<(String, u64, Vec<EtcdMember>)> {
    let head = host.etcd.head().await?;
    Ok((head.version, head.revision, host.etcd.members().await?))
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};

    use super::*;

    #[test]
    fn error_about_a_missing_etcd_manifest_distinguishes_local_from_external_etcd() {
        let version = KubernetesVersion::new(1, 30, 4);
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        let why = || {
            let (host, mut description) = (twin.host("cp1"), EtcdDescription::default());
            let read = twin.drive(configured(&host, &mut description));
            read.done().unwrap().unwrap_err().to_string()
        };
        let manifest = "/etc/kubernetes/manifests/etcd.yaml";
        twin.world().change("cp1", |machine| machine.disk.remove_tree(manifest.into()));
        assert!(why().contains("Restore this file first"), "{}", why());
        twin.world().run_etcd_elsewhere();
        assert!(why().contains("is an external etcd") && !why().contains(manifest), "{}", why());
    }

    #[test]
    fn etcd_version_is_read_from_the_image_tag() {
        assert_eq!(version_of("registry.k8s.io/etcd:3.5.15-0").as_deref(), Some("3.5.15"));
        assert_eq!(version_of("mirror:5000/k8s/etcd:3.6.8-0@sha256:ab").as_deref(), Some("3.6.8"));
        assert_eq!(version_of("mirror:5000/etcd"), None);
        assert_eq!(version_of("mirror/etcd:latest"), None);
    }
}
