//! The files in /etc/kubernetes that kubeadm may change. All other files there must stay the same:
//! the certificate authorities, the key for service account tokens, the operator's static pods, and
//! the configuration of a cloud provider.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::trees::Name;
use liftlock_agent_host::{Files, HostResult, Layout};

use super::class::{Class, KUBERNETES};
use super::rules::Rules;
use crate::certificates::leaf_names;
use crate::{control_plane_folders, static_pod};

const STATIC_PODS: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
const KUBECONFIGS: [&str; 6] =
    ["admin", "bootstrap-kubelet", "controller-manager", "kubelet", "scheduler", "super-admin"];

/// Whether kubeadm may change the file at `path`, which is relative to /etc/kubernetes.
/// `certificates` is the folder with kubeadm's certificates.
pub(super) fn owns(path: &Name, certificates: &Utf8Path) -> bool {
    let path = Utf8Path::new(KUBERNETES).join(path.to_string());
    paths(certificates).any(|own| own == path)
}

fn paths(certificates: &Utf8Path) -> impl Iterator<Item = Utf8PathBuf> {
    let leaves = leaf_names().flat_map(|name| ["crt", "key"].map(|kind| format!("{name}.{kind}")));
    let kubeconfigs = KUBECONFIGS.map(|name| format!("{KUBERNETES}/{name}.conf"));
    let rest = kubeconfigs.into_iter().chain(STATIC_PODS.map(static_pod::path));
    leaves.map(|name| certificates.join(name)).chain(rest.map(Utf8PathBuf::from))
}

/// The absolute paths of kubeadm's certificates, kubeconfigs and manifests, as a backup names them.
/// Each file comes before the manifest of the program that reads it, and etcd's manifest is the first.
pub async fn all(files: &dyn Files, layout: &Layout) -> HostResult<Vec<Utf8PathBuf>> {
    let certificates = control_plane_folders::certificates(files, layout).await?;
    Ok(paths(&layout.on_node(&files.resolve(&layout.at(certificates.as_str())).await?)).collect())
}

/// What an upgrade has no reason to write in /etc/kubernetes, for a command's read-only paths.
///
/// The folder cannot be read-only as a whole: each exception would be a mount of its own, and kubeadm
/// renames manifests from one subfolder to another. Hidden files stay writable, because the kubelet's
/// package has one.
pub async fn others(files: &dyn Files, layout: &Layout, rules: &Rules) -> HostResult<Vec<Utf8PathBuf>> {
    if !rules.class_of(KUBERNETES.into()).is_some_and(Class::is_compared) {
        return Ok(Vec::new());
    }
    let free = rules.iter().filter(|rule| !rule.class.is_compared() && rule.path.starts_with(KUBERNETES));
    let free: Vec<_> = free.map(|rule| rule.path.clone()).collect();
    let mut writable = Vec::new();
    for path in [all(files, layout).await?, free].concat() {
        let path = layout.at(path.as_str());
        writable.extend([files.resolve(&path).await?, path]);
    }
    let (mut folders, mut others) = (vec![layout.at(KUBERNETES)], Vec::new());
    while let Some(folder) = folders.pop() {
        for name in files.list(&folder).await? {
            let path = folder.join(&name);
            // systemd would follow a link, and its target is not protected.
            let is_plain = files.resolve(&path).await.is_ok_and(|target| target == path);
            if !is_plain || name.starts_with('.') || writable.contains(&path) {
                continue;
            }
            if writable.iter().any(|inner| inner.starts_with(&path)) {
                folders.push(path);
            } else {
                others.push(path);
            }
        }
    }
    Ok(others)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control_plane_folders::CERTIFICATES;

    #[test]
    fn kubeadm_may_change_its_own_files_but_not_ca_certificates_or_ca_keys() {
        for its in
            ["manifests/etcd.yaml", "admin.conf", "pki/apiserver.key", "pki/etcd/peer.crt", "kubelet.conf"]
        {
            assert!(owns(&its.into(), CERTIFICATES.into()), "{its}");
        }
        assert!(owns(&"ssl/apiserver.key".into(), "/etc/kubernetes/ssl".into()));
        for not in [
            "",
            "pki",
            "pki/ca.crt",
            "pki/ca.key",
            "pki/sa.key",
            "pki/etcd/ca.key",
            "pki/front-proxy-ca.crt",
            "manifests/haproxy.yaml",
            "manifests/etcd.yaml.bak",
            "cloud.conf",
            "pki/admin.conf",
            "manifests/admin.conf",
            "ssl/apiserver.key",
        ] {
            assert!(!owns(&not.into(), CERTIFICATES.into()), "{not}");
        }
    }
}
