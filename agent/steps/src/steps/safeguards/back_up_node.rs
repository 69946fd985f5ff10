//! Backs up everything on the node that the upgrade may change. The backup includes an index of
//! checksums.

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use futures::future::{try_join_all, try_join5};
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::backup::digest::FileDigest;
use liftlock_agent_node::backup::index::{Entry, Index};
use liftlock_agent_node::backup::packages::{self, PackageState};
use liftlock_agent_node::backup::snapshot::SnapshotFacts;
use liftlock_agent_node::backup::{Backup, Folder, PATCHES};
use liftlock_agent_node::edits::{self, Edits, KUBELET_CONFIGURATION, diff, unedited};
use liftlock_proto::message::without_hints;
use liftlock_proto::plan::Role;
use liftlock_proto::v1::EditedFile;
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};

use crate::components::{kubelet, static_pods};
use crate::kubeadm::addon_copies;
use crate::node_proof;
use crate::progress::api::retry_transient;
use crate::progress::earlier_steps;
use crate::supervision::not_starting;
use crate::written::written_files::WrittenFiles;
use crate::written::{late_edits, node_files};

/// The `ConfigMap`s that kubeadm writes. `kubelet-config` is not listed, because its name varies:
/// before Kubernetes 1.24, the name ends in the minor version.
const CONFIG_MAPS: [&str; 3] = ["kubeadm-config", "kube-proxy", "coredns"];
const KUBELET_CONFIG_MAPS: &str = "kubelet-config";

pub(crate) struct BackUpNode {
    pub(crate) role: Role,
}

/// The name of the backup folder. It is chosen before the step runs, so that the step uses the same
/// folder again after a crash.
#[derive(Serialize, Deserialize)]
struct Chosen {
    folder: String,
}

/// Chooses the backup folder, and returns its name as a [`PreState`]. The engine writes this state
/// to the journal before the step runs.
pub(crate) async fn choose_folder(cx: &Context) -> Result<PreState, StepFailure> {
    Ok(serde_json::to_value(Chosen { folder: Folder::choose(cx).await? })?)
}

/// Reads the name of the backup folder from `pre`, and returns that folder. `pre` is the state that
/// the step saved before it ran.
pub(crate) fn chosen_folder(cx: &Context, pre: &PreState) -> Result<Folder, StepFailure> {
    let Chosen { folder } = serde_json::from_value(pre.clone())?;
    Ok(Folder::named(cx, &folder)?)
}

impl BackUpNode {
    /// Copies the files in parallel, because most of the time goes into fsync.
    async fn copy_files(cx: &Context, folder: &Folder) -> HostResult<Vec<Entry>> {
        let copies = node_files::all(cx).await?.into_iter().map(|source| async move {
            let from = cx.host.layout.at(&source);
            let copied = cx.host.files.copy_tree(&cx.permit()?, &from, &folder.copy_of(&source)).await?;
            let root = Utf8PathBuf::from(format!("files{source}"));
            Ok::<_, HostError>(copied.into_iter().map(move |file| Entry {
                // `file.path` is empty if `source` is a file and not a folder.
                path: if file.path.as_str().is_empty() { root.clone() } else { root.join(&file.path) },
                digest: FileDigest { size: file.size, sha256: file.sha256 },
            }))
        });
        Ok(try_join_all(copies).await?.into_iter().flatten().collect())
    }

    async fn copy_config_maps(cx: &Context, folder: &Folder) -> HostResult<Vec<Entry>> {
        let mut names = retry_transient(cx, || cx.host.kube.config_map_names()).await?;
        names.retain(|name| CONFIG_MAPS.contains(&name.as_str()) || name.starts_with(KUBELET_CONFIG_MAPS));
        let read = names.into_iter().map(|name| async move {
            let yaml = retry_transient(cx, || cx.host.kube.config_map(&name)).await?;
            Ok::<_, HostError>(yaml.map(|yaml| (name, yaml)))
        });
        let config_maps = try_join_all(read).await?;
        let mut entries = Vec::new();
        cx.host.files.create_dir(&cx.permit()?, &folder.path().join("configmaps"), 0o700).await?;
        for (name, yaml) in config_maps.into_iter().flatten() {
            let path = Utf8PathBuf::from(format!("configmaps/{name}.yaml"));
            cx.host.files.write(&cx.permit()?, &folder.path().join(&path), yaml.as_bytes(), 0o600).await?;
            entries.push(Entry { path, digest: FileDigest::of(yaml.as_bytes()) });
        }
        Ok(entries)
    }

    /// Copies the cluster's data that kubeadm may change. Does nothing on a worker, because only
    /// control planes change this data.
    async fn copy_cluster(
        &self,
        cx: &Context,
        folder: &Folder,
    ) -> HostResult<(Option<KubernetesVersion>, Vec<Entry>)> {
        if !self.role.is_control_plane() {
            return Ok((None, Vec::new()));
        }
        let version = retry_transient(cx, || cx.host.kube.kubeadm_config_version()).await?;
        let config_maps = Self::copy_config_maps(cx, folder).await?;
        Ok((Some(version), [config_maps, addon_copies::keep(cx, folder).await?].concat()))
    }
}

/// Finds the operator's edits in the files that kubeadm is about to rewrite, and writes kubeadm
/// patches that preserve these edits. Reports every edit, even if no patch can preserve it. Returns
/// the patches and the edited files.
async fn keep_edits(cx: &Context, role: Role, folder: &Folder) -> HostResult<(Vec<Entry>, Vec<EditedFile>)> {
    let host = &cx.host;
    // A machine that is about to join has no kubelet configuration yet, and kubeadm may not be
    // installed on it.
    if !host.files.exists(&host.layout.at(KUBELET_CONFIGURATION)).await? {
        return Ok(Default::default());
    }
    let kubeadm = host.packages.binary_version("kubeadm").await?;
    let manifests = if role.is_control_plane() { Some(manifests(cx, folder, kubeadm).await?) } else { None };
    let found = retry_transient(cx, || Edits::find(host, kubeadm, manifests.as_deref())).await?;
    let edits = found.unwrap_or_default();
    for file in &edits.files {
        for edit in &file.edits {
            cx.reporter.remark(cx.step, &format!("{}: {}", file.path, edits::describe(edit)));
        }
    }
    if edits.patches.is_empty() {
        return Ok((Vec::new(), edits.files));
    }
    host.files.create_dir(&cx.permit()?, &folder.path().join(PATCHES), 0o700).await?;
    let mut entries = Vec::new();
    for patch in edits.patches {
        let path = Utf8Path::new(PATCHES).join(patch.file_name());
        let content = patch.content();
        host.files.write(&cx.permit()?, &folder.path().join(&path), content.as_bytes(), 0o600).await?;
        entries.push(Entry { path, digest: FileDigest::of(content.as_bytes()) });
    }
    Ok((entries, edits.files))
}

/// Finds the static pod manifests that differ from the manifests that kubeadm would write. Returns
/// an empty list if neither the installed kubeadm nor an earlier backup can tell.
async fn manifests(
    cx: &Context,
    folder: &Folder,
    kubeadm: KubernetesVersion,
) -> HostResult<Vec<diff::Difference>> {
    let running = static_pods::Manifest::read(cx, "kube-apiserver").await?;
    let Some(running) = running.and_then(|manifest| manifest.version()) else { return Ok(Vec::new()) };
    // Wait until the API server answers, because kubeadm does not retry its request.
    retry_transient(cx, || cx.host.kube.kubeadm_config_version()).await?;
    match unedited::differences(&cx.host, kubeadm, running).await? {
        Ok(found) => unedited::record(cx, folder, &found).await.map(|()| found),
        Err(why) => {
            let text = format!(
                "kubeadm will overwrite any edits of the static pod manifests on {}, because the agent \
                 cannot check for edits. Cause: {}. Hint: Afterwards, compare the manifests with those in {}",
                cx.node,
                without_hints(&why),
                folder.copy_of("/etc/kubernetes/manifests")
            );
            cx.reporter.warn(cx.step, &text);
            Ok(Vec::new())
        }
    }
}

#[async_trait]
impl StepRunner for BackUpNode {
    async fn recover(&self, cx: &Context) -> Result<(), StepFailure> {
        Ok(node_proof::remove_leftover(cx).await?)
    }

    /// The step is done if the backup is complete. A damaged backup is an error. The step does not
    /// make a new backup in that case, because the upgrade may already have changed the node.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let Some(backup) = Backup::find(cx).await? else { return Ok(Observed::Absent) };
        backup.verify(&cx.host).await?;
        Ok(Observed::Done)
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        choose_folder(cx).await
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        let folder = chosen_folder(cx, pre)?;
        folder.create(cx).await?;
        // Record the container runtime's socket path in the Node object first, because the kubeadm
        // commands below may need it.
        kubelet::ensure_cri_socket(cx).await?;
        // Run these in parallel: the disk, the API and the package manager do not depend on each
        // other.
        let (files, (cluster_version, cluster), installed, node, (patches, edited)) = try_join5(
            Self::copy_files(cx, &folder),
            self.copy_cluster(cx, &folder),
            PackageState::to_back_up(&cx.host),
            kubelet::keep_node(cx, &folder),
            keep_edits(cx, self.role, &folder),
        )
        .await?;
        late_edits::refuse_new_losses(cx, &edited).await?;
        let mut index = Index::new(cx, self.role, cluster_version);
        index.late = earlier_steps::have_changed_the_node(cx);
        if index.late {
            let lost = format!(
                "{0} can no longer be rolled back, because its backup from before the upgrade is missing. \
                 Note: The new backup will contain the partly upgraded node",
                cx.node
            );
            cx.reporter.warn(cx.step, &lost);
        }
        index.earlier_kubeadm_backups = static_pods::kubeadm_backups(cx).await?;
        index.entries = [files, cluster, node.into_iter().collect(), patches].concat();
        index.snapshot = SnapshotFacts::read(&cx.host, &folder).await?.map(|facts| facts.digest());
        let json = installed.write(cx, &folder).await?;
        index.entries.push(Entry { path: packages::NAME.into(), digest: FileDigest::of(&json) });
        not_starting::record_known(cx, &folder).await?;
        node_proof::record(cx, &folder).await?;
        WrittenFiles::start(cx, &folder).await?;
        Ok(index.write(cx, &folder).await?)
    }

    /// A rollback does not delete the backup. A later upgrade makes a new backup.
    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        node_proof::finish_rollback(cx).await?;
        Ok(chosen_folder(cx, pre)?.close(cx).await?)
    }
}
