//! Tests the preparation of a node: the checks and downloads that run before its lease.

use liftlock_agent_host::Space;
use liftlock_model::Twin;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;

use super::harness::{Leased, TO, assert_contains_all, shape};

const MIB: u64 = 1 << 20;

fn control_plane() -> Leased {
    Leased::new(&Twin::new(shape(3, 1)), "cp1", Role::FirstControlPlane)
}

fn pull(role: Role) -> Step {
    Step::PullImages { version: TO, role }
}

#[test]
fn image_is_pulled_only_if_the_node_needs_it_and_lacks_it() {
    let leased = control_plane();
    leased.prepare(&pull(Role::Worker)).unwrap();
    // The step skips two images. The `pause` image is the same in both Kubernetes versions, so the
    // node already has it. A worker does not need the etcd image.
    let on_workers =
        ["pull registry.k8s.io/kube-proxy:v1.31.2", "pull registry.k8s.io/coredns/coredns:v1.11.3"];
    assert_eq!(leased.pulls(), on_workers);
    leased.prepare(&pull(Role::ControlPlane)).unwrap();
    let pulled = leased.changes();
    assert_eq!(leased.pulls().len(), 6, "{pulled:?}");
    leased.prepare(&pull(Role::ControlPlane)).unwrap();
    assert_eq!(leased.changes(), pulled);
}

#[test]
fn error_says_which_images_could_not_be_pulled() {
    let leased = control_plane();
    let missing = ["registry.k8s.io/kube-apiserver:v1.31.2", "registry.k8s.io/etcd:3.5.15-0"];
    leased.meddle(|machine| machine.unpullable.extend(missing.map(str::to_owned)));
    assert_contains_all(&refused(&leased, &pull(Role::ControlPlane)), &missing);
    let others = leased.count("pull registry.k8s.io/kube-scheduler:v1.31.2");
    assert_eq!(others, 1, "the other images must be pulled");
}

// Invariant: PKG-6
#[test]
fn error_for_a_full_disk_states_the_needed_space_and_the_free_space() {
    let leased = control_plane();
    let step = Step::MeasureSpace { role: Role::ControlPlane };
    leased.prepare(&step).unwrap();
    leased.mount("/var", 300 * MIB);
    let why = refused(&leased, &step);
    // The 544 MiB are 256 MiB for packages, 256 MiB for etcd and 32 MiB for the agent's state.
    assert_contains_all(
        &why,
        &["544 MiB are needed", "300 MiB are free", "/var/lib/etcd", "/var/cache/apt/archives"],
    );
    // A worker needs no space for etcd.
    leased.prepare(&Step::MeasureSpace { role: Role::Worker }).unwrap();
}

/// Runs a preparation that must fail, and returns the error.
fn refused(leased: &Leased, step: &Step) -> String {
    leased.prepare(step).unwrap_err().to_string()
}

/// Writes an etcd manifest with `--data-dir={named}`. Also creates an etcd database of size `bytes`
/// in `folder`.
fn etcd_at(leased: &Leased, named: &str, folder: &str, bytes: usize) {
    leased.meddle(|machine| {
        machine.disk.remove_tree("/var/lib/etcd".into());
        machine.disk.put(format!("{folder}/member/snap/db"), vec![0; bytes], 0o600);
        let manifest = format!(
            "kind: Pod\nspec: {{containers: [{{name: etcd, image: e:1, command: [etcd, --data-dir={named}]}}]}}\n"
        );
        machine.disk.put("/etc/kubernetes/manifests/etcd.yaml", manifest, 0o600);
    });
}

#[test]
fn disk_space_estimate_includes_etcd_data_wherever_it_is_stored() {
    let database = 8 * usize::try_from(MIB).unwrap();
    let step = Step::MeasureSpace { role: Role::ControlPlane };
    // The space estimate includes four copies of etcd's data: two that kubeadm makes, the snapshot,
    // and the test restore of the snapshot. If the data folder is a symbolic link, kubeadm copies
    // only the link, so the estimate includes only two copies.
    for (named, folder, copies) in [("/srv/etcd", "/srv/etcd", 4), ("/var/lib/etcd", "/srv/etcd", 2)] {
        let leased = control_plane();
        etcd_at(&leased, named, folder, database);
        if named != folder {
            leased.meddle(|machine| machine.links.insert(named.into(), folder.into()));
        }
        leased.mount("/etc", 0);
        leased.mount("/srv", 0);
        let why = refused(&leased, &step);
        // The 160 MiB consist of:
        // - 32 MiB for manifests and other small files
        // - 64 MiB for copies of protected files
        // - 64 MiB for etcd's log during the trial restore of the snapshot
        let backups = format!("{} MiB for /etc/kubernetes/tmp", 160 + 8 * copies);
        assert_contains_all(&why, &[&backups, "256 MiB for /srv/etcd"]);
    }
}

#[test]
fn external_etcd_needs_no_backup_space_even_if_it_runs_on_the_node() {
    let leased = control_plane();
    leased.twin.world().run_etcd_elsewhere();
    leased.meddle(|machine| machine.disk.put("/var/lib/etcd/member/snap/db", vec![0; 8 << 20], 0o600));
    leased.mount("/etc", 0);
    let why = refused(&leased, &Step::MeasureSpace { role: Role::ControlPlane });
    // The 96 MiB are 32 MiB for manifests and other small files, and 64 MiB for copies of protected
    // files.
    assert_contains_all(&why, &["96 MiB for /etc/kubernetes/tmp"]);
}

/// On a control plane, the backups and the static pod manifests must be on the same file system. A
/// worker has no such manifests, so its backups may be on any file system.
#[test]
fn backups_must_be_on_the_same_file_system_as_the_static_pod_manifests() {
    let leased = control_plane();
    leased.mount("/etc/kubernetes/tmp", 1 << 40);
    assert_contains_all(&refused(&leased, &Step::MeasureSpace { role: Role::ControlPlane }), &["EXDEV"]);
    leased.prepare(&Step::MeasureSpace { role: Role::Worker }).unwrap();
}

#[test]
fn package_lists_and_packages_are_downloaded_without_a_lease() {
    let leased = control_plane();
    leased.prepare(&Step::RefreshPackages {}).unwrap();
    leased.prepare(&Step::FetchPackages { version: TO }).unwrap();
}

// Invariant: PKG-6
/// The archive is too large for the free disk space.
#[test]
fn oversized_image_archive_is_refused() {
    let leased = control_plane();
    leased.meddle(|machine| {
        machine.offline = Some("/srv/offline".into());
        machine.disk.put("/srv/offline/images-v1.31.2.tar", vec![0; 3 << 20], 0o644);
    });
    leased.mount("/var/lib/containerd", 11 * MIB);
    let why = refused(&leased, &pull(Role::ControlPlane));
    assert_contains_all(&why, &["images-v1.31.2.tar", "12 MiB for /var/lib/containerd", "11 MiB are free"]);
    assert_eq!(leased.changes(), [""; 0]);
    leased.mount("/var/lib/containerd", 12 * MIB);
    leased.prepare(&pull(Role::ControlPlane)).unwrap();
}

// Invariant: PKG-6
#[test]
fn images_are_pulled_only_if_they_fit_on_the_disk() {
    let leased = control_plane();
    let room = |free| leased.mount("/var/lib/containerd", free);
    // Each of the six images is assumed to be as large as its earlier version, 32 MiB, and to need
    // another 96 MiB when it is unpacked. So the pull needs 6 × 128 MiB = 768 MiB.
    room(767 * MIB);
    let why = refused(&leased, &pull(Role::ControlPlane));
    assert_contains_all(
        &why,
        &["kube-apiserver:v1.31.2", "768 MiB for /var/lib/containerd", "767 MiB are free"],
    );
    assert_eq!(leased.changes(), [""; 0]);
    room(768 * MIB);
    leased.prepare(&pull(Role::ControlPlane)).unwrap();
    assert_eq!(leased.pulls().len(), 6);
    // No space is needed for images that the node already has.
    room(0);
    leased.prepare(&pull(Role::ControlPlane)).unwrap();
    // The agent estimates an image's size from an earlier version of that image. If the node has no
    // earlier version, the agent assumes 64 MiB.
    leased.meddle(|machine| machine.images.retain(|image| !image.contains("etcd")));
    room(255 * MIB);
    assert_contains_all(&refused(&leased, &pull(Role::ControlPlane)), &["256 MiB for /var/lib/containerd"]);
}

// Invariant: PKG-6
#[test]
fn full_disk_is_detected_before_and_during_the_package_download() {
    let leased = control_plane();
    let fetch = Step::FetchPackages { version: TO };
    leased.mount("/var", 255 * MIB);
    let before = refused(&leased, &fetch);
    assert_contains_all(
        &before,
        &["256 MiB for /var/cache/apt/archives", "255 MiB are free", "space to download the packages"],
    );
    // There is enough space at first, but another program fills the disk during the download.
    leased.mount("/var", 256 * MIB);
    let left = Space { free: 3 * MIB, total: 1 << 30, device: 3 };
    leased.meddle(|machine| machine.left_by_download = Some(left));
    assert_contains_all(
        &refused(&leased, &fetch),
        &["256 MiB for /var/cache/apt/archives", "3 MiB are free"],
    );
    leased.mount("/var", 256 * MIB);
    leased.prepare(&fetch).unwrap();
    assert_eq!(leased.changes(), [""; 0]);
}

// Invariant: PKG-2
#[test]
fn offline_node_imports_images_from_archives_instead_of_pulling_them() {
    let leased = control_plane();
    leased.meddle(|machine| machine.offline = Some("/var/lib/liftlock/offline".into()));
    leased.prepare(&pull(Role::ControlPlane)).unwrap();
    let changes = leased.changes();
    assert!(leased.count("import the images of v1.31.2") > 0, "{changes:?}");
    assert_eq!(leased.count("pull"), 0, "{changes:?}");
    leased.prepare(&pull(Role::ControlPlane)).unwrap();
    assert_eq!(leased.changes(), changes, "existing images were imported again");

    let lacking = control_plane();
    lacking.meddle(|machine| {
        machine.offline = Some("/var/lib/liftlock/offline".into());
        machine.unpullable.insert("registry.k8s.io/etcd:3.5.15-0".to_owned());
    });
    let why = refused(&lacking, &pull(Role::ControlPlane));
    assert_contains_all(&why, &["registry.k8s.io/etcd:3.5.15-0", "v1.31.2.tar"]);
}
