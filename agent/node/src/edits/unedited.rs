//! Finds the edits of manifests that the installed kubeadm cannot render.
//!
//! An aborted upgrade or undo can leave a node with the kubeadm of one minor version and the manifests
//! of another. So each backup records what the manifests would be without edits.

use std::collections::BTreeMap;

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::image::tag;
use liftlock_proto::version::KubernetesVersion;

use super::diff::{self, Difference};
use super::{FIRST_WITH_PATCHES, component};
use crate::backup::name::BackupName;
use crate::backup::{Folder, WRITTEN_PREFIX};
use crate::static_pod::{StaticPod, with_tag};

/// The components that `kubeadm upgrade diff` shows.
const COMPONENTS: [&str; 3] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// The text of each manifest, by its path on the node.
type Manifests = BTreeMap<String, String>;

/// Records in a backup what the manifests would be without these [`differences`].
pub async fn record(cx: &Context, folder: &Folder, differences: &[Difference]) -> HostResult<()> {
    let mut manifests = present(&cx.host).await?;
    manifests.extend(differences.iter().map(|found| (found.path.clone(), found.made.clone())));
    folder.write_json(cx, &file_name(), &manifests).await.map(drop)
}

/// The manifests that differ from kubeadm's, on a node with this `kubeadm` and an API server of the
/// version `running`. The inner error says why neither kubeadm nor a backup can tell.
pub async fn differences(
    host: &Host,
    kubeadm: KubernetesVersion,
    running: KubernetesVersion,
) -> HostResult<Result<Vec<Difference>, String>> {
    let Some(why) = diff::uncheckable_reason(kubeadm, running) else {
        return diff::find(host, running).await.map(Ok);
    };
    let present = present(host).await?;
    let (mut recorded, mut found) = (newest_record(host, &present).await?, Vec::new());
    for (path, now) in present {
        let Some(version) = version_of(&path, &now).filter(|_| kubeadm.minor >= FIRST_WITH_PATCHES) else {
            return Ok(Err(why));
        };
        match recorded.remove(&path).filter(|made| version_of(&path, made) == Some(version)) {
            Some(made) => found.extend((made != now).then(|| Difference { path, lines: Vec::new(), made })),
            // The aborted run has already replaced this manifest.
            None if version.minor == kubeadm.minor => {
                found.extend(diff::find(host, version).await?.into_iter().filter(|one| one.path == path));
            }
            None => return Ok(Err(why)),
        }
    }
    Ok(Ok(found))
}

async fn present(host: &Host) -> HostResult<Manifests> {
    let mut manifests = Manifests::new();
    for component in COMPONENTS {
        let path = format!("/etc/kubernetes/manifests/{component}.yaml");
        let content = host.files.read(&host.layout.at(&path)).await?.unwrap_or_default();
        manifests.insert(path, String::from_utf8_lossy(&content).into_owned());
    }
    Ok(manifests)
}

/// Empty if no backup has a record.
async fn newest_record(host: &Host, present: &Manifests) -> HostResult<Manifests> {
    let names = host.files.list(&host.layout.backups()).await?;
    let mut names: Vec<BackupName> = names.iter().filter_map(|name| name.parse().ok()).collect();
    names.sort_by_key(BackupName::taken_at_ms);
    for name in names.iter().rev() {
        let folder = Folder::of(host, name);
        let Some(mut record) = folder.read_json::<Manifests>(host, &file_name()).await? else { continue };
        for (path, made) in &mut record {
            let copy = host.files.read(&folder.copy_of(path)).await?.unwrap_or_default();
            let copy = String::from_utf8_lossy(&copy);
            if let Some(lowered) = present.get(path).and_then(|now| lowered_like(path, made, &copy, now)) {
                *made = lowered;
            }
        }
        return Ok(record);
    }
    Ok(Manifests::new())
}

/// `made` with the version of `now`, if `now` is the backup's `copy` with only a lower version. An undo
/// starts like this, and the earlier kubeadm would take the newer one's defaults for edits.
fn lowered_like(path: &str, made: &str, copy: &str, now: &str) -> Option<String> {
    let version = version_of(path, now).filter(|version| Some(*version) < version_of(path, copy))?;
    let lowered = |manifest: &str| with_tag(component(path), manifest.as_bytes(), &version.to_string()).ok();
    lowered(made).filter(|_| lowered(copy).as_deref() == Some(now))
}

fn version_of(path: &str, manifest: &str) -> Option<KubernetesVersion> {
    tag(&StaticPod::parse(component(path), manifest.as_bytes()).ok()?.image)?.parse().ok()
}

fn file_name() -> String {
    format!("{WRITTEN_PREFIX}without-edits.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scheduler(version: &str, flags: &str) -> String {
        let container =
            format!("name: kube-scheduler, image: 'r/kube-scheduler:{version}', command: [{flags}]");
        format!("spec: {{containers: [{{{container}}}]}}")
    }

    #[test]
    fn record_follows_a_manifest_whose_version_alone_was_lowered() {
        let (made, copy) = (scheduler("v1.32.3", "--new"), scheduler("v1.32.3", "--new, --edit"));
        let record =
            |now: &str| lowered_like("/etc/kubernetes/manifests/kube-scheduler.yaml", &made, &copy, now);
        assert_eq!(record(&scheduler("v1.31.4", "--new, --edit")), Some(scheduler("v1.31.4", "--new")));
        for other in [copy.clone(), scheduler("v1.31.4", "--edit"), scheduler("v1.33.4", "--new, --edit")] {
            assert_eq!(record(&other), None, "{other}");
        }
    }
}
