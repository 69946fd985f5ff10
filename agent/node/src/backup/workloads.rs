//! Locates the copies of the `CoreDNS` and kube-proxy workloads in a control plane's backup.
//! Backups from Liftlock's first release do not contain these copies.

use liftlock_agent_host::{Host, HostResult};

use super::Folder;
use crate::kubeadm_addons::{Addon, KUBE_PROXY};

/// The name of a folder inside a backup. This folder contains the copies of the `CoreDNS`
/// Deployment and the kube-proxy `DaemonSet`.
pub const FOLDER: &str = "workloads";

/// The file in which a backup stores an add-on's Deployment or `DaemonSet`. The path is relative to
/// the backup folder.
pub fn file(addon: &Addon) -> String {
    format!("{FOLDER}/{}.json", addon.name)
}

/// Whether the backup shows that the cluster did not use kube-proxy.
pub async fn lack_kube_proxy(host: &Host, folder: &Folder) -> HostResult<bool> {
    let [workloads, kube_proxy] = [FOLDER, &file(&KUBE_PROXY)].map(|path| folder.path().join(path));
    Ok(host.files.exists(&workloads).await? && !host.files.exists(&kube_proxy).await?)
}
