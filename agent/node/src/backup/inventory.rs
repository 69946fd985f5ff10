//! Lists the backups on a node, and kubeadm's leftover folders in /etc/kubernetes/tmp.

use std::cmp::Reverse;

use liftlock_agent_host::{HALF_REMOVED, Host, HostResult};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;

use super::index::Index;
use super::kubeadm_folders::{ETCD, MANIFESTS};
use super::name::BackupName;
use super::{CLOSED, Folder, SNAPSHOT};

/// The name prefixes of the folders that kubeadm creates in /etc/kubernetes/tmp during every
/// upgrade. kubeadm never removes these folders. Source: kubernetes/kubernetes,
/// cmd/kubeadm/app/constants and phases/upgrade/staticpods.go.
const KUBEADM: [&str; 3] = [ETCD, MANIFESTS, "kubeadm-upgraded-manifests"];

/// The backups on a node, and kubeadm's leftover folders in /etc/kubernetes/tmp.
#[derive(Debug)]
pub struct Inventory {
    /// This node's backups, oldest first.
    pub backups: Vec<Stored>,
    /// kubeadm's leftover folders in /etc/kubernetes/tmp, sorted by name.
    pub leftovers: Vec<v1::KubeadmLeftover>,
    /// The original names of the folders that are only partly removed. The agent renames each
    /// folder before it removes the folder.
    pub half_removed: Vec<String>,
}

/// A backup on the disk.
#[derive(Debug)]
pub struct Stored {
    /// The backup's name.
    pub name: BackupName,
    /// The backup's folder.
    pub folder: Folder,
    /// The size of all files in the backup, in bytes.
    pub bytes: u64,
    /// The backup's index. If the backup is incomplete, the error says why.
    pub index: Result<Index, String>,
    /// Whether the backup contains a snapshot of etcd.
    pub snapshot: bool,
    /// Whether this backup was used to roll back the node. If so, later leases do not use the
    /// backup.
    pub closed: bool,
}

impl Inventory {
    /// Lists the backups and kubeadm's folders. Reads only the index of each backup, and none of
    /// its other files.
    pub async fn take(host: &Host, node: &NodeName) -> HostResult<Self> {
        let folder = host.layout.backups();
        let mut inventory = Self { backups: Vec::new(), leftovers: Vec::new(), half_removed: Vec::new() };
        for name in host.files.list(&folder).await? {
            let path = folder.join(&name);
            if let Ok(backup) = name.parse::<BackupName>()
                && backup.node == *node
            {
                inventory.backups.push(Stored::load(host, backup).await?);
            } else if let Some(name) = removed_name(&name) {
                inventory.half_removed.push(name.to_owned());
            } else if is_kubeadms(&name) {
                let bytes = host.files.size_of_tree(&path).await?;
                inventory.leftovers.push(v1::KubeadmLeftover { name, bytes });
            }
        }
        inventory.backups.sort_by_key(|backup| backup.name.taken_at_ms());
        Ok(inventory)
    }
}

fn is_kubeadms(name: &str) -> bool {
    KUBEADM.iter().any(|prefix| name.starts_with(prefix))
}

/// If `name` is the name of a partly deleted backup folder, returns the folder's original name.
fn removed_name(name: &str) -> Option<&str> {
    let name = name.strip_prefix('.')?.strip_suffix(HALF_REMOVED)?;
    (is_kubeadms(name) || name.parse::<BackupName>().is_ok()).then_some(name)
}

impl Stored {
    /// The newest complete backup of this node, or `None` if there is none. Older backups are not
    /// read.
    pub async fn newest(host: &Host, node: &NodeName) -> HostResult<Option<Self>> {
        let names = host.files.list(&host.layout.backups()).await?;
        let names = names.iter().filter_map(|name| name.parse::<BackupName>().ok());
        let mut names: Vec<BackupName> = names.filter(|name| name.node == *node).collect();
        names.sort_by_key(|name| Reverse(name.taken_at_ms()));
        for name in names {
            let stored = Self::load(host, name).await?;
            if stored.index.is_ok() {
                return Ok(Some(stored));
            }
        }
        Ok(None)
    }

    async fn load(host: &Host, name: BackupName) -> HostResult<Self> {
        let folder = Folder::of(host, &name);
        let bytes = host.files.size_of_tree(folder.path()).await?;
        let index = match Index::read(host, &folder).await {
            Ok(Some(index)) if (&index.plan, &index.node) == (&name.plan, &name.node) => Ok(index),
            Ok(Some(index)) => Err(format!(
                "the index file belongs to another backup (node {}, plan {})",
                index.node, index.plan
            )),
            Ok(None) => Err("the backup was never finished: it has no index file".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        let snapshot = host.files.exists(&folder.path().join(SNAPSHOT)).await?;
        let closed = host.files.exists(&folder.path().join(CLOSED)).await?;
        Ok(Self { name, folder, bytes, index, snapshot, closed })
    }
}

impl From<Inventory> for v1::Backups {
    fn from(inventory: Inventory) -> Self {
        let backups = inventory.backups.into_iter().map(Into::into).collect();
        Self { backups, leftovers: inventory.leftovers }
    }
}

impl From<Stored> for v1::BackupEntry {
    fn from(stored: Stored) -> Self {
        let Stored { name, folder: _, bytes, index, snapshot, closed } = stored;
        let files = index.as_ref().map_or(0, |index| index.entries.len());
        Self {
            taken_at_ms: name.taken_at_ms(),
            name: name.to_string(),
            plan_id: name.plan.into(),
            bytes,
            files: u32::try_from(files).unwrap_or(u32::MAX),
            etcd_snapshot: snapshot,
            whole: index.is_ok(),
            flaw: index.err().unwrap_or_default(),
            closed,
        }
    }
}

#[cfg(test)]
mod tests {
    use liftlock_model::backups::{DAY_MS, NODE, NOW_MS, node_with_backups};

    use super::*;

    #[test]
    fn unfinished_backup_is_never_chosen_as_the_newest() {
        let newest = |backups: &[(u64, bool)]| {
            let twin = node_with_backups(backups);
            let (host, node) = (twin.host(NODE), NODE.parse().unwrap());
            let found = twin.drive(Stored::newest(&host, &node)).done().unwrap().unwrap();
            found.map(|backup| (NOW_MS - backup.name.taken_at_ms()) / DAY_MS)
        };
        assert_eq!(newest(&[(9, true), (5, true), (1, false)]), Some(5));
        assert_eq!(newest(&[(1, false)]), None);
    }
}
