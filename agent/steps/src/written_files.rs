//! Tells the plan's changes of kubeadm's files from everybody else's, so that a rollback takes back
//! only the former.
//!
//! The agent looks at the files before and after each command that writes them. A change between two
//! commands is an operator's. It is merged into the content that the file would have without the plan.
//! That content is what a rollback writes, and what a retry makes its patches from.

use std::collections::BTreeSet;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::backup::{Backup, Folder, KUBELET_FILES, WRITTEN_PREFIX};
use liftlock_agent_node::edits::{REWRITTEN, merge};
use liftlock_agent_node::protect::kubeadm_files;
use liftlock_agent_node::yaml;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::meanwhile::meanwhile;
use super::static_pods::{Manifest, kubeadms_copies};

/// How often the agent looks at the manifests while kubeadm runs.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Who writes for the plan.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Writer {
    /// `kubeadm upgrade`. It can wait for minutes, in which an operator may repair a manifest.
    Upgrade,
    /// The agent itself, or a command that takes only a moment.
    Brief,
}

/// What the agent knows about one file. A content is `None` if the file does not exist.
#[derive(Serialize, Deserialize)]
struct File {
    path: Utf8PathBuf,
    /// The content in the backup, with the operator's later edits.
    without_plan: Option<String>,
    /// The content at the last look.
    seen: Option<String>,
    /// Set while the plan may be writing the file. It outlives a crash, as the command does.
    writer: Option<Writer>,
    /// For a manifest: where kubeadm had last moved one of its predecessors, at that look.
    moved_to: Option<Utf8PathBuf>,
}

/// The record of all files that the plan may write. It is a file of the backup.
#[derive(Serialize, Deserialize)]
pub(super) struct WrittenFiles(Vec<File>);

/// Whether kubeadm writes this file for the kubelet.
pub(super) fn is_kubelets(path: &Utf8Path) -> bool {
    path.starts_with("/var/lib/kubelet")
}

/// Runs `work`, and records its changes of the files that `which` selects as the plan's.
pub(super) async fn during<T>(
    cx: &Context,
    backup: &Backup,
    writer: Writer,
    which: impl Fn(&Utf8Path) -> bool,
    work: impl Future<Output = HostResult<T>>,
) -> HostResult<T> {
    let mut record = WrittenFiles::current(cx, backup).await?;
    for file in record.0.iter_mut().filter(|file| which(&file.path)) {
        if file.writer.replace(writer).is_none() {
            file.moved_to = file.kubeadms_copy(cx, backup).await?;
        }
    }
    record.save_with_reserve(cx, &backup.folder).await?;
    let watch = async {
        if writer == Writer::Brief || !backup.index.role.is_control_plane() {
            return HostResult::Ok(());
        }
        loop {
            cx.host.clock.sleep(LOOK_EVERY).await;
            record.look(cx, backup, |file| file.component().is_some()).await?;
        }
    };
    let ended = meanwhile(Box::pin(work), Box::pin(watch)).await;
    record.look(cx, backup, |_| true).await?;
    // After any other error, the command may still be running.
    if ended.as_ref().err().is_none_or(HostError::is_command_failure) {
        record.0.iter_mut().filter(|file| which(&file.path)).for_each(|file| file.writer = None);
    }
    // If both fail, the command's error says more.
    let saved = record.save_into_reserve(cx, &backup.folder).await;
    ended.and_then(|result| saved.map(|()| result))
}

/// Takes the plan's changes out of the files that `which` selects. No command may be writing them.
pub(super) async fn take_back(
    cx: &Context,
    backup: &Backup,
    which: impl Fn(&Utf8Path) -> bool,
) -> Result<(), StepFailure> {
    let mut record = WrittenFiles::current(cx, backup).await?;
    for file in record.0.iter_mut().filter(|file| which(&file.path)) {
        file.writer = Some(Writer::Brief);
    }
    record.save_with_reserve(cx, &backup.folder).await?;
    let mut ended = Ok(());
    for file in record.0.iter_mut().filter(|file| which(&file.path)) {
        if ended.is_ok() {
            ended = file.take_back(cx, backup).await;
        }
        file.writer = None;
    }
    record.save_into_reserve(cx, &backup.folder).await?;
    ended
}

impl WrittenFiles {
    /// Starts the record of a new backup.
    pub(super) async fn start(cx: &Context, folder: &Folder) -> HostResult<()> {
        Self::of_copies(cx, folder, None).await?.save(cx, folder).await
    }

    /// The record, with the changes since it was saved.
    pub(super) async fn current(cx: &Context, backup: &Backup) -> HostResult<Self> {
        let mut record = match backup.folder.read_json(&cx.host, &name()).await? {
            Some(record) => record,
            // An earlier release has made the backup, and may have run kubeadm since.
            None => Self::of_copies(cx, &backup.folder, Some(Writer::Upgrade)).await?,
        };
        record.look(cx, backup, |_| true).await?;
        Ok(record)
    }

    /// The content that the file at `path` would have if the plan had not written it.
    pub(super) fn without_plan(&self, path: &str) -> Option<&str> {
        self.0.iter().find(|file| file.path == path)?.without_plan.as_deref()
    }

    /// The content from which the next run of kubeadm must take the operator's settings. Those of the
    /// kubelet are found by a comparison with the cluster's, so its file may be one that kubeadm wrote.
    pub(super) fn settings(&self, path: &str) -> Option<&str> {
        let file = self.0.iter().find(|file| file.path == path)?;
        if is_kubelets(&file.path) { file.seen.as_deref() } else { file.without_plan.as_deref() }
    }

    async fn of_copies(cx: &Context, folder: &Folder, writer: Option<Writer>) -> HostResult<Self> {
        let mut paths = kubeadm_files::all(cx.host.files.as_ref(), &cx.host.layout).await?;
        paths.extend(KUBELET_FILES.into_iter().map(Utf8PathBuf::from).filter(|path| is_kubelets(path)));
        let mut files = Vec::new();
        for path in paths {
            let seen = read(cx, &folder.copy_of(path.as_str())).await?;
            files.push(File { path, without_plan: seen.clone(), seen, writer, moved_to: None });
        }
        Ok(Self(files))
    }

    async fn save(&self, cx: &Context, folder: &Folder) -> HostResult<()> {
        folder.write_json(cx, &name(), self).await.map(drop)
    }

    /// Also keeps space for the next save. If a full disk prevented that one, the record would take the
    /// operator's repairs for the plan's changes.
    async fn save_with_reserve(&self, cx: &Context, folder: &Folder) -> HostResult<()> {
        folder.write_json(cx, &reserve(), &[self, self]).await?;
        self.save(cx, folder).await
    }

    async fn save_into_reserve(&self, cx: &Context, folder: &Folder) -> HostResult<()> {
        let freed = cx.host.files.remove_file(&cx.permit()?, &folder.path().join(reserve())).await;
        self.save(cx, folder).await.and(freed)
    }

    async fn look(&mut self, cx: &Context, backup: &Backup, which: fn(&File) -> bool) -> HostResult<()> {
        let mut edited = BTreeSet::new();
        for file in self.0.iter_mut().filter(|file| which(file)) {
            if file.look(cx, backup).await? {
                edited.insert(file.path.clone());
            }
        }
        // A certificate works only with its own key, so an operator's change of one keeps both.
        for file in &mut self.0 {
            let pair = ["crt", "key"].map(|kind| file.path.with_extension(kind));
            if pair.iter().any(|path| edited.contains(path)) {
                file.without_plan.clone_from(&file.seen);
            }
        }
        Ok(())
    }
}

impl File {
    /// Notes a change of the file, and returns whether it is an operator's.
    async fn look(&mut self, cx: &Context, backup: &Backup) -> HostResult<bool> {
        let now = read(cx, &cx.host.layout.at(self.path.as_str())).await?;
        if now == self.seen || self.is_damage(now.as_deref()) {
            return Ok(false);
        }
        let moved_to = self.kubeadms_copy(cx, backup).await?;
        let is_edit = match self.writer {
            // kubeadm moves a manifest away before it writes the new one, and back if it gives up.
            Some(Writer::Upgrade) if self.component().is_some() => {
                moved_to == self.moved_to && self.image(now.as_deref()) == self.image(self.seen.as_deref())
            }
            writer => writer.is_none(),
        };
        if is_edit && self.writer.is_some() {
            let text = format!(
                "{} was edited while kubeadm ran, and kubeadm may overwrite the edit. Hint: Check this file afterwards",
                self.path
            );
            cx.reporter.warn(cx.step, &text);
        }
        if is_edit {
            self.without_plan = now.as_deref().map(|edited| self.merged(edited));
        }
        (self.seen, self.moved_to) = (now, moved_to);
        Ok(is_edit)
    }

    /// The operator's new content without the plan's changes. Certificates and kubeconfigs stay whole.
    fn merged(&self, edited: &str) -> String {
        let changed =
            self.seen.as_deref().zip(self.without_plan.as_deref()).filter(|(seen, other)| seen != other);
        let merged = match (changed, self.path.extension()) {
            (Some((seen, other)), Some("yaml")) => merge::yaml(seen, edited, other),
            (Some((seen, other)), Some("env")) => merge::kubelet_flags(seen, edited, other),
            _ => edited.to_owned(),
        };
        match self.image(Some(&merged)).zip(self.image(self.without_plan.as_deref())) {
            Some((image, earlier)) => merged.replace(&image, &merge::image(&image, &earlier)),
            None => merged,
        }
    }

    /// Whether no node could work with this content. A power cut can leave such a file.
    fn is_damage(&self, content: Option<&str>) -> bool {
        match content {
            None => REWRITTEN.contains(&self.path.as_str()),
            Some(_) if self.component().is_some() => self.image(content).is_none(),
            Some(text) if self.path.extension() == Some("yaml") => {
                !yaml::read::<Value>(text).is_ok_and(|document| document.is_object())
            }
            Some(text) => text.trim_matches('\0').is_empty(),
        }
    }

    async fn take_back(&mut self, cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
        let (files, path) = (&cx.host.files, self.path.as_str());
        let target = files.resolve(&cx.host.layout.at(path)).await?;
        let now = read(cx, &target).await?;
        // A kubeconfig that only the newer kubeadm creates may be the one that still has all rights.
        if now == self.without_plan || (self.without_plan.is_none() && !is_kubelets(&self.path)) {
            return Ok(());
        }
        let copy = backup.read(cx, &format!("files{path}")).await?;
        let wanted = self.without_plan.as_deref().map(str::as_bytes);
        let is_unedited = wanted == copy.as_deref();
        backup.folder.keep_found(cx, path).await?;
        let permit = cx.permit()?;
        match wanted {
            None => files.remove_file(&permit, &target).await?,
            // kubeadm keeps the owner and mode of all files but the manifests.
            Some(_) if is_unedited && (now.is_none() || self.component().is_some()) => {
                files.restore_file(&permit, &backup.folder.copy_of(path), &target).await?;
            }
            Some(content) if now.is_none() => files.write(&permit, &target, content, 0o600).await?,
            Some(content) => files.rewrite(&permit, &target, content).await?,
        }
        if is_unedited {
            cx.reporter.line(cx.step, &format!("restored {path} from the backup"));
        } else {
            cx.reporter.remark(cx.step, &format!("restored {path}, and kept the edits since the backup"));
        }
        self.seen.clone_from(&self.without_plan);
        Ok(())
    }

    /// The static pod, if the file is a manifest.
    fn component(&self) -> Option<&str> {
        self.path.file_stem().filter(|_| self.path.starts_with("/etc/kubernetes/manifests"))
    }

    fn image(&self, content: Option<&str>) -> Option<String> {
        Some(Manifest::parse(self.component()?, content?.as_bytes())?.image)
    }

    async fn kubeadms_copy(&self, cx: &Context, backup: &Backup) -> HostResult<Option<Utf8PathBuf>> {
        let Some(component) = self.component() else { return Ok(None) };
        Ok(kubeadms_copies(cx, Some(backup), component).await?.into_iter().next())
    }
}

fn reserve() -> String {
    format!("{WRITTEN_PREFIX}reserve.json")
}

fn name() -> String {
    format!("{WRITTEN_PREFIX}files.json")
}

async fn read(cx: &Context, path: &Utf8Path) -> HostResult<Option<String>> {
    Ok(cx.host.files.read(path).await?.map(|content| String::from_utf8_lossy(&content).into_owned()))
}
