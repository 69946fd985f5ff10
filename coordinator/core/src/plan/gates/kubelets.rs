//! Gates for the version skew between kubelets and API servers.
//!
//! kubeadm is stricter than the version skew policy of Kubernetes. Before 1.29, kubeadm refuses to
//! upgrade a control plane while any kubelet is more than one minor version behind.
//!
//! A load balancer can connect an upgraded kubelet to an older API server. This is known to break
//! kubelets during the upgrade to 1.31. So a gate refuses the upgrade to 1.31 if the kubelet of a
//! control plane uses a load balancer. The gate is limited to 1.31, because kubeadm before 1.33
//! points every kubelet at the load balancer. A gate for all versions would refuse every upgrade of
//! such a cluster.

use liftlock_proto::version::KubernetesVersion;

use super::Occasion::{Check, Maintenance, Renewal, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, Needs, When, removed};
use crate::plan::minors::{Requirement, minors};

/// Refuses an upgrade if a kubelet's version is not a Kubernetes release. The version skew of such
/// a kubelet cannot be checked.
pub(super) static UNKNOWN: Gate = Gate {
    name: "unknown-kubelet",
    about: "every kubelet reports a released version",
    occasions: &[Upgrade, Undo, Maintenance, Renewal, Check(Needs::Nodes)],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Nodes(|_, node| {
        let is_unknown = node.object().is_some() && node.kubelet_version().is_none();
        is_unknown.then(|| {
            Finding::closed(format!(
                "{} reports a kubelet version that is not a Kubernetes release. Hint: First install an \
                 official kubelet release on that node",
                node.name
            ))
        })
    }),
};

/// Refuses an upgrade if a kubelet is newer than the target version, or too old for that version.
pub(super) static SKEW: Gate = Gate {
    name: "kubelet-skew",
    about: "no kubelet is newer than the target version or too old for it",
    occasions: &[Upgrade, Check(Needs::Nodes)],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Nodes(|situation, node| {
        let (name, target, kubelet) = (node.name, situation.target, node.kubelet_version()?);
        if kubelet > target {
            return Some(Finding::closed(format!(
                "{name}'s kubelet runs {kubelet}, which is newer than the target version. Note: A kubelet \
                 must not be newer than the API server. Hint: Upgrade the cluster to {kubelet} or later \
                 instead of {target}"
            )));
        }
        let allowed = kubernetes_allows(kubelet);
        (target.minor - kubelet.minor > allowed).then(|| {
            Finding::closed(format!(
                "{name}'s kubelet runs {kubelet}, which is too old for {target}. Note: This kubelet may be \
                 at most {allowed} minor versions behind the API server. Hint: Upgrade that kubelet first"
            ))
        })
    }),
};

/// Refuses kubelets that would be newer than the version that the API servers emulate. The skew policy
/// goes by that version, and not by the program's.
pub(super) static EMULATED: Gate = Gate {
    name: "emulated-version",
    about: "no API server is pinned to behave like an earlier version than the target",
    occasions: &[Upgrade, Check(Needs::Nothing)],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Once(|situation, cluster| {
        // The gate `removed-argument` says so if the arguments are unknown.
        let arguments = removed::arguments(situation, cluster).ok()?;
        let pins = arguments
            .iter()
            .filter(|one| one.component == "kube-apiserver" && one.flag == "--emulated-version");
        let minor =
            |pin: &str| pin.strip_prefix("kube=").unwrap_or(pin).strip_prefix("1.")?.parse::<u16>().ok();
        let emulated = pins.flat_map(|pin| pin.value.split(',')).filter_map(minor).min()?;
        let target = situation.target.minor;
        let is_new_minor = cluster.kubeadm_config_version.minor < target
            || situation.to_raise().any(|node| node.kubelet_minor() < target);
        (emulated < target && is_new_minor).then(|| {
            Finding::closed(format!(
                "the API servers would keep behaving like v1.{emulated}, so kubelets of {} would be too new for \
                 them. Hint: Remove --emulated-version from the ConfigMap kubeadm-config and from the static pod \
                 manifests",
                situation.target.minor_name()
            ))
        })
    }),
};

/// Refuses the upgrade if a kubelet is too old for the kubeadm of the target version. kubeadm
/// checks the version of every kubelet before it upgrades the control plane. Its limit is stricter
/// than the version skew policy of Kubernetes.
pub(super) static KUBEADM_SKEW: Gate = Gate {
    name: "kubeadm-skew",
    about: "every kubelet is new enough for the kubeadm of the target version",
    occasions: &[Upgrade, Check(Needs::Nodes)],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Cluster(|situation, cluster| {
        let (present, target) = (cluster.kubeadm_config_version, situation.target);
        // This gate applies only if kubeadm would check the kubelets' versions. kubeadm does that
        // only in `kubeadm upgrade apply`, which runs on the first control plane. If the upgrade
        // skips a minor version, kubeadm fails before it checks the kubelets.
        let applies = situation.control_planes().next().is_some_and(|first| situation.raises(first));
        if !applies || target.minor > present.minor + 1 {
            return Vec::new();
        }
        let too_old = situation.nodes().filter_map(|node| {
            let kubelet = node.kubelet_version()?;
            let behind = target.minor.saturating_sub(kubelet.minor);
            (behind > kubeadm_allows(target) && behind <= kubernetes_allows(kubelet)).then(|| {
                Finding::closed(format!(
                    "{}'s kubelet runs {kubelet}, which is too old for kubeadm {}. Note: kubeadm refuses \
                     the upgrade if a kubelet is more than {} behind the target version. Hint: Upgrade that \
                     kubelet to {} first",
                    node.name,
                    target.minor_name(),
                    if kubeadm_allows(target) == 1 { "one minor version" } else { "three minor versions" },
                    present.minor_name(),
                ))
                .on(node.name)
            })
        });
        too_old.collect()
    }),
};

/// How many minor versions a kubelet may be behind the API server. The limit is three for kubelet
/// 1.25 and later, and two for older kubelets
/// (<https://kubernetes.io/releases/version-skew-policy/>).
fn kubernetes_allows(kubelet: KubernetesVersion) -> u16 {
    if kubelet.minor >= 25 { 3 } else { 2 }
}

/// Returns kubeadm's version skew limit for an upgrade of the control plane to `target`. The limit
/// is the number of minor versions that a kubelet may be behind `target`. The limit is three if
/// `target` is 1.29 or later, and one otherwise (`detectTooOldKubelets` in kubeadm's
/// `phases/upgrade/policy.go`; <https://github.com/kubernetes/kubernetes/pull/120825>).
fn kubeadm_allows(target: KubernetesVersion) -> u16 {
    if target.minor >= 29 { 3 } else { 1 }
}

/// Whether this kubelet is too old to allow an upgrade of the control plane to `target`.
pub(crate) fn is_too_old(kubelet: KubernetesVersion, target: KubernetesVersion) -> bool {
    target.minor.saturating_sub(kubelet.minor) > kubernetes_allows(kubelet).min(kubeadm_allows(target))
}

/// Refuses an upgrade if a control plane's new kubelet could connect to an older, incompatible API
/// server.
///
/// Each control plane's kubelet is upgraded right after that node's API server. The other API
/// servers are still older, and a load balancer can connect the kubelet to them. Such a connection
/// always violates the version skew policy. But the kubelet fails only if the older API servers do
/// not understand its requests.
pub(super) static AHEAD: Gate = Gate {
    name: "kubelet-ahead",
    about: "each upgraded kubelet on a control plane will connect to an API server that is new enough",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Cluster(|situation, cluster| {
        let mut entered = minors().entered(cluster.kubeadm_config_version.minor, situation.target.minor);
        let breaks = |need: &Requirement| matches!(need, Requirement::KubeletBehindOwnApiServer { .. });
        let Some(minor) = entered.find(|minor| minor.requires.iter().any(breaks)).map(|minor| minor.minor)
        else {
            return Vec::new();
        };
        if situation.control_planes().count() < 2 {
            return Vec::new();
        }
        let ahead = situation.control_planes().filter(|node| situation.raises(node)).filter_map(|node| {
            let (name, findings) = (node.name, &node.agent()?.findings);
            let both = match (&findings.kubelet_api_server, &findings.api_server) {
                (Ok(server), Ok(own)) => Ok((server, &own.address)),
                (Err(why), _) | (_, Err(why)) => Err(why.clone()),
            };
            node.check("which API server the kubelet uses", &both, |(server, own)| {
                (own != server).then(|| {
                    format!(
                        "{name}'s kubelet may be unable to start pods during the upgrade. Cause: kubelet \
                         1.{minor} does not work with older API servers (kubernetes/kubernetes issue \
                         127316). Note: The kubelet connects to {server}, so it may reach an API server \
                         that is not upgraded yet. Hint: On {name}, set `server` in \
                         /etc/kubernetes/kubelet.conf to {own} (the node's own API server). Then restart \
                         the kubelet"
                    )
                })
            })
        });
        ahead.collect()
    }),
};
