//! Decides whether etcd must be upgraded before Kubernetes.
//!
//! Each kubeadm release installs one release of etcd. Some minor versions of etcd have a
//! prerequisite: every member must already run a recent enough patch release of the previous minor
//! version. Clusters often run an older etcd. The upgrade path then gets an extra stop that
//! upgrades only etcd.

use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::{ControlPlaneReport, Etcd, EtcdMember, EtcdPin};
use crate::plan::catalogue::Catalogue;
use crate::plan::minors::minors;

/// An etcd minor version with a prerequisite: before it is installed, every etcd member must run a
/// recent enough release of the previous minor version.
#[derive(Debug, PartialEq, Eq)]
pub struct EtcdMinor {
    /// The first release of this etcd minor, such as 3.6.0.
    pub first: EtcdRelease,
    /// The first Kubernetes minor version whose kubeadm installs this version of etcd.
    comes_with: u16,
    /// The oldest release from which a member can be upgraded to this minor version of etcd.
    pub wants: EtcdRelease,
    /// What can go wrong in the upgrade if a member runs too old a release. Messages quote this
    /// text.
    pub otherwise: &'static str,
    /// An intermediate etcd release for members that are too old for a direct upgrade. Liftlock
    /// upgrades them to this release first. Its image is in the Kubernetes registry.
    pub before: EtcdRelease,
    /// The first Kubernetes minor version that requires this minor version of etcd. In that
    /// Kubernetes version and later ones, kubeadm passes etcd a flag that older etcd versions
    /// reject.
    needed_from: Option<u16>,
}

/// The etcd minor versions that cannot always be installed directly. Before an upgrade to one of
/// them, every etcd member must run a recent enough patch release of the previous minor version.
///
/// Liftlock uses 3.5.32 and 3.6.13 as intermediate releases. Their images were added to the
/// Kubernetes registry in <https://github.com/kubernetes/k8s.io/pull/9672>.
static MINORS: [EtcdMinor; 2] = [
    // The value of the field `wants` comes from https://etcd.io/blog/2025/zombie_members_upgrade/
    //
    // The field `needed_from` is 36, because kubeadm 1.36 always starts etcd with --feature-gates
    // (cmd/kubeadm/app/phases/etcd/local.go).
    EtcdMinor {
        first: EtcdRelease::new(3, 6, 0),
        comes_with: 34,
        wants: EtcdRelease::new(3, 5, 26),
        otherwise: "members that were removed long ago may reappear in etcd's member list",
        before: EtcdRelease::new(3, 5, 32),
        needed_from: Some(36),
    },
    // https://etcd.io/docs/v3.7/upgrades/upgrade_3_7/
    EtcdMinor {
        first: EtcdRelease::new(3, 7, 0),
        comes_with: 37,
        wants: EtcdRelease::new(3, 6, 11),
        otherwise: "upgraded members might not work together with the others",
        before: EtcdRelease::new(3, 6, 13),
        needed_from: None,
    },
];

impl EtcdMinor {
    /// Returns the newest etcd minor version in `MINORS` that ships with the given Kubernetes
    /// version or an earlier one. Returns `None` if `MINORS` has no such entry.
    pub fn of(version: KubernetesVersion) -> Option<&'static Self> {
        MINORS.iter().rev().find(|minor| minor.comes_with <= version.minor)
    }

    /// The first etcd minor in `MINORS` that is newer than this etcd release.
    pub fn after(release: EtcdRelease) -> Option<&'static Self> {
        MINORS.iter().find(|minor| release < minor.first)
    }

    /// The name of this etcd minor version, such as `3.6`.
    pub fn name(&self) -> String {
        format!("{}.{}", self.first.major, self.first.minor)
    }

    /// The etcd members that are too old to be upgraded to this minor version of etcd. A member
    /// with an unknown version counts as too old.
    fn too_old<'a>(&self, etcd: &'a Etcd) -> Vec<&'a EtcdMember> {
        let too_old = |member: &&EtcdMember| {
            member.version.parse::<EtcdRelease>().map_or(true, |release| release < self.wants)
        };
        etcd.members.iter().filter(too_old).collect()
    }
}

/// Returns the etcd minor version that comes with Kubernetes `target`, and the members that are too
/// old to upgrade to it directly.
///
/// Returns `None` if no member is too old, or if the operator has pinned etcd to an older minor
/// version.
pub fn members_too_old_for(
    cluster: &ControlPlaneReport,
    target: KubernetesVersion,
) -> Option<(&'static EtcdMinor, Vec<&EtcdMember>)> {
    let minor = EtcdMinor::of(target).filter(|_| cluster.kubeadm_config_version < target)?;
    if cluster.etcd_members == 0 || pinned(cluster).is_some_and(|pinned| pinned < minor.first) {
        return None;
    }
    let too_old = minor.too_old(cluster.findings.etcd.as_ref().ok()?);
    (!too_old.is_empty()).then_some((minor, too_old))
}

/// Returns the etcd release that must be installed before the upgrade to `target`, or `None` if
/// none is needed. A release is needed in two cases:
/// - Some etcd members are too old for the etcd that comes with `target`.
/// - An earlier etcd upgrade is incomplete.
pub fn due(
    cluster: &ControlPlaneReport,
    target: KubernetesVersion,
    catalogue: &Catalogue,
) -> Option<EtcdRelease> {
    let incomplete = cluster.findings.etcd_pin.as_ref().ok().and_then(|pin| pin.replaced_by);
    incomplete.or_else(|| members_too_old_for(cluster, target).map(|(minor, _)| catalogue.etcd_before(minor)))
}

/// Checks the etcd release that is pinned in kubeadm-config. If this release is too old for the
/// kubeadm version `target`, returns an error message that says what to do.
pub fn pin_that_breaks(cluster: &ControlPlaneReport, target: KubernetesVersion) -> Option<String> {
    let pinned = pinned(cluster)?;
    let refuses = |minor: &&EtcdMinor| {
        pinned < minor.first && minor.needed_from.is_some_and(|needed_from| needed_from <= target.minor)
    };
    let minor = MINORS.iter().find(refuses)?;
    Some(format!(
        "kubeadm-config pins etcd to {pinned} (etcd.local.imageTag), but kubeadm {} starts etcd with a flag \
         that needs etcd {} or later. Hint: Remove imageTag with `kubectl -n kube-system edit configmap \
         kubeadm-config`. The next upgrade then also upgrades etcd",
        target.minor_name(),
        minor.name()
    ))
}

/// The etcd release that the operator has pinned in kubeadm-config. `None` if no release is pinned,
/// or if its tag cannot be parsed.
fn pinned(cluster: &ControlPlaneReport) -> Option<EtcdRelease> {
    cluster.findings.etcd_pin.as_ref().ok()?.image_tag.parse().ok()
}

/// Changes the control plane's report as if every etcd member had been upgraded to `release`.
/// Members that already run a later release are not changed.
pub fn upgrade(cluster: &mut ControlPlaneReport, release: EtcdRelease) {
    for member in cluster.findings.etcd.iter_mut().flat_map(|etcd| &mut etcd.members) {
        if member.version.parse::<EtcdRelease>().map_or(true, |present| present < release) {
            member.version = release.to_string();
        }
    }
    if let Ok(EtcdPin { replaced_by, .. }) = &mut cluster.findings.etcd_pin {
        *replaced_by = None;
    }
}

/// Predicts which etcd release runs after an upgrade to this version of Kubernetes. The actual
/// release can be newer, because a patch release of Kubernetes can include a newer etcd.
pub fn brought_by(cluster: &ControlPlaneReport, version: KubernetesVersion) -> Option<EtcdRelease> {
    pinned(cluster).or_else(|| minors().of(version.minor)?.images.etcd.parse().ok())
}

/// The release that etcd returns to if the upgrade from `to` to `from` is undone. `None` unless that
/// upgrade has brought a minor version of etcd, and a member runs it.
pub(super) fn downgrade_due(
    cluster: &ControlPlaneReport,
    from: KubernetesVersion,
    to: KubernetesVersion,
    catalogue: &Catalogue,
) -> Option<EtcdRelease> {
    let minor =
        EtcdMinor::of(from).filter(|minor| to.minor < minor.comes_with && pinned(cluster).is_none())?;
    let has_it =
        |member: &EtcdMember| member.version.parse().is_ok_and(|release| minor.first.has_same_minor(release));
    cluster.findings.etcd.as_ref().ok()?.members.iter().any(has_it).then(|| catalogue.etcd_before(minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_patch_release_installed_before_a_minor_upgrade_is_recent_enough() {
        for minor in &MINORS {
            assert!(minor.before >= minor.wants && minor.before < minor.first, "{minor:?}");
            assert!(minor.before.has_same_minor(minor.wants), "{minor:?}");
            assert_eq!(EtcdMinor::after(minor.before), Some(minor));
        }
    }

    /// `MINORS` and minors.toml must agree on which Kubernetes version first installs each etcd
    /// minor version. `MINORS` may also list Kubernetes versions that are too new for minors.toml.
    #[test]
    fn etcd_versions_in_the_code_are_consistent_with_the_file_minors_toml() {
        for minor in &MINORS {
            let etcd = |number| minors().of(number)?.images.etcd.parse::<EtcdRelease>().ok();
            if let Some(brought) = etcd(minor.comes_with) {
                assert!(brought.has_same_minor(minor.first), "{minor:?}");
                assert!(etcd(minor.comes_with - 1).is_some_and(|before| before < minor.first), "{minor:?}");
            }
        }
    }
}
