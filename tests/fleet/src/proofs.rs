//! Checks the result of an upgrade by inspecting the nodes and the coordinator's history. Most
//! checks return their finding as a sentence.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_proto::v1::HistoryEvent;
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Cluster;
use liftlock_standin::manifest::registry;
use liftlock_standin::packages::Dpkg;
use liftlock_standin::release::{Release, STATIC_PODS};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::Fleet;

/// Checks that all kubelets, all Kubernetes packages and all containers of the control plane have
/// `version`. Also checks the version in the `ConfigMap` kubeadm-config.
pub fn everything_runs(fleet: &Fleet, version: KubernetesVersion) -> Result<String> {
    everything_runs_with_etcd_of(fleet, version, version)
}

/// Like [`everything_runs`], but etcd must be the one that comes with the version `etcd_of`.
pub fn everything_runs_with_etcd_of(
    fleet: &Fleet,
    version: KubernetesVersion,
    etcd_of: KubernetesVersion,
) -> Result<String> {
    let cluster = &fleet.cluster;
    let release = Release(version);
    let mut containers = 0;
    for machine in cluster.machines() {
        let node = &machine.facts.name;
        let kubelet = cluster.kubelet_version(node);
        ensure!(kubelet == version.to_string(), "{node}: the kubelet runs {kubelet}, not {version}");
        let dpkg = Dpkg::read(&machine.tree)?;
        for package in dpkg.iter() {
            ensure!(
                package.version == release.package_version() && package.configured,
                "{node}: the package {} is at {}",
                package.name,
                package.version
            );
        }
        if !machine.facts.control_plane {
            continue;
        }
        let running = cluster.containers(node);
        for component in STATIC_PODS {
            let found: Vec<_> = running.iter().filter(|container| container.name == component).collect();
            let [container] = found.as_slice() else {
                bail!("{node}: {} containers of {component} run, not 1", found.len());
            };
            let image = &container.image;
            let release = if component == "etcd" { Release(etcd_of) } else { release };
            ensure!(*image == release.image(component, registry(image)), "{node}: {component} runs {image}");
            containers += 1;
        }
    }
    let configured = cluster.kubeadm_config_version();
    ensure!(configured == version.to_string(), "kubeadm-config has the version {configured}, not {version}");
    let kubelets = cluster.machines().count();
    Ok(format!(
        "{containers} control-plane containers and {kubelets} kubelets run {version}, and kubeadm-config has this version too"
    ))
}

/// Checks that exactly these nodes are cordoned.
pub fn only_cordoned(fleet: &Fleet, cordoned: &[&str]) -> Result<String> {
    for node in fleet.nodes() {
        let (is, was) = (fleet.cluster.is_cordoned(&node), cordoned.contains(&node.as_str()));
        ensure!(is == was, "{node} was cordoned before the upgrade: {was}; it is cordoned now: {is}");
        let trace = fleet.cluster.node(&node);
        let trace = trace.pointer("/metadata/annotations/liftlock.dev~1cordoned-by");
        ensure!(trace.is_none(), "{node} still has the annotation with which Liftlock marks its own cordon");
    }
    Ok(match cordoned {
        [] => "no node is cordoned".to_owned(),
        [node] => format!("{node} is still cordoned, as before the upgrade; no other node is"),
        nodes => format!("{} are still cordoned, as before the upgrade; no other node is", nodes.join(", ")),
    })
}

/// Waits until no node has Liftlock's taint. The taint is removed shortly after the end of the
/// rollout.
pub async fn nobody_is_marked(fleet: &Fleet) -> Result<()> {
    let limit = Duration::from_secs(30);
    let unmarked = |cluster: &Cluster| cluster.not_raised().is_empty();
    fleet.cluster.wait_for("Liftlock's taint to be removed", limit, unmarked).await
}

/// Checks that every Kubernetes package is on hold on every node, as before the upgrade.
pub fn holds_are_back(fleet: &Fleet) -> Result<String> {
    let mut count = 0;
    for machine in fleet.cluster.machines() {
        for package in Dpkg::read(&machine.tree)?.iter() {
            ensure!(package.held, "{}: {} is no longer on hold", machine.facts.name, package.name);
            count += 1;
        }
    }
    Ok(format!("{count} packages are held by the package manager, as before the upgrade"))
}

/// The backup folders of a node.
pub fn backups_of(fleet: &Fleet, node: &str) -> Result<Vec<Utf8PathBuf>> {
    let folder = fleet.cluster.machine(node)?.tree.at("/etc/kubernetes/tmp");
    let mut found = Vec::new();
    if !folder.exists() {
        return Ok(found);
    }
    for entry in folder.read_dir_utf8().with_context(|| format!("cannot list {folder}"))? {
        let entry = entry?;
        if entry.file_name().starts_with("liftlock-") {
            found.push(entry.into_path());
        }
    }
    found.sort();
    Ok(found)
}

/// Checks that every node has one valid backup, and that every control plane's backup has a valid
/// snapshot of etcd.
pub fn backups_are_whole(fleet: &Fleet) -> Result<String> {
    let (mut files, mut snapshots) = (0, 0);
    for machine in fleet.cluster.machines() {
        let node = &machine.facts.name;
        // Ignore backups that contain the file `closed`. A rollback creates this file, so that the
        // next upgrade makes a new backup instead of reusing the old one.
        let mut backups = backups_of(fleet, node)?;
        backups.retain(|backup| !backup.join("closed").exists());
        let [backup] = backups.as_slice() else {
            bail!("{node} must have one backup, but has {}: {backups:?}", backups.len());
        };
        files += backup_is_whole(backup, machine.facts.control_plane)?;
        snapshots += usize::from(machine.facts.control_plane);
    }
    Ok(format!(
        "{snapshots} etcd snapshots match their SHA-256; only root can read the {files} files of the backups"
    ))
}

/// Checks a backup: only root can read it, its files match its index, and its etcd snapshot has a
/// correct SHA-256. Returns the number of files.
pub fn backup_is_whole(backup: &Utf8Path, has_snapshot: bool) -> Result<usize> {
    let files = private_files(backup)?;
    let index = backup.join("index.json");
    let text = fs::read(&index).with_context(|| format!("cannot read {index}"))?;
    indexed_files_are_there(backup, &serde_json::from_slice(&text)?)?;
    if has_snapshot {
        snapshot_is_true(&backup.join("etcd-snapshot.db"))?;
    }
    Ok(files)
}

/// Checks that the last 32 bytes of a snapshot are the SHA-256 of all bytes before them.
pub fn snapshot_is_true(path: &Utf8Path) -> Result<()> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {path}"))?;
    let (content, digest) = bytes.split_last_chunk::<32>().with_context(|| format!("{path} is too short"))?;
    ensure!(content.len() % 512 == 0, "the size of {path} is not a multiple of 512 bytes");
    ensure!(Sha256::digest(content).as_slice() == digest, "{path} does not match the SHA-256 at its end");
    Ok(())
}

fn private_files(folder: &Utf8Path) -> Result<usize> {
    let mode = |path: &Utf8Path| -> Result<u32> { Ok(fs::metadata(path)?.permissions().mode() & 0o777) };
    ensure!(mode(folder)? == 0o700, "{folder} has the mode {:o}, not 700", mode(folder)?);
    for file in ["index.json", "etcd-snapshot.db"].map(|file| folder.join(file)) {
        ensure!(!file.exists() || mode(&file)? == 0o600, "{file} does not have the mode 600");
    }
    let mut count = 0;
    let mut left = vec![folder.to_owned()];
    while let Some(folder) = left.pop() {
        for entry in folder.read_dir_utf8()? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                left.push(entry.into_path());
            } else {
                count += 1;
            }
        }
    }
    Ok(count)
}

fn indexed_files_are_there(backup: &Utf8Path, index: &Value) -> Result<()> {
    let entries = index
        .pointer("/index/entries")
        .and_then(Value::as_array)
        .context("the index has no list of files")?;
    ensure!(!entries.is_empty(), "{backup}: the index is empty");
    for entry in entries {
        let path = backup.join(entry["path"].as_str().context("the index has a file without a path")?);
        let wanted = entry
            .pointer("/digest/sha256")
            .and_then(Value::as_str)
            .context("the index has a file without a SHA-256")?;
        let content = fs::read(&path).with_context(|| format!("cannot read {path}"))?;
        ensure!(
            liftlock_standin::packages::sha256(&content) == wanted,
            "{path} does not match its SHA-256 in the index"
        );
    }
    Ok(())
}

/// The highest number of leases that existed at the same time, according to the history.
pub fn most_leases_at_once(history: &[HistoryEvent]) -> usize {
    holders(history).iter().map(BTreeMap::len).max().unwrap_or_default()
}

/// Replays the history, and returns the active leases after each event that grants or ends a lease.
/// In each map, the key is a lease's fencing token and the value is the node's name.
pub fn holders(history: &[HistoryEvent]) -> Vec<BTreeMap<u64, String>> {
    let mut held = BTreeMap::new();
    let mut all = Vec::new();
    for event in history {
        match event.kind.as_str() {
            "lease-granted" => {
                held.insert(event.fencing_token, event.node.clone());
            }
            "lease-ended" | "lease-failed" => {
                held.remove(&event.fencing_token);
            }
            _ => continue,
        }
        all.push(held.clone());
    }
    all
}

/// Checks that there were never two leases at once, and that the fencing tokens increase.
pub fn one_lease_at_a_time(history: &[HistoryEvent]) -> Result<String> {
    let granted = history.iter().filter(|event| event.kind == "lease-granted");
    let tokens: Vec<u64> = granted.map(|event| event.fencing_token).collect();
    ensure!(!tokens.is_empty(), "the history has no lease");
    ensure!(
        tokens.is_sorted_by(|earlier, later| earlier < later),
        "the fencing tokens do not increase: {tokens:?}"
    );
    ensure!(
        history.is_sorted_by(|one, next| one.sequence + 1 == next.sequence),
        "the history does not have every event"
    );
    let most = most_leases_at_once(history);
    ensure!(most == 1, "{most} leases existed at the same time");
    Ok(format!(
        "{} leases, never two at the same time, each with a higher fencing token than the one before",
        tokens.len()
    ))
}

/// The fencing tokens of each node's leases.
pub fn leases_by_node(history: &[HistoryEvent]) -> BTreeMap<String, Vec<u64>> {
    let mut leases: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for event in history.iter().filter(|event| event.kind == "lease-granted") {
        leases.entry(event.node.clone()).or_default().push(event.fencing_token);
    }
    leases
}
