//! Tells the plan's changes of kubeadm's files from everybody else's, so that a rollback takes back
//! only the former.
//!
//! The agent looks at the files before and after each command that writes them. A change between two
//! commands is an operator's. It is merged into the content that the file would have without the plan.
//! That content is what a rollback writes, and what a retry makes its patches from.
//!
//! The record also has the last whole content of each file, which repairs it after a power cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::backup::{Backup, Folder, KUBELET_FILES, WRITTEN_PREFIX};
use liftlock_agent_node::protect::kubeadm_files;
use serde::{Deserialize, Serialize};

use super::written_file::{File, read};
pub(crate) use super::written_file::{Writer, is_kubelets};
use super::{node_files, reserve};
use crate::progress::meanwhile::meanwhile;

/// How often the agent looks at the manifests while kubeadm runs.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The record of all files that the plan may write. It is a file of the backup.
#[derive(Serialize, Deserialize)]
pub(crate) struct WrittenFiles(Vec<File>);

/// Runs `work`, and records its changes of the files that `which` selects as the plan's.
pub(crate) async fn during<T>(
    cx: &Context,
    backup: &Backup,
    writer: Writer,
    which: impl Fn(&Utf8Path) -> bool,
    work: impl Future<Output = HostResult<T>>,
) -> HostResult<T> {
    let mut record = WrittenFiles::begin(cx, backup, &writer, &which).await?;
    let watch = async {
        if writer != Writer::Kubeadm || !backup.index.role.is_control_plane() {
            return HostResult::Ok(());
        }
        loop {
            cx.host.clock.sleep(LOOK_EVERY).await;
            if record.has_new_manifest(cx).await? {
                // A new etcd may convert its data. A power cut must not bring the old one back then.
                node_files::make_durable(cx).await?;
                record.look(cx, backup, |file| file.component().is_some()).await?;
            }
        }
    };
    let ended = meanwhile(Box::pin(work), Box::pin(watch)).await;
    let freed = reserve::free(cx, &backup.folder, &name()).await;
    // After any other error, kubeadm may still be running.
    let has_ended =
        writer != Writer::Kubeadm || ended.as_ref().err().is_none_or(HostError::is_command_failure);
    let closed = record.close(cx, backup, |file| has_ended && which(&file.path)).await;
    // If several fail, the command's error says most.
    ended.and_then(|result| closed.and(freed).map(|()| result))
}

/// Replaces the content of the node's file at `path` for the plan. `None` removes the file.
pub(crate) async fn rewrite(
    cx: &Context,
    backup: &Backup,
    path: &str,
    content: Option<&str>,
) -> HostResult<()> {
    let (files, file) = (&cx.host.files, cx.host.layout.at(path));
    let write = async {
        match content {
            Some(content) => files.rewrite(&cx.permit()?, &file, content.as_bytes()).await,
            None => files.remove_file(&cx.permit()?, &file).await,
        }
    };
    during(cx, backup, Writer::Agent(content.map(str::to_owned)), |file| file == path, write).await
}

/// Puts right the files whose writer a crash or a power cut has ended. Returns whether any was damaged.
pub(crate) async fn recover(cx: &Context) -> HostResult<bool> {
    let Some(folder) = Folder::newest(cx).await? else { return Ok(false) };
    // A step that needs a damaged backup says so itself. The others can still be undone.
    let Ok(Some(mut record)) = folder.read_json::<WrittenFiles>(&cx.host, &name()).await else {
        return Ok(false);
    };
    let boot = cx.host.boot_id().await?;
    let is_left = |file: &File| file.is_left(&boot);
    if record.0.iter().any(is_left)
        && let Some(backup) = Backup::find(cx).await?
    {
        reserve::free(cx, &folder, &name()).await?;
        return record.close(cx, &backup, is_left).await;
    }
    Ok(false)
}

/// Takes the plan's changes out of the files that `which` selects. No command may be writing them.
pub(crate) async fn take_back(
    cx: &Context,
    backup: &Backup,
    which: impl Fn(&Utf8Path) -> bool,
) -> Result<(), StepFailure> {
    let mut record = WrittenFiles::begin(cx, backup, &Writer::Rollback, &which).await?;
    let mut ended = Ok(());
    for file in record.0.iter_mut().filter(|file| which(&file.path)) {
        if ended.is_ok() {
            ended = file.take_back(cx, backup).await;
        }
        file.end();
    }
    let freed = reserve::free(cx, &backup.folder, &name()).await;
    record.save(cx, &backup.folder).await.and(freed)?;
    ended
}

/// Takes the plan's changes out of the kubelet's files.
pub(crate) async fn take_back_kubelets(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    take_back(cx, backup, is_kubelets).await
}

impl WrittenFiles {
    /// Starts the record of a new backup.
    pub(crate) async fn start(cx: &Context, folder: &Folder) -> HostResult<()> {
        Self::of_copies(cx, folder, None).await?.save(cx, folder).await
    }

    /// The record, with the changes since it was saved.
    pub(crate) async fn current(cx: &Context, backup: &Backup) -> HostResult<Self> {
        let mut record = match backup.folder.read_json(&cx.host, &name()).await? {
            Some(record) => record,
            // An earlier release has made the backup, and may have run kubeadm since.
            None => Self::of_copies(cx, &backup.folder, Some(Writer::Kubeadm)).await?,
        };
        record.look(cx, backup, |_| true).await?;
        Ok(record)
    }

    /// The content that the file at `path` would have if the plan had not written it.
    pub(crate) fn without_plan(&self, path: &str) -> Option<&str> {
        self.0.iter().find(|file| file.path == path)?.without_plan.as_deref()
    }

    /// The content from which the next run of kubeadm must take the operator's settings. Those of the
    /// kubelet are found by a comparison with the cluster's, so its file may be one that kubeadm wrote.
    pub(crate) fn settings(&self, path: &str) -> Option<&str> {
        let file = self.0.iter().find(|file| file.path == path)?;
        if is_kubelets(&file.path) { file.seen.as_deref() } else { file.without_plan.as_deref() }
    }

    async fn of_copies(cx: &Context, folder: &Folder, writer: Option<Writer>) -> HostResult<Self> {
        let mut paths = kubeadm_files::all(cx.host.files.as_ref(), &cx.host.layout).await?;
        paths.extend(KUBELET_FILES.into_iter().map(Utf8PathBuf::from).filter(|path| is_kubelets(path)));
        let mut files = Vec::new();
        for path in paths {
            let seen = read(cx, &folder.copy_of(path.as_str())).await?;
            files.push(File::new(path, seen, writer.clone()));
        }
        Ok(Self(files))
    }

    async fn save(&self, cx: &Context, folder: &Folder) -> HostResult<()> {
        folder.write_json(cx, &name(), self).await.map(drop)
    }

    async fn begin(
        cx: &Context,
        backup: &Backup,
        writer: &Writer,
        which: impl Fn(&Utf8Path) -> bool,
    ) -> HostResult<Self> {
        let (mut record, boot) = (Self::current(cx, backup).await?, cx.host.boot_id().await?);
        let is_resumed =
            record.0.iter().all(|file| file.writer.as_ref() == Some(writer) && !file.is_torn(&boot))
                && reserve::is_taken(cx, &backup.folder, &name()).await?;
        for file in record.0.iter_mut().filter(|file| which(&file.path)) {
            file.begin(cx, backup, writer, &boot).await?;
        }
        match reserve::save_and_take(cx, &backup.folder, &name(), &record).await {
            Err(error) if !is_resumed => Err(error),
            // An earlier agent process has saved this intent. A full disk must not keep its record open.
            _ => Ok(record),
        }
    }

    /// Puts right the files whose writer `has_ended`, and saves the record. Returns whether any was damaged.
    async fn close(
        &mut self,
        cx: &Context,
        backup: &Backup,
        has_ended: impl Fn(&File) -> bool,
    ) -> HostResult<bool> {
        let (damaged, boot) = (self.look(cx, backup, |_| true).await?, cx.host.boot_id().await?);
        let mut result = Ok(!damaged.is_empty());
        let unrenewed: BTreeSet<&str> = self.0.iter().filter_map(File::unrenewed_component).collect();
        for file in self.0.iter_mut().filter(|file| has_ended(file)) {
            // A pod that has lost its manifest must stop first, which `missing_manifests` waits for.
            let can_repair = file.component().is_none() || file.is_torn(&boot);
            let put_right = match (damaged.contains(&file.path), can_repair) {
                (false, _)
                    if file.is_torn(&boot) && file.component().is_some_and(|it| unrenewed.contains(it)) =>
                {
                    file.repeat_edit(cx, backup).await.and(file.mark_as_outdated(cx, backup).await)
                }
                (false, _) => file.repeat_edit(cx, backup).await,
                (true, true) => file.repair(cx, backup).await,
                (true, false) => Ok(()),
            };
            match put_right {
                Ok(()) => file.end(),
                Err(error) => (file.writer, result) = (Some(Writer::Failed), Err(error)),
            }
        }
        self.save(cx, &backup.folder).await.and(result)
    }

    async fn has_new_manifest(&self, cx: &Context) -> HostResult<bool> {
        for file in self.0.iter().filter(|file| file.component().is_some()) {
            if file.read(cx).await? != file.seen {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Notes the changes of the files that `which` selects. Returns the damaged ones, which it skips.
    async fn look(
        &mut self,
        cx: &Context,
        backup: &Backup,
        which: fn(&File) -> bool,
    ) -> HostResult<BTreeSet<Utf8PathBuf>> {
        let (boot, mut contents, mut edited) = (cx.host.boot_id().await?, BTreeMap::new(), Vec::new());
        for (index, file) in self.0.iter_mut().enumerate().filter(|(_, file)| which(file)) {
            let now = file.read(cx).await?;
            file.look_at_copy(cx, backup).await?;
            contents.extend((now != file.seen).then_some((index, now)));
        }
        let damaged = self.damaged(cx, &contents, &boot);
        for (index, now) in contents {
            if let Some(file) = self.0.get_mut(index).filter(|file| !damaged.contains(&file.path))
                && file.look(cx, backup, now, &boot).await?
            {
                edited.extend(pair_of(&file.path));
            }
        }
        // A certificate works only with its own key, so an operator's change of one keeps both.
        for file in self.0.iter_mut().filter(|file| edited.contains(&file.path)) {
            file.without_plan.clone_from(&file.seen);
        }
        Ok(damaged)
    }

    /// `changed` has the new contents by the files' positions. A key and its certificate are damaged
    /// together, also if both are whole but only one is new.
    fn damaged(
        &self,
        cx: &Context,
        changed: &BTreeMap<usize, Option<String>>,
        boot: &str,
    ) -> BTreeSet<Utf8PathBuf> {
        let fit = |pair: &[Utf8PathBuf; 2], changed: &BTreeMap<usize, Option<String>>| {
            let [certificate, key] = pair.each_ref().map(|path| {
                let (index, file) = self.0.iter().enumerate().find(|(_, file)| file.path == *path)?;
                changed.get(&index).unwrap_or(&file.seen).as_deref()
            });
            certificate.zip(key).is_some_and(|(own, key)| cx.host.tls.is_pair(own.as_bytes(), key.as_bytes()))
        };
        let mut damaged = BTreeSet::new();
        for (file, now) in changed.iter().filter_map(|(index, now)| Some((self.0.get(*index)?, now))) {
            let pair = pair_of(&file.path);
            if file.is_damaged(now.as_deref(), boot)
                || (file.writer.is_some() && fit(&pair, &BTreeMap::new()) && !fit(&pair, changed))
            {
                damaged.extend(pair.into_iter().chain([file.path.clone()]));
            }
        }
        damaged
    }
}

/// The certificate and the key that share their name with this file.
fn pair_of(path: &Utf8Path) -> [Utf8PathBuf; 2] {
    ["crt", "key"].map(|kind| path.with_extension(kind))
}

fn name() -> String {
    format!("{WRITTEN_PREFIX}files.json")
}
