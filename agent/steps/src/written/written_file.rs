//! What the agent knows about one of kubeadm's files: who has changed it, and how to put it right.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::edits::{KUBELET_CONFIGURATION, REWRITTEN, merge};
use liftlock_agent_node::{kubeconfig, renewal, yaml};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cut_short::is_cut_short;
use crate::components::static_pods::{Manifest, kubeadms_copies};

/// From this minor version on, kubeadm copies the kubelet's configuration before it writes it.
const COPIES_KUBELETS_FROM: u16 = 27;

/// Who writes for the plan.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Writer {
    /// kubeadm. It can outlive the agent, and wait for minutes in which an operator may repair a file.
    Kubeadm,
    /// kubeadm's renewal of certificates. It takes only a moment, so its record ends with any error.
    Renewal,
    /// The agent, which gives the file this content in one move.
    Agent(Option<String>),
    /// The agent, which gives the file the content that it would have without the plan.
    Rollback,
    /// A command that has ended, and has left the file damaged.
    Failed,
}

/// One file. A content is `None` if the file does not exist.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct File {
    pub(super) path: Utf8PathBuf,
    /// The content in the backup, with the operator's later edits.
    pub(super) without_plan: Option<String>,
    /// The last content that was whole.
    pub(super) seen: Option<String>,
    /// Set while the plan may be writing the file. It outlives a crash, as the command does.
    pub(super) writer: Option<Writer>,
    /// The boot in which the writer has started. `None` if an earlier release has started it.
    boot: Option<String>,
    /// The content from which the patches of the running kubeadm were made.
    patched_from: Option<String>,
    /// A later content, which kubeadm has overwritten.
    overwritten: Option<String>,
    /// kubeadm's copies of earlier contents, at the last change.
    copies: Vec<Utf8PathBuf>,
}

/// Whether kubeadm writes this file for the kubelet.
pub(crate) fn is_kubelets(path: &Utf8Path) -> bool {
    path.starts_with("/var/lib/kubelet")
}

impl File {
    pub(super) fn new(path: Utf8PathBuf, seen: Option<String>, writer: Option<Writer>) -> Self {
        Self { path, without_plan: seen.clone(), seen, writer, ..Self::default() }
    }

    pub(super) async fn begin(
        &mut self,
        cx: &Context,
        backup: &Backup,
        writer: &Writer,
        boot: &str,
    ) -> HostResult<()> {
        if self.writer.replace(writer.clone()).is_none() && *writer == Writer::Kubeadm && self.is_copied() {
            (self.copies, self.patched_from) = (self.kubeadms_copies(cx, backup).await?, self.seen.clone());
        }
        self.boot = Some(boot.to_owned());
        Ok(())
    }

    pub(super) fn end(&mut self) {
        (self.writer, self.boot, self.patched_from, self.overwritten) = (None, None, None, None);
    }

    /// Whether a power cut has ended the file's writer.
    pub(super) fn is_torn(&self, boot: &str) -> bool {
        self.boot.as_deref().is_some_and(|own| own != boot)
    }

    /// Whether the file has a writer that cannot be running when a step starts.
    pub(super) fn is_left(&self, boot: &str) -> bool {
        self.is_torn(boot) || !matches!(self.writer, None | Some(Writer::Kubeadm | Writer::Renewal))
    }

    /// Whether kubeadm keeps a copy when it replaces this file.
    fn is_copied(&self) -> bool {
        self.component().is_some() || self.path == KUBELET_CONFIGURATION
    }

    /// Whether the file's writer has left it like this, and unusable.
    pub(super) fn is_damaged(&self, now: Option<&str>, boot: &str) -> bool {
        if self.writer.is_none() || now == self.seen.as_deref() {
            return false;
        }
        let is_lost = |now: Option<&str>| now.is_none_or(|now| is_cut_short(now, self.seen.as_deref()));
        self.is_unusable(now) || (self.is_torn(boot) && is_lost(now))
    }

    /// Finds in kubeadm's copy an edit that kubeadm has overwritten, however briefly it lasted.
    pub(super) async fn look_at_copy(&mut self, cx: &Context, backup: &Backup) -> HostResult<()> {
        if self.patched_from.is_none() {
            return Ok(());
        }
        let copies = self.kubeadms_copies(cx, backup).await?;
        let Some(copy) = copies.iter().find(|copy| !self.copies.contains(copy)) else { return Ok(()) };
        let Some(content) = read(cx, copy).await? else { return Ok(()) };
        let is_part = self.seen.as_ref().is_some_and(|seen| *seen != content && seen.starts_with(&content));
        if !is_part && !self.is_unusable(Some(&content)) && Some(&content) != self.patched_from.as_ref() {
            self.without_plan = Some(self.merged(&content));
            (self.seen, self.overwritten) = (Some(content.clone()), Some(content));
        }
        Ok(())
    }

    /// Notes the content that the file has `now`, and returns whether an operator has changed it.
    pub(super) async fn look(
        &mut self,
        cx: &Context,
        backup: &Backup,
        now: Option<String>,
        boot: &str,
    ) -> HostResult<bool> {
        if now == self.seen || self.is_unusable(now.as_deref()) {
            return Ok(false);
        }
        let copies = self.kubeadms_copies(cx, backup).await?;
        let change = self.seen.as_deref().zip(now.as_deref());
        let is_edit = match &self.writer {
            None | Some(Writer::Failed) => true,
            Some(Writer::Kubeadm) if copies != self.copies => false,
            Some(Writer::Kubeadm) if self.component().is_some() => {
                self.image(now.as_deref()) == self.image(self.seen.as_deref())
            }
            // A power cut may have lost the copy.
            Some(Writer::Kubeadm) if self.patched_from.is_some() && !self.is_torn(boot) => cx
                .host
                .packages
                .binary_version("kubeadm")
                .await
                .is_ok_and(|it| it.minor >= COPIES_KUBELETS_FROM),
            // On a control plane, kubeadm also changes the server in the kubelet's kubeconfig.
            Some(Writer::Kubeadm)
                if self.path.ends_with("kubelet.conf") && backup.index.role.is_control_plane() =>
            {
                change
                    .and_then(|(before, now)| kubeconfig::changed_settings(before, now))
                    .is_some_and(|changed| changed.is_empty() || changed.iter().any(|name| name != "server"))
            }
            // kubeadm only removes flags, and an edit must not bring such a removal along.
            Some(Writer::Kubeadm) if self.path.extension() == Some("env") => {
                let kubeadms = change.and_then(|(before, now)| merge::without_new_kubelet_flags(before, now));
                kubeadms.map(|content| self.seen = Some(content)).is_some()
            }
            Some(writer @ (Writer::Kubeadm | Writer::Renewal)) => match change {
                Some((before, now)) => {
                    renewal::cannot_explain(&cx.host, &backup.folder, &self.path, before, now).await?
                }
                // An upgrade may create a file, but a renewal never does.
                None => *writer == Writer::Renewal && now.is_some(),
            },
            // The edit may be one of the new content, and must not bring the agent's change along.
            Some(Writer::Agent(content)) => {
                self.seen.clone_from(content);
                now != self.seen
            }
            Some(Writer::Rollback) => now != self.without_plan,
        };
        if is_edit {
            self.without_plan = now.as_deref().map(|edited| self.merged(edited));
        }
        (self.seen, self.copies) = (now, copies);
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

    /// Whether no node could work with this content.
    fn is_unusable(&self, content: Option<&str>) -> bool {
        match content {
            None => REWRITTEN.contains(&self.path.as_str()),
            Some(text) if text.is_empty() || text.contains('\0') => true,
            Some(_) if self.component().is_some() => self.image(content).is_none(),
            Some(text) => {
                self.path.extension() == Some("yaml")
                    && !yaml::read::<Value>(text).is_ok_and(|document| document.is_object())
            }
        }
    }

    /// Gives the file its last whole content.
    pub(super) async fn repair(&self, cx: &Context, backup: &Backup) -> HostResult<()> {
        if self.put(cx, backup, self.seen.as_deref(), false).await? {
            let text = format!("restored {}, because an interrupted command had left it unusable", self.path);
            cx.reporter.remark(cx.step, &text);
        }
        Ok(())
    }

    /// The static pod with which kubeadm renews this file, if the file is still as before the plan.
    pub(super) fn unrenewed_component(&self) -> Option<&'static str> {
        match self.path.file_name().filter(|_| self.seen.is_some() && self.seen == self.without_plan)? {
            "server.crt" | "peer.crt" | "healthcheck-client.crt" => Some("etcd"),
            "controller-manager.conf" => Some("kube-controller-manager"),
            "scheduler.conf" => Some("kube-scheduler"),
            _ => (self.path.extension() == Some("crt")).then_some("kube-apiserver"),
        }
    }

    /// Makes kubeadm replace this manifest once more. It skips a pod whose manifest is current, and would
    /// leave it with the old certificates that a power cut has brought back.
    pub(super) async fn mark_as_outdated(&mut self, cx: &Context, backup: &Backup) -> HostResult<()> {
        let is_kubeadms = self.patched_from.is_some() && self.seen != self.without_plan;
        if let Some(manifest) =
            self.seen.as_ref().filter(|text| is_kubeadms && !text.contains("generateName:"))
        {
            // This field has no effect on a pod that has a name.
            let marked =
                manifest.replacen("\nmetadata:\n", "\nmetadata:\n  generateName: liftlock-renew-\n", 1);
            self.put(cx, backup, Some(&marked), false).await?;
            self.seen = Some(marked);
        }
        Ok(())
    }

    /// Makes the edit again that kubeadm has overwritten.
    pub(super) async fn repeat_edit(&mut self, cx: &Context, backup: &Backup) -> HostResult<()> {
        let (Some(base), Some(edited), Some(now)) = (&self.patched_from, &self.overwritten, &self.seen)
        else {
            return Ok(());
        };
        if now != edited {
            let merged = merge::yaml(base, edited, now);
            self.put(cx, backup, Some(&merged), false).await?;
            cx.reporter
                .remark(cx.step, &format!("{} keeps an edit that was made while kubeadm ran", self.path));
            self.seen = Some(merged);
        }
        Ok(())
    }

    pub(super) async fn take_back(&mut self, cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
        let (path, wanted) = (self.path.as_str(), self.without_plan.as_deref());
        let now = self.read(cx).await?;
        // A kubeconfig that only the newer kubeadm creates may be the one that still has all rights.
        if now.as_deref() == wanted || (wanted.is_none() && !is_kubelets(&self.path)) {
            return Ok(());
        }
        let is_unedited =
            wanted.map(str::as_bytes) == backup.read(cx, &format!("files{path}")).await?.as_deref();
        // kubeadm keeps the owner and mode of all files but the manifests.
        self.put(cx, backup, wanted, self.component().is_some()).await?;
        if is_unedited {
            cx.reporter.line(cx.step, &format!("restored {path} from the backup"));
        } else {
            cx.reporter.remark(cx.step, &format!("restored {path}, and kept the edits since the backup"));
        }
        self.seen.clone_from(&self.without_plan);
        Ok(())
    }

    /// Saves the present content, and writes the `wanted` one. Returns whether they differed. With
    /// `old_mode`, a file that is like its backup also gets the backup's owner and mode.
    async fn put(
        &self,
        cx: &Context,
        backup: &Backup,
        wanted: Option<&str>,
        old_mode: bool,
    ) -> HostResult<bool> {
        let (files, path) = (&cx.host.files, self.path.as_str());
        let (target, copy) = (files.resolve(&cx.host.layout.at(path)).await?, backup.folder.copy_of(path));
        let now = read(cx, &target).await?;
        if now.as_deref() == wanted {
            return Ok(false);
        }
        backup.folder.keep_found(cx, path).await?;
        let is_like_backup = read(cx, &copy).await?.as_deref() == wanted;
        let permit = cx.permit()?;
        match wanted.map(str::as_bytes) {
            None => files.remove_file(&permit, &target).await?,
            Some(_) if is_like_backup && (now.is_none() || old_mode) => {
                files.restore_file(&permit, &copy, &target).await?;
            }
            Some(content) if now.is_none() => files.write(&permit, &target, content, 0o600).await?,
            Some(content) => files.rewrite(&permit, &target, content).await?,
        }
        Ok(true)
    }

    pub(super) async fn read(&self, cx: &Context) -> HostResult<Option<String>> {
        read(cx, &cx.host.layout.at(self.path.as_str())).await
    }

    /// The static pod, if the file is a manifest.
    pub(super) fn component(&self) -> Option<&str> {
        self.path.as_str().strip_prefix("/etc/kubernetes/manifests/")?.strip_suffix(".yaml")
    }

    fn image(&self, content: Option<&str>) -> Option<String> {
        Some(Manifest::parse(self.component()?, content?.as_bytes())?.image)
    }

    async fn kubeadms_copies(&self, cx: &Context, backup: &Backup) -> HostResult<Vec<Utf8PathBuf>> {
        if let Some(component) = self.component() {
            return kubeadms_copies(cx, Some(backup), component).await;
        }
        let backups = cx.host.layout.backups();
        let mut folders = if self.is_copied() { cx.host.files.list(&backups).await? } else { Vec::new() };
        folders.retain(|name| name.starts_with("kubeadm-kubelet-config"));
        Ok(folders.iter().map(|name| backups.join(name).join("config.yaml")).collect())
    }
}

pub(super) async fn read(cx: &Context, path: &Utf8Path) -> HostResult<Option<String>> {
    Ok(cx.host.files.read(path).await?.map(|content| String::from_utf8_lossy(&content).into_owned()))
}
