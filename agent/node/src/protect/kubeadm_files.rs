//! The files in /etc/kubernetes that kubeadm may change. All other files there must stay the same:
//! the certificate authorities, the key for service account tokens, the operator's static pods, and
//! the configuration of a cloud provider.

use camino::Utf8Path;
use liftlock_agent_host::trees::Name;

use super::class::KUBERNETES;
use crate::certificates::is_kubeadms;

const STATIC_PODS: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
const KUBECONFIGS: [&str; 6] =
    ["admin", "bootstrap-kubelet", "controller-manager", "kubelet", "scheduler", "super-admin"];

/// Whether kubeadm may change the file at `path`, which is relative to /etc/kubernetes.
/// `certificates` is the folder with kubeadm's certificates.
pub(super) fn owns(path: &Name, certificates: &Utf8Path) -> bool {
    let Ok(path) = std::str::from_utf8(path.as_bytes()) else {
        return false;
    };
    let one_of = |names: &[&str], extension: &str| {
        path.strip_suffix(extension).is_some_and(|name| names.contains(&name))
    };
    if let Some(manifest) = path.strip_prefix("manifests/") {
        return manifest.strip_suffix(".yaml").is_some_and(|name| STATIC_PODS.contains(&name));
    }
    if let Ok(leaf) = Utf8Path::new(KUBERNETES).join(path).strip_prefix(certificates) {
        let leaf = leaf.as_str();
        let name = leaf.strip_suffix(".crt").or_else(|| leaf.strip_suffix(".key"));
        return name.is_some_and(is_kubeadms);
    }
    one_of(&KUBECONFIGS, ".conf")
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
