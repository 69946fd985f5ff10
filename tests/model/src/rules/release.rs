//! The differences between Kubernetes releases.

use liftlock_proto::version::KubernetesVersion;

/// The image tags that kubeadm uses for each Kubernetes minor version. Each row has the minor
/// version, then the tags of etcd, `CoreDNS` and `pause`. Source:
/// `cmd/kubeadm/app/constants/constants.go` of each release.
const IMAGES: [(u16, &str, &str, &str); 18] = [
    (19, "3.4.13-0", "1.7.0", "3.2"),
    (20, "3.4.13-0", "1.7.0", "3.2"),
    (21, "3.4.13-0", "v1.8.0", "3.4.1"),
    (22, "3.5.0-0", "v1.8.4", "3.5"),
    (23, "3.5.1-0", "v1.8.6", "3.6"),
    (24, "3.5.3-0", "v1.8.6", "3.7"),
    (25, "3.5.4-0", "v1.9.3", "3.8"),
    (26, "3.5.6-0", "v1.9.3", "3.9"),
    (27, "3.5.7-0", "v1.10.1", "3.9"),
    (28, "3.5.9-0", "v1.10.1", "3.9"),
    (29, "3.5.10-0", "v1.11.1", "3.9"),
    (30, "3.5.12-0", "v1.11.1", "3.9"),
    (31, "3.5.15-0", "v1.11.3", "3.10"),
    (32, "3.5.16-0", "v1.11.3", "3.10"),
    (33, "3.5.21-0", "v1.12.0", "3.10"),
    (34, "3.6.4-0", "v1.12.1", "3.10.1"),
    (35, "3.6.6-0", "v1.13.1", "3.10.1"),
    (36, "3.6.8-0", "v1.14.2", "3.10.1"),
];

/// The feature gates that kubeadm has removed, each with the minor version that removed it.
const REMOVED_GATES: [(&str, u16); 5] = [
    ("EtcdLearnerMode", 33),
    ("WaitForAllControlPlaneComponents", 35),
    ("ControlPlaneKubeletLocalMode", 36),
    ("NodeLocalCRISocket", 37),
    ("PublicKeysECDSA", 37),
];

/// The components that run as static pods, in the order in which kubeadm upgrades them.
pub const STATIC_PODS: [&str; 4] = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// A Kubernetes release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Release(pub KubernetesVersion);

impl Release {
    /// The tags of the etcd, `CoreDNS` and pause images. If [`IMAGES`] does not list this minor
    /// version yet, returns the tags of the newest listed version.
    fn companions(self) -> (&'static str, &'static str, &'static str) {
        let known = IMAGES.iter().rfind(|(minor, ..)| *minor <= self.0.minor);
        let (_, etcd, coredns, pause) = *known.unwrap_or(&IMAGES[0]);
        (etcd, coredns, pause)
    }

    /// The registry from which kubeadm pulls images by default. It changed with 1.25.
    pub fn registry(self) -> &'static str {
        if self.0.minor >= 25 { "registry.k8s.io" } else { "k8s.gcr.io" }
    }

    /// The container image of `component`, which is a static pod, an add-on or the `pause`
    /// container.
    pub fn image(self, component: &str, registry: &str) -> String {
        match component {
            "etcd" => format!("{registry}/etcd:{}", self.companions().0),
            "coredns" if self.0.minor >= 21 => format!("{registry}/coredns/coredns:{}", self.companions().1),
            "coredns" => format!("{registry}/coredns:{}", self.companions().1),
            "pause" => format!("{registry}/pause:{}", self.companions().2),
            _ => format!("{registry}/{component}:{}", self.0),
        }
    }

    /// The images that `kubeadm config images list` prints, in its order.
    pub fn images(self, registry: &str) -> Vec<String> {
        [
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
            "kube-proxy",
            "pause",
            "etcd",
            "coredns",
        ]
        .map(|component| self.image(component, registry))
        .to_vec()
    }

    /// The version of the release's etcd, such as `3.5.15`.
    pub fn etcd(self) -> &'static str {
        let tag = self.companions().0;
        tag.split('-').next().unwrap_or(tag)
    }

    /// Whether the feature gate `gate` was removed in this release of kubeadm or an earlier one.
    pub fn has_removed(self, gate: &str) -> bool {
        REMOVED_GATES.iter().any(|(name, minor)| *name == gate && *minor <= self.0.minor)
    }

    /// Whether kubeadm copies the kubelet's configuration before it writes a new one.
    pub fn backs_up_kubelet_config(self) -> bool {
        self.0.minor >= 27
    }

    /// Whether kubeadm applies its add-ons during the upgrade of the last control plane. Older
    /// releases apply them during the upgrade of the first control plane.
    pub fn applies_addons_last(self) -> bool {
        self.0.minor >= 28
    }

    /// Whether `kubeadm upgrade apply` has phases that can be skipped.
    pub fn has_phases(self) -> bool {
        self.0.minor >= 32
    }

    /// Returns true if this release of kubeadm stores the path of the container runtime's socket in
    /// instance-config.yaml. Older releases store it in an annotation of the Node.
    pub fn has_instance_config(self) -> bool {
        self.0.minor >= 34
    }

    /// Whether kubeadm needs the path of the container runtime's socket in order to run. kubeadm
    /// reads this path from the Node or from instance-config.yaml.
    pub fn needs_cri_socket(self) -> bool {
        self.0.minor <= 34
    }

    /// The name of the `ConfigMap` with the kubelets' configuration. Before 1.24, the name ends
    /// with the Kubernetes minor version.
    pub fn kubelet_config_map(self) -> String {
        if self.0.minor >= 24 {
            "kubelet-config".to_owned()
        } else {
            format!("kubelet-config-{}.{}", self.0.major, self.0.minor)
        }
    }

    /// The version of this release's Debian packages: `1.20.2-00` in the old package repository,
    /// `1.31.2-1.1` in the new one (from 1.24 on).
    pub fn package_version(self) -> String {
        if self.0.minor >= 24 { format!("{}-1.1", self.0.bare()) } else { format!("{}-00", self.0.bare()) }
    }

    /// Whether the API server supports the `policy/v1` Eviction API. It does from 1.22 on.
    pub fn has_policy_v1_eviction(self) -> bool {
        self.0.minor >= 22
    }

    /// Whether the API server serves `PodDisruptionBudgets` under `policy/<version>`. Kubernetes
    /// 1.21 added v1, and 1.25 removed v1beta1.
    pub fn has_budgets(self, version: &str) -> bool {
        match version {
            "v1" => self.0.minor >= 21,
            "v1beta1" => self.0.minor < 25,
            _ => false,
        }
    }

    /// The container runtime of a simulated cluster with this release, in the format of a Node's
    /// status: `containerd://1.7.13`.
    pub fn container_runtime(self) -> &'static str {
        if self.has_cri_v1() { "containerd://1.7.13" } else { "containerd://1.4.13" }
    }

    /// Returns true if the simulated container runtime supports CRI v1. containerd 1.6 added this
    /// support at about the time of Kubernetes 1.23.
    pub fn has_cri_v1(self) -> bool {
        self.0.minor >= 23
    }
}

/// The Kubernetes version of a package version: `1.31.2-1.1` → `v1.31.2`.
pub fn version_of_package(package_version: &str) -> Option<KubernetesVersion> {
    package_version.split('-').next()?.parse().ok()
}
