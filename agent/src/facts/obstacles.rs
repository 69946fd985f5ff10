//! Finds problems on this node that would make an upgrade fail. The checks do not need an API
//! server.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use camino::Utf8Path;
use liftlock_agent_host::{Files, Host, HostError, HostResult};
use liftlock_agent_node::certificates::leaves;
use liftlock_agent_node::edits;
use liftlock_agent_steps::missing_space;
use liftlock_proto::plan::Role;
use liftlock_proto::v1::{Obstacle, ObstacleKind};
use serde_json::Value;

/// The names of the static pods whose manifests kubeadm writes.
const STATIC_PODS: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// Finds these obstacles to an upgrade of this node: stray manifests, expired certificates,
/// unreadable files, full disks, outdated package lists and conflicts with the kubelet's state.
///
/// # Errors
///
/// If an existing file cannot be read.
pub(crate) async fn find(host: &Host) -> HostResult<Vec<Obstacle>> {
    let mut obstacles = stray_manifests(host.files.as_ref(), &host.layout.manifests()).await?;
    obstacles.extend(expired_certificates(host).await?);
    let unreadable = edits::unreadable(host)
        .await
        .into_iter()
        .map(|error| Obstacle { kind: ObstacleKind::UnreadableFile.into(), message: error.to_string() });
    obstacles.extend(unreadable);
    obstacles.extend(full_disks(host).await);
    let unrefreshed = host.packages.refresh_errors().lists;
    obstacles
        .extend(unrefreshed.map(|message| Obstacle { kind: ObstacleKind::PackageLists.into(), message }));
    // The facts about the kubelet already say why its settings cannot be read.
    obstacles.extend(super::kubelet_state::conflicts(host).await.unwrap_or_default());
    Ok(obstacles)
}

/// Finds file systems with too little free space for an upgrade. If the space cannot be measured,
/// the step `measure-space` reports the error.
async fn full_disks(host: &Host) -> Vec<Obstacle> {
    let kubeconfig = host.layout.at("/etc/kubernetes/controller-manager.conf");
    let is_control_plane = host.files.exists(&kubeconfig).await.unwrap_or_default();
    let role = if is_control_plane { Role::ControlPlane } else { Role::Worker };
    let missing = missing_space(host, role).await.unwrap_or_default();
    let obstacle = |message| Obstacle { kind: ObstacleKind::DiskSpace.into(), message };
    missing.into_iter().map(obstacle).collect()
}

/// Finds files that define one of kubeadm's static pods a second time. The kubelet treats every
/// non-hidden file in the manifests folder as a manifest, regardless of the file's extension. So if
/// this folder contains a backup copy of kube-apiserver.yaml, the kubelet runs a second API server
/// with the old version (kubernetes/kubeadm issue 2823).
async fn stray_manifests(files: &dyn Files, folder: &Utf8Path) -> HostResult<Vec<Obstacle>> {
    let mut obstacles = Vec::new();
    for name in files.list(folder).await? {
        // Skip kubeadm's own manifests. Also skip hidden files, because the kubelet ignores them.
        let standard = STATIC_PODS.iter().any(|component| name == format!("{component}.yaml"));
        if standard || name.starts_with('.') {
            continue;
        }
        let path = folder.join(&name);
        let content = match files.read(&path).await {
            Err(HostError::File { source, .. }) if source.kind() == ErrorKind::IsADirectory => continue,
            content => content?,
        };
        let Some(pod) = content.and_then(|yaml| pod_of(&yaml)) else {
            continue;
        };
        if STATIC_PODS.contains(&pod.as_str()) {
            obstacles.push(Obstacle {
                kind: ObstacleKind::StrayManifest.into(),
                message: format!(
                    "{path} is a second manifest of {pod}. Note: The kubelet reads this file in addition to \
                     {pod}.yaml, but kubeadm upgrades only {pod}.yaml. Hint: Move the extra file out of \
                     {folder}"
                ),
            });
        }
    }
    Ok(obstacles)
}

/// The name of the pod in a manifest. `None` if the file is not a pod.
fn pod_of(yaml: &[u8]) -> Option<String> {
    let pod: Value = liftlock_agent_node::yaml::read(std::str::from_utf8(yaml).ok()?).ok()?;
    let name = pod.pointer("/metadata/name")?.as_str()?;
    (pod.get("kind")?.as_str()? == "Pod").then(|| name.to_owned())
}

async fn expired_certificates(host: &Host) -> HostResult<Vec<Obstacle>> {
    let now = i64::try_from(host.clock.unix_ms() / 1000).unwrap_or(i64::MAX);
    let expired = leaves(host).await?.into_iter().filter(|leaf| leaf.ends.timestamp() <= now);
    let (kubeadms, others): (Vec<_>, Vec<_>) = expired.partition(|leaf| leaf.missing_key.is_none());
    let kubeadms = (
        kubeadms,
        "Hint: Renew them with `kubeadm certs renew all` (`kubeadm alpha certs renew all` before 1.20)"
            .to_owned(),
    );
    let keys: BTreeSet<&str> =
        others.iter().filter_map(|leaf| leaf.missing_key.as_deref()).map(Utf8Path::as_str).collect();
    let cure = format!(
        "Note: The key of their CA ({}) is not on this node, so kubeadm cannot renew them. Hint: Create \
         signing requests with `kubeadm certs generate-csr`, and sign the requests on the machine that has \
         the key",
        keys.into_iter().collect::<Vec<_>>().join(", ")
    );
    let found = [kubeadms, (others, cure)].into_iter().filter(|(expired, _)| !expired.is_empty());
    Ok(found
        .map(|(expired, cure)| {
            let named: Vec<String> =
                expired.iter().map(|leaf| format!("{} (expired {})", leaf.path, leaf.ends)).collect();
            Obstacle {
                kind: ObstacleKind::CertificateExpired.into(),
                message: format!(
                    "certificates have expired, so neither kubeadm nor the control plane can use them: {}. \
                     {cure}. Hint: After the renewal, restart the static pods: move their manifests out of \
                     /etc/kubernetes/manifests, wait 20 s, and move them back",
                    named.join(", ")
                ),
            }
        })
        .collect())
}

#[cfg(test)]
mod tests {
    use camino::Utf8PathBuf;
    use liftlock_agent_host::Layout;
    use liftlock_agent_linux::system::RealFiles;

    use super::*;

    /// A manifest in a subfolder does not count as a duplicate.
    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test creates its own files")]
    async fn duplicate_manifest_of_a_static_pod_is_reported() {
        let place = tempfile::tempdir().unwrap();
        let root = Utf8PathBuf::from_path_buf(place.path().to_owned()).unwrap();
        let layout = Layout { state_dir: root.join("state"), root };
        let folder = layout.manifests();
        std::fs::create_dir_all(folder.join("old")).unwrap();
        for path in ["etcd.yaml", "old/etcd.yaml", "etcd.yaml.bak"] {
            std::fs::write(folder.join(path), "{kind: Pod, metadata: {name: etcd}}").unwrap();
        }
        let found = stray_manifests(&RealFiles::new(layout.clone()), &folder).await.unwrap();
        let [Obstacle { message, .. }] = found.as_slice() else { panic!("{found:?}") };
        assert!(message.contains("/etcd.yaml.bak is a second manifest of etcd"), "{message}");
    }
}
