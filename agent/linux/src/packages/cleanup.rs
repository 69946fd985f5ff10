//! Removes packages and programs that earlier upgrades left on a node.
//!
//! A file is kept if it belongs to the installed version, or to a version that one of the node's
//! backups needs. So the packages for a rollback are always available. Old files do not pile up
//! with each upgrade: the number of kept files depends only on the number of backups.

use std::collections::BTreeSet;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::{Host, HostResult};
use liftlock_agent_node::backup::inventory::Inventory;
use liftlock_agent_node::backup::packages::{NAME, PackageState};
use liftlock_proto::name::NodeName;
use liftlock_proto::packages::PackageFormat;
use liftlock_proto::version::KubernetesVersion;

use super::directory::{COPIES_FOLDER, LIST, offer};
use super::manager::APT_ARCHIVES;
use super::output::kubernetes_version;
use super::plain::KEPT;
use super::rpm::RPMS;

const FORMATS: [PackageFormat; 3] = [PackageFormat::Deb, PackageFormat::Rpm, PackageFormat::Program];

/// Removes unneeded package files and program files, and returns their paths. A file is unneeded if
/// no upgrade or rollback would use it. If a complete backup has no package list, the needed
/// versions are unknown, so nothing is removed.
pub async fn remove(host: &Host, node: &NodeName, idle: &Idle) -> HostResult<Vec<Utf8PathBuf>> {
    let Some(needed) = needed(host, node).await? else {
        return Ok(Vec::new());
    };
    let mut removed = Vec::new();
    for name in [COPIES_FOLDER, RPMS, KEPT] {
        let folder = host.layout.state_dir.join(name);
        for file in host.files.files_below(&folder).await? {
            // Also remove files that have no version in their names. An interrupted operation left
            // them behind.
            if file != LIST && !version_of(&file).is_some_and(|version| needed.contains(&version)) {
                removed.push(folder.join(file));
            }
        }
    }
    let archives = host.layout.at(APT_ARCHIVES);
    for name in host.files.list(&archives).await? {
        let version = offer(PackageFormat::Deb, &name).and_then(|offer| kubernetes_version(&offer.version));
        if version.is_some_and(|version| !needed.contains(&version)) {
            removed.push(archives.join(name));
        }
    }
    for path in &removed {
        host.files.remove_tree(idle, path).await?;
        tracing::info!(%path, "removed a package or program that is no longer needed for an upgrade or a rollback");
    }
    Ok(removed)
}

/// The Kubernetes versions whose packages must be kept: those that are installed now, and those
/// that were installed when a backup was made. `None` if a complete backup has no list of its
/// packages.
async fn needed(host: &Host, node: &NodeName) -> HostResult<Option<BTreeSet<KubernetesVersion>>> {
    let mut states = vec![host.packages.installed().await?];
    for backup in Inventory::take(host, node).await?.backups {
        let Some(json) = host.files.read(&backup.folder.path().join(NAME)).await? else {
            // A backup without a valid index is unfinished. It is never restored, so it needs no
            // packages.
            if backup.index.is_err() {
                continue;
            }
            return Ok(None);
        };
        let Ok(state) = serde_json::from_slice::<PackageState>(&json) else { return Ok(None) };
        states.push(state.installed);
    }
    let versions = states.iter().flat_map(|state| state.values());
    Ok(Some(versions.filter_map(|version| kubernetes_version(version)).collect()))
}

/// The Kubernetes version in the file name of a program or a package.
fn version_of(file: &Utf8Path) -> Option<KubernetesVersion> {
    let offer = FORMATS.into_iter().find_map(|format| offer(format, file.as_str()))?;
    kubernetes_version(&offer.version)
}

#[cfg(test)]
mod tests {
    use liftlock_agent_host::idle::WorkLock;
    use liftlock_agent_node::backup::name::BackupName;
    use liftlock_model::Twin;
    use liftlock_model::backups::{NODE, node_with_backups};

    use super::*;

    const STATE: &str = "/var/lib/liftlock";

    /// Writes the list of installed packages into a backup. The list contains only the kubelet, at
    /// `version`.
    fn say(twin: &Twin, backup: &BackupName, version: &str) {
        let host = twin.host(NODE);
        let folder = liftlock_agent_node::backup::Folder::of(&host, backup);
        let installed = [("kubelet".to_owned(), format!("{version}-1.1"))].into();
        let json = serde_json::to_vec(&PackageState { installed, held: Vec::new() }).unwrap();
        twin.world()
            .change(NODE, |machine| machine.disk.put(folder.path().join(NAME), &json, 0o600))
            .unwrap();
    }

    fn backups(twin: &Twin) -> Vec<BackupName> {
        let host = twin.host(NODE);
        let inventory = twin.drive(Inventory::take(&host, &NODE.parse().unwrap())).done().unwrap().unwrap();
        inventory.backups.into_iter().map(|backup| backup.name).collect()
    }

    /// Creates the Kubernetes binaries and package files for each version in `versions`. The files
    /// cover all supported package managers.
    fn put_all(twin: &Twin, versions: &[&str]) {
        let mut world = twin.world();
        world.change(NODE, |machine| {
            for version in versions {
                for path in [
                    format!("{STATE}/{COPIES_FOLDER}/kubeadm_{version}-1.1_amd64.deb"),
                    format!("{STATE}/{COPIES_FOLDER}/v{version}/kubelet"),
                    format!("{STATE}/{RPMS}/kubectl-{version}-150500.1.1.x86_64.rpm"),
                    format!("{STATE}/{KEPT}/kubelet-v{version}"),
                    format!("{APT_ARCHIVES}/kubelet_{version}-1.1_amd64.deb"),
                ] {
                    machine.disk.put(path, *version, 0o600);
                }
            }
            machine.disk.put(format!("{STATE}/{COPIES_FOLDER}/SHA256SUMS"), "", 0o600);
            let archive = format!("{STATE}/{COPIES_FOLDER}/images-v1.30.4.tar");
            machine.disk.put(archive, "left by an interrupted import", 0o600);
            machine.disk.put(format!("{APT_ARCHIVES}/cri-tools_1.28.0-1.1_amd64.deb"), "not ours", 0o644);
        });
    }

    /// The files that still exist in the folders for packages and programs.
    fn left(twin: &Twin) -> Vec<String> {
        let world = twin.world();
        let disk = &world.machine(NODE).unwrap().disk;
        let folders = [COPIES_FOLDER, RPMS, KEPT].map(|name| format!("{STATE}/{name}"));
        let folders = folders.into_iter().chain([APT_ARCHIVES.to_owned()]);
        let files = folders.flat_map(|folder| disk.below(Utf8Path::new(&folder)));
        files.map(|(path, _)| path.into_string()).collect()
    }

    fn removed(twin: &Twin) -> usize {
        let host = twin.host(NODE);
        let idle = WorkLock::default().idle().unwrap();
        twin.drive(remove(&host, &NODE.parse().unwrap(), &idle)).done().unwrap().unwrap().len()
    }

    // Invariant: PKG-5
    #[test]
    fn only_package_files_of_unneeded_versions_are_removed() {
        // v1.30.4 is installed.
        let twin = node_with_backups(&[(40, true), (9, true)]);
        for (backup, version) in backups(&twin).iter().zip(["1.28.1", "1.29.9"]) {
            say(&twin, backup, version);
        }
        put_all(&twin, &["1.26.0", "1.27.3", "1.28.1", "1.29.9", "1.30.4"]);
        assert_eq!(removed(&twin), 2 * 5 + 1);
        let left = left(&twin);
        for version in ["1.28.1", "1.29.9", "1.30.4"] {
            assert_eq!(left.iter().filter(|file| file.contains(version)).count(), 5, "{version}: {left:?}");
        }
        assert_eq!(left.len(), 3 * 5 + 2, "{left:?}");
        assert_eq!(removed(&twin), 0);
    }

    // Invariant: PKG-5
    #[test]
    fn cleanup_keeps_all_packages_if_the_packages_of_a_backup_are_unknown() {
        let twin = node_with_backups(&[(9, true)]);
        put_all(&twin, &["1.26.0"]);
        assert_eq!(removed(&twin), 0);
        // If the backup is unfinished, the cleanup keeps no package files for it.
        let twin = node_with_backups(&[(9, false)]);
        put_all(&twin, &["1.26.0"]);
        assert_eq!(removed(&twin), 5 + 1);
    }
}
