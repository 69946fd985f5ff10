//! Records which of kubeadm's folders in /etc/kubernetes/tmp come from a plan's own runs of kubeadm.
//! Their names do not tell them from the folders of an operator's runs, which must stay.

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::{Host, HostResult};
use serde::{Deserialize, Serialize};

use super::{Folder, WRITTEN_PREFIX};

/// The prefix of a folder with a copy of etcd's data.
pub const ETCD: &str = "kubeadm-backup-etcd-";

/// The prefix of a folder with the manifests that kubeadm has replaced.
pub const MANIFESTS: &str = "kubeadm-backup-manifests-";

#[derive(Default, Serialize, Deserialize)]
struct Record {
    own: Vec<String>,
    /// While kubeadm runs: the folders that existed at its start.
    before: Option<Vec<String>>,
}

/// The names of the folders that kubeadm has made for this backup's plan.
pub(super) async fn own(host: &Host, backup: &Folder) -> Vec<String> {
    // A damaged record claims nothing.
    read(host, backup).await.unwrap_or_default().own
}

/// Call this before kubeadm starts, with `starts`, and after it has ended. It also completes the record
/// of a run that a crash has interrupted.
pub async fn note(cx: &Context, backup: &Folder, starts: bool) -> HostResult<()> {
    let (mut record, now) =
        (read(&cx.host, backup).await?, cx.host.files.list(&cx.host.layout.backups()).await?);
    if let Some(before) = &record.before {
        // One run makes one folder of each kind. The names end in the time, so a later one is another's.
        let first_new = |prefix| now.iter().find(|name| name.starts_with(prefix) && !before.contains(name));
        record.own.extend([ETCD, MANIFESTS].into_iter().filter_map(first_new).cloned());
    }
    record.before = starts.then_some(now);
    backup.write_json(cx, &name(), &record).await.map(drop)
}

async fn read(host: &Host, backup: &Folder) -> HostResult<Record> {
    Ok(backup.read_json(host, &name()).await?.unwrap_or_default())
}

fn name() -> String {
    format!("{WRITTEN_PREFIX}folders.json")
}
