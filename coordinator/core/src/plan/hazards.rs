//! What may hurt after an upgrade, but is not certain enough to close a gate.

use liftlock_proto::installed::Installed;
use liftlock_proto::v1::{HelmRelease, ManifestFacts, RemovedObject};

use super::minors::{Removed, minors};
use crate::cluster::Fact;
use crate::lists::listed_if_any;

/// From this minor on, only a feature gate lets kubelets mount `gitRepo` volumes.
const GIT_REPO_OFF: u16 = 33;
/// From this minor on, nothing does.
const GIT_REPO_GONE: u16 = 36;
/// This minor turns `SELinuxMount` on, and gives `eventRecordQPS: 0` its documented meaning.
const SE_LINUX_MOUNT_AND_EVENTS: u16 = 37;

/// The warnings for an upgrade from the minor `from` to the minor `to`, as messages.
pub(super) fn warnings(installed: &Installed, manifests: &ManifestFacts, from: u16, to: u16) -> Vec<String> {
    let enters = |minor: u16| from < minor && minor <= to;
    let mut all = Vec::new();
    all.extend(warning("whether every APIService is available", &installed.unavailable_api_services, |names| {
        Some(format!(
            "APIServices are unavailable: {}. Note: Until they answer or are deleted, no namespace can be deleted",
            listed_if_any(names)?
        ))
    }));
    if let Some(minor) = [GIT_REPO_OFF, GIT_REPO_GONE].into_iter().find(|minor| enters(*minor)) {
        all.extend(warning("whether workloads have gitRepo volumes", &installed.workloads, |workloads| {
            let names = workloads.iter().filter(|one| one.has_git_repo).map(|one| &one.name);
            Some(format!(
                "from 1.{minor} on, kubelets start no pods with gitRepo volumes: {}. Hint: Clone the repository in \
                 an init container",
                listed_if_any(names)?
            ))
        }));
    }
    if from < to {
        all.extend(warning("whether kube-proxy uses ipvs", &installed.has_ipvs, |has| {
            has.then(|| {
                "kube-proxy uses ipvs, which 1.40 turns off. Hint: Move to the mode nftables before that"
                    .to_owned()
            })
        }));
    }
    if enters(SE_LINUX_MOUNT_AND_EVENTS) {
        all.extend(warning("which CSI drivers have seLinuxMount", &installed.se_linux_drivers, |names| {
            Some(format!(
                "from 1.37 on, pods with different SELinux labels cannot share a volume of {}. Hint: If your nodes \
                 have SELinux, give such pods `seLinuxChangePolicy: Recursive`",
                listed_if_any(names)?
            ))
        }));
        all.extend(warning("whether kubelet-config limits events", &installed.has_zero_event_rate, |has| {
            has.then(|| {
                "from 1.37 on, `eventRecordQPS: 0` in kubelet-config means no limit. Hint: Set a rate"
                    .to_owned()
            })
        }));
    }
    all.extend(stuck_releases(manifests, from));
    all
}

fn warning<T>(what: &str, fact: &Fact<T>, problem: impl FnOnce(&T) -> Option<String>) -> Option<String> {
    fact.as_ref().map_or_else(|why| Some(format!("it is unknown {what}. Cause: {why}")), problem)
}

/// The releases with an API that the cluster has lost in an earlier upgrade.
fn stuck_releases(manifests: &ManifestFacts, from: u16) -> Option<String> {
    let stuck = manifests.releases.iter().filter_map(|HelmRelease { name, removed, .. }| {
        let is_gone = |one: &&RemovedObject| minors().removal(0, from, Removed::Api, &one.api).is_some();
        let RemovedObject { api, object } = removed.iter().find(is_gone)?;
        Some(format!("{name} ({object} in {})", api.rsplit_once('/')?.0))
    });
    Some(format!(
        "Helm cannot upgrade these releases, because they have an API version that is gone already: {}. Hint: \
         Repair them with `helm mapkubeapis`",
        listed_if_any(stuck)?
    ))
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::InstalledWorkload;

    use super::*;

    #[test]
    fn hazard_is_named_only_by_the_upgrade_that_brings_it() {
        let installed = Installed {
            workloads: Ok(vec![InstalledWorkload { has_git_repo: true, ..InstalledWorkload::default() }]),
            se_linux_drivers: Ok(vec!["disk.example".to_owned()]),
            has_ipvs: Ok(true),
            has_zero_event_rate: Ok(true),
            ..Installed::default()
        };
        for (from, to, expected) in [
            (32, 36, &["from 1.33 on, kubelets", "ipvs"][..]),
            (33, 35, &["ipvs"]),
            (35, 36, &["from 1.36 on, kubelets", "ipvs"]),
            (36, 36, &[]),
            (36, 38, &["ipvs", "disk.example", "eventRecordQPS"]),
        ] {
            let found = warnings(&installed, &ManifestFacts::default(), from, to);
            assert_eq!(found.len(), expected.len(), "{found:?}");
            assert!(found.iter().zip(expected).all(|(text, part)| text.contains(part)), "{found:?}");
        }
    }

    #[test]
    fn unread_fact_is_never_taken_for_harmless() {
        let installed = Installed { has_ipvs: Err("403".to_owned()), ..Installed::default() };
        let found = warnings(&installed, &ManifestFacts::default(), 33, 34);
        assert_eq!(found, ["it is unknown whether kube-proxy uses ipvs. Cause: 403"]);
    }

    #[test]
    fn release_with_an_api_that_is_gone_is_named() {
        let removed =
            vec![RemovedObject { api: "batch/v1beta1/cronjobs".into(), object: "CronJob a".into() }];
        let releases = vec![HelmRelease { name: "shop/cart".to_owned(), removed, ..HelmRelease::default() }];
        let manifests = ManifestFacts { releases, ..ManifestFacts::default() };
        assert!(stuck_releases(&manifests, 25).unwrap().contains("shop/cart (CronJob a in batch/v1beta1)"));
        assert_eq!(stuck_releases(&manifests, 24), None);
    }
}
