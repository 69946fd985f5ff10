//! The gate for files that the target's kubeadm is known to refuse in the middle of its work.

use liftlock_proto::version::KubernetesVersion;

use super::Occasion::{Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, When};

/// kubeadm 1.31 rewrites kubeadm-config in this API version, which no earlier kubeadm reads.
const V1BETA4: (&str, u16) = ("kubeadm.k8s.io/v1beta4", 31);

/// Its last phase fails if the kubelet has no flag from kubeadm (kubernetes/kubeadm issue 3279).
const NEEDS_A_FLAG: KubernetesVersion = KubernetesVersion::new(1, 35, 0);

pub(super) static INPUT: Gate = Gate {
    name: "kubeadm-input",
    about: "the target's kubeadm can read kubeadm-config and kubeadm-flags.env",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Plan(|situation, policy| {
        let (target, (api, since)) = (situation.target, V1BETA4);
        let is_too_new = target.minor < since
            && situation.cluster().is_some_and(|cluster| cluster.findings.kubeadm_api_version == api);
        let configuration = is_too_new.then(|| {
            Finding::closed(format!(
                "kubeadm {target} cannot read the ConfigMap kubeadm-config, which has the API version {api}. Hint: \
                 Write its ClusterConfiguration for v1beta3 again. The backups in /etc/kubernetes/tmp have the \
                 earlier text in configmaps/kubeadm-config.yaml. Keep today's `kubernetesVersion`"
            ))
        });
        // An undo runs kubeadm only on the control planes.
        let nodes = situation.to_raise().filter(|node| node.control_plane() || !policy.kind.is_undo());
        let without_flags = nodes
            .filter(|node| target == NEEDS_A_FLAG && node.agent().is_some_and(|agent| agent.findings.kubeadm_flags_are_empty))
            .map(|node| {
                Finding::closed(format!(
                    "kubeadm {target} would fail on {}, because /var/lib/kubelet/kubeadm-flags.env has no flag. \
                     Hint: Add one there that changes nothing, such as --hostname-override with the node's name",
                    node.name
                ))
                .on(node.name)
            });
        configuration.into_iter().chain(without_flags).collect()
    }),
};
