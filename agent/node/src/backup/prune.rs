//! Chooses old backups and removes them. This happens after a successful rollout, or when an
//! operator runs `liftlock backups prune`. It never happens while the node has a lease. It
//! never removes what a retry or a rollback needs, so it is safe during a rollout.

use liftlock_agent_engine::recovery;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::name::NodeName;
use liftlock_proto::retention::{Retention, Size};
use liftlock_proto::v1::{KubeadmLeftover, PrunedBackup};

use super::inventory::{Inventory, Stored};
use super::kubeadm_folders::{self, ETCD, MANIFESTS};
use super::packages::{self, PackageState};

/// A request to remove backups.
#[derive(Debug, Clone, Copy)]
pub struct PruneOptions {
    /// The limits that determine which backups are kept.
    pub retention: Retention,
    /// Whether to remove all folders that kubeadm has left, also those of an operator's runs.
    pub kubeadm_leftovers: bool,
    /// Whether the folders are only listed and not removed.
    pub dry_run: bool,
}

/// Removes the backups that exceed the limits in `wish.retention`, and the folders of
/// kubeadm that are no longer needed. Returns the removed folders and the number of remaining backups.
pub async fn prune(
    host: &Host,
    node: &NodeName,
    idle: &Idle,
    wish: PruneOptions,
) -> HostResult<(Vec<PrunedBackup>, usize)> {
    let inventory = Inventory::take(host, node).await?;
    let last_plan = recovery::last_plan(&host.files.list(&host.layout.state_dir.join("journal")).await?);
    let backups = &inventory.backups;
    let needed = Needed {
        by_last_plan: backups
            .iter()
            .rposition(|backup| !backup.closed && Some(&backup.name.plan) == last_plan.as_ref()),
        by_last_upgrade: before_last_upgrade(host, backups).await,
    };
    let mut pruned = surplus(backups, &needed, wish.retention, host.clock.unix_ms());
    let kept = backups.len() - pruned.len();
    pruned.extend(surplus_of_kubeadm(host, &inventory, &pruned, wish.kubeadm_leftovers).await?);
    if !wish.dry_run {
        // kubeadm's folders go first, because only the backups say whose they are.
        let names = inventory.half_removed.iter().chain(pruned.iter().rev().map(|pruned| &pruned.name));
        for name in names {
            host.files.remove_tree(idle, &host.layout.backups().join(name)).await?;
            tracing::info!(name, "removed a backup folder");
        }
    }
    Ok((pruned, kept))
}

/// The positions of backups that stay although there are newer ones.
struct Needed {
    /// A retry and a rollback need it. It looks old if the node's clock was set back.
    by_last_plan: Option<usize>,
    /// Only the limit of age removes them, so that maintenance cannot push them out.
    by_last_upgrade: Vec<usize>,
}

/// The last backups from before the present kubeadm and the present kubelet. They are two if it took
/// two plans to upgrade the node.
async fn before_last_upgrade(host: &Host, backups: &[Stored]) -> Vec<usize> {
    let mut states = Vec::new();
    for (at, backup) in backups.iter().enumerate().filter(|(_, backup)| backup.index.is_ok()) {
        if let Ok(Some(PackageState { installed, .. })) = backup.folder.read_json(host, packages::NAME).await
        {
            states.push((at, installed));
        }
    }
    // A package manager may not answer on a full disk.
    let now = host.packages.installed().await.ok();
    let Some(now) = now.as_ref().or(states.last().map(|(_, newest)| newest)) else { return Vec::new() };
    let last_before = |name| Some(states.iter().rfind(|(_, then)| then.get(name) != now.get(name))?.0);
    ["kubeadm", "kubelet"].into_iter().filter_map(last_before).collect()
}

/// Chooses among kubeadm's folders. Those of Liftlock's own runs go with their backup, and only the
/// newest of their copies of etcd stays. The others go only with `all`.
async fn surplus_of_kubeadm(
    host: &Host,
    inventory: &Inventory,
    pruned: &[PrunedBackup],
    all: bool,
) -> HostResult<Vec<PrunedBackup>> {
    let (mut of_pruned, mut of_kept) = (Vec::new(), Vec::new());
    for backup in &inventory.backups {
        let is_pruned = pruned.iter().any(|one| one.name == backup.folder.name());
        if is_pruned { &mut of_pruned } else { &mut of_kept }
            .extend(kubeadm_folders::own(host, &backup.folder).await);
    }
    let mut older_copies: Vec<_> = of_kept.iter().filter(|name| name.starts_with(ETCD)).collect();
    older_copies.pop();
    let mut surplus = Vec::new();
    for KubeadmLeftover { name, bytes } in &inventory.leftovers {
        let reason = if all {
            "kubeadm left it"
        } else if of_pruned.contains(name) {
            "the backup of its upgrade is removed"
        } else if older_copies.contains(&name) {
            "kubeadm has made a newer copy of etcd"
        } else {
            continue;
        };
        if !(name.starts_with(MANIFESTS) && has_missing_manifest(host, name).await?) {
            surplus.push(PrunedBackup { name: name.clone(), bytes: *bytes, reason: reason.to_owned() });
        }
    }
    Ok(surplus)
}

/// Whether a retry would restore a manifest from this folder, after kubeadm was interrupted.
async fn has_missing_manifest(host: &Host, folder: &str) -> HostResult<bool> {
    for name in host.files.list(&host.layout.backups().join(folder)).await? {
        if host.files.read(&host.layout.manifests().join(name)).await?.unwrap_or_default().is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the backups that exceed a retention limit. `backups` is sorted from oldest to newest.
/// The newest complete backup is always kept. If no backup is complete, all backups are kept,
/// because each may be the only copy of the node's original state.
fn surplus(backups: &[Stored], needed: &Needed, retention: Retention, now_ms: u64) -> Vec<PrunedBackup> {
    let Some(newest_whole) = backups.iter().rposition(|backup| backup.index.is_ok()) else {
        return Vec::new();
    };
    let (mut whole, mut bytes, mut surplus) = (0_u32, 0_u64, Vec::new());
    for (at, backup) in backups.iter().enumerate().rev() {
        let age_ms = u128::from(now_ms.saturating_sub(backup.name.taken_at_ms()));
        let with_it = bytes.saturating_add(backup.bytes);
        let exceeded_age = retention.age.filter(|age| age_ms > age.0.as_millis());
        let is_needed = Some(at) == needed.by_last_plan
            || (needed.by_last_upgrade.contains(&at) && exceeded_age.is_none());
        let reason = if at == newest_whole || is_needed {
            None
        } else if let Some(keep) = retention.keep.filter(|keep| whole >= *keep) {
            Some(if keep == 1 {
                "a newer backup is kept".to_owned()
            } else {
                format!("{keep} newer backups are kept")
            })
        } else if let Some(age) = exceeded_age {
            Some(format!("older than {age}"))
        } else {
            retention
                .size
                .filter(|Size(most)| with_it > *most)
                .map(|size| format!("keeping it would exceed the size limit of {size}"))
        };
        if let Some(reason) = reason {
            surplus.push(PrunedBackup { name: backup.name.to_string(), bytes: backup.bytes, reason });
        } else {
            whole += u32::from(backup.index.is_ok());
            bytes = with_it;
        }
    }
    surplus.reverse();
    surplus
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use camino::Utf8PathBuf;
    use liftlock_agent_host::idle::WorkLock;
    use liftlock_model::Outcome;
    use liftlock_model::backups::{DAY_MS, NODE, NOW_MS, node_with_backups};
    use liftlock_proto::retention::Age;
    use proptest::prelude::*;

    use super::*;

    fn limits(keep: Option<u32>, days: Option<u64>, size: Option<u64>) -> Retention {
        let age = days.map(|days| Age(Duration::from_hours(24 * days)));
        Retention { keep, age, size: size.map(Size) }
    }

    /// Creates a node with these backups, prunes them, and returns the ages of the remaining
    /// backups. `backups` is ordered from oldest to newest. Each item gives a backup's age in days,
    /// and whether the backup was finished.
    fn left(backups: &[(u64, bool)], retention: Retention, dry_run: bool) -> Vec<u64> {
        let twin = node_with_backups(backups);
        let host = twin.host(NODE);
        let idle = WorkLock::default().idle().unwrap();
        let wish = PruneOptions { retention, kubeadm_leftovers: false, dry_run };
        let node = NODE.parse().unwrap();
        let Outcome::Done(pruned) = twin.drive(prune(&host, &node, &idle, wish)) else { panic!() };
        let (pruned, kept) = pruned.unwrap();
        assert_eq!(pruned.len() + kept, backups.len());
        let inventory = twin.drive(Inventory::take(&host, &node)).done().unwrap().unwrap();
        inventory.backups.iter().map(|backup| (NOW_MS - backup.name.taken_at_ms()) / DAY_MS).collect()
    }

    #[test]
    fn backup_is_removed_if_it_exceeds_a_retention_limit() {
        let backups = [(300, true), (200, true), (20, true), (2, true)];
        assert_eq!(left(&backups, limits(None, None, None), false), [300, 200, 20, 2]);
        assert_eq!(left(&backups, limits(Some(3), None, None), false), [200, 20, 2]);
        assert_eq!(left(&backups, limits(None, Some(30), None), false), [20, 2]);
        assert_eq!(left(&backups, limits(Some(3), Some(10), None), false), [2]);
        assert_eq!(
            left(&backups, limits(Some(1), None, None), true),
            [300, 200, 20, 2],
            "a dry run removed one"
        );
    }

    #[test]
    fn pruning_keeps_the_newest_backups_that_fit_into_the_size_limit() {
        let backups = [(3, true), (2, true), (1, true)];
        let twin = node_with_backups(&backups);
        let (host, node) = (twin.host(NODE), NODE.parse().unwrap());
        let one = twin.drive(Inventory::take(&host, &node)).done().unwrap().unwrap().backups[0].bytes;
        assert_eq!(left(&backups, limits(None, None, Some(2 * one)), false), [2, 1]);
        assert_eq!(left(&backups, limits(None, None, Some(2 * one - 1)), false), [1]);
        assert_eq!(left(&backups, limits(None, None, Some(0)), false), [1]);
    }

    #[test]
    fn pruning_keeps_the_newest_complete_backup() {
        assert_eq!(left(&[(9, true), (5, false), (1, false)], limits(Some(1), Some(2), Some(0)), false), [9]);
        assert_eq!(left(&[(9, false), (5, true), (1, true)], limits(Some(2), None, None), false), [5, 1]);
        assert_eq!(left(&[(9, false), (5, false)], limits(Some(1), Some(2), Some(0)), false), [9, 5]);
    }

    #[test]
    fn leftover_kubeadm_folders_are_removed_only_on_request() {
        let twin = node_with_backups(&[(1, true)]);
        let host = twin.host(NODE);
        let folder = host.layout.backups();
        let put = |name: &str| {
            let path = folder.join(name).join("etcd.yaml");
            twin.world().change(NODE, |machine| machine.disk.put(path, "x", 0o600)).unwrap();
        };
        let kubeadms = ["kubeadm-backup-etcd-1", "kubeadm-backup-manifests-1", "kubeadm-upgraded-manifests1"];
        kubeadms.into_iter().for_each(put);
        let others = ["liftlock-p-0123456789ab-cp2-20261121T150007Z", "notes", "kubeadm-init-dryrun1"];
        others.into_iter().for_each(put);
        let idle = WorkLock::default().idle().unwrap();
        let names = |kubeadm_leftovers| {
            let wish =
                PruneOptions { retention: limits(Some(1), None, Some(0)), kubeadm_leftovers, dry_run: false };
            let node = NODE.parse().unwrap();
            let (pruned, _) = twin.drive(prune(&host, &node, &idle, wish)).done().unwrap().unwrap();
            pruned.into_iter().map(|pruned| pruned.name).collect::<Vec<_>>()
        };
        assert!(names(false).is_empty());
        assert_eq!(names(true), kubeadms);
        for name in others {
            assert!(twin.drive(host.files.exists(&folder.join(name))).done().unwrap().unwrap(), "{name}");
        }
    }

    proptest! {
        // Invariant: BACKUP-3
        #[test]
        fn pruning_never_removes_the_newest_complete_backup(
            backups in prop::collection::btree_map(0_u64..400, any::<bool>(), 0..7),
            keep in prop::option::of(0_u32..4),
            days in prop::option::of(0_u64..400),
            size in prop::option::of(0_u64..20_000),
        ) {
            let backups: Vec<_> = backups.into_iter().rev().collect();
            let left = left(&backups, limits(keep, days, size), false);
            if let Some((newest, _)) = backups.iter().rfind(|(_, whole)| *whole) {
                prop_assert!(left.contains(newest), "{left:?}");
            } else {
                prop_assert_eq!(left.len(), backups.len());
            }
        }
    }

    #[test]
    fn backup_inventory_lists_partly_deleted_folders() {
        let twin = node_with_backups(&[(1, true)]);
        let half: Utf8PathBuf =
            "/etc/kubernetes/tmp/.kubeadm-backup-etcd-1.liftlock-removed/etcd.yaml".into();
        twin.world().change(NODE, |machine| machine.disk.put(half, "x", 0o600)).unwrap();
        let (host, node) = (twin.host(NODE), NODE.parse().unwrap());
        let inventory = twin.drive(Inventory::take(&host, &node)).done().unwrap().unwrap();
        assert_eq!(inventory.half_removed, ["kubeadm-backup-etcd-1"]);
        assert!(inventory.leftovers.is_empty());
    }
}
