//! A node keeps the packages that an upgrade replaces, so that its way back needs no repository.

use std::fs;

use liftlock_agent_host::Host;
use liftlock_proto::argv::KUBERNETES_PACKAGES;
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::node::NodeTree;
use liftlock_standin::packages::archive_name;
use liftlock_standin::rpm;

use super::{OutputLines, Place, TARGET, permit};

const EARLIER: KubernetesVersion = KubernetesVersion::new(1, 30, 4);

/// Deletes the earlier release from the repository, as mirrors do.
fn drop_earlier_release(tree: &NodeTree) {
    for name in KUBERNETES_PACKAGES {
        fs::remove_file(tree.facts().unwrap().repository.join(archive_name(name, "1.30.4-1.1"))).unwrap();
    }
}

async fn download(host: &Host, output: &OutputLines) {
    host.packages.refresh(output).await.unwrap();
    host.packages.download(TARGET, output).await.unwrap();
}

async fn upgrades_and_goes_back(place: &Place) {
    let (host, output) = (place.host("cp1"), OutputLines::default());
    download(&host, &output).await;
    let packages = host.packages;
    packages.install_downloaded(&permit(), &KUBERNETES_PACKAGES, TARGET, &[], &output).await.unwrap();
    assert_eq!(packages.binary_version("kubelet").await.unwrap(), TARGET);

    drop_earlier_release(&place.tree("cp1"));
    assert!(packages.installable(EARLIER).await.unwrap());
    packages.download(EARLIER, &output).await.unwrap();
    packages.install_downloaded(&permit(), &KUBERNETES_PACKAGES, EARLIER, &[], &output).await.unwrap();
    for program in ["kubeadm", "kubelet"] {
        assert_eq!(packages.binary_version(program).await.unwrap(), EARLIER, "{:?}", output.lines());
    }
}

// Invariant: UNDO-2
#[tokio::test]
async fn apt_goes_back_to_a_release_that_its_repository_has_dropped() {
    upgrades_and_goes_back(&Place::new(1, 0).await).await;
}

#[tokio::test]
async fn dnf_goes_back_to_a_release_that_its_repository_has_dropped() {
    let place = Place::new(1, 0).await;
    rpm::install_by_dnf(&place.tree("cp1"), EARLIER.minor).unwrap();
    upgrades_and_goes_back(&place).await;
}

#[tokio::test]
async fn zypper_goes_back_to_a_release_that_its_repository_has_dropped() {
    let place = Place::new(1, 0).await;
    rpm::install_by_zypper(&place.tree("cp1"), EARLIER.minor).unwrap();
    upgrades_and_goes_back(&place).await;
}

#[tokio::test]
async fn package_that_cannot_be_kept_is_named_and_leaves_nothing_behind() {
    let place = Place::new(1, 0).await;
    let (host, output) = (place.host("cp1"), OutputLines::default());
    drop_earlier_release(&place.tree("cp1"));
    download(&host, &output).await;
    let lines = output.lines();
    assert!(lines.iter().any(|line| line.contains("cannot keep kubeadm 1.30.4-1.1")), "{lines:?}");
    assert_eq!(host.files.list(&host.layout.state_dir).await.unwrap(), ["run"]);
}
