//! Switches the node's package repositories to another Kubernetes minor version. This is needed
//! only if each minor version has its own repository.
//!
//! The switch happens immediately before kubeadm's package is installed. Until then, apt uses
//! edited copies of the package sources to find the new version. The agent keeps these copies in
//! its own folder.
//!
//! A rollback reinstalls the earlier packages before it reaches this step. These packages are in
//! the earlier repositories, so the reinstallation already switches back to them.

use async_trait::async_trait;
use camino::Utf8PathBuf;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::packages::minor::{
    PerMinorSource, Project, minors_of, per_minor_sources, switched_back, switched_to_minor,
};
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};

use crate::software::packages::{RETRY, kubernetes_version};

pub(crate) struct SwitchRepository {
    pub(crate) version: KubernetesVersion,
}

/// The state before this step: the files that define the node's package sources, and the Kubernetes
/// version that was installed. After a rollback, the package sources must offer that Kubernetes
/// version again.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Before {
    files: Vec<(Utf8PathBuf, String)>,
    installed: Option<KubernetesVersion>,
}

#[async_trait]
impl StepRunner for SwitchRepository {
    /// The step is done if the node's package sources point to the repository of the target minor
    /// version, and the package manager has refreshed its lists.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let found = split(cx).await?;
        Ok(
            match (
                switched_to_minor(&found, self.version.minor).is_empty(),
                is_installable(cx, self.version).await?,
            ) {
                (true, true) => Observed::Done,
                (true, false) => Observed::Partial,
                (false, _) => Observed::Absent,
            },
        )
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        let installed = cx.timed(TimeSpent::Child, cx.host.packages.installed()).await?;
        let installed = installed.get("kubeadm").and_then(|version| kubernetes_version(version));
        let files = split(cx).await?.into_iter().map(|file| (file.path, file.content)).collect();
        Ok(serde_json::to_value(Before { files, installed })?)
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        Backup::require(cx).await?;
        switch_to(cx, self.version).await
    }

    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        let Before { files, installed } = serde_json::from_value(pre.clone())?;
        switch_back(cx, Project::Kubernetes, &files).await?;
        match installed {
            // Refresh the package lists only if they no longer offer the earlier version. If they
            // still offer it, the rollback of this step needs no network.
            Some(version) if !is_installable(cx, version).await? => {
                refresh(cx, files.into_iter().map(|(path, _)| path).collect()).await
            }
            _ => Ok(()),
        }
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}

/// Switches the node's package repositories to the minor version of `version`. Does nothing if they
/// are switched already, or if one repository serves all minor versions.
///
/// A rollback calls this function right before it reinstalls the earlier packages. The rollback
/// also undoes the step `switch-repository`, but only after the reinstallation, which is too late.
pub(crate) async fn switch_to(cx: &Context, version: KubernetesVersion) -> Result<(), StepFailure> {
    let found = split(cx).await?;
    if found.is_empty() {
        return Ok(());
    }
    for PerMinorSource { path, content, .. } in switched_to_minor(&found, version.minor) {
        cx.host.files.rewrite(&cx.permit()?, &path, content.as_bytes()).await?;
    }
    if is_installable(cx, version).await? {
        return Ok(());
    }
    refresh(cx, found.into_iter().map(|file| file.path).collect()).await?;
    if is_installable(cx, version).await? {
        return Ok(());
    }
    let minors: Vec<String> =
        minors_of(&split(cx).await?).into_iter().map(|minor| format!("v1.{minor}")).collect();
    Err(StepFailure::Unproven(format!(
        "the package repositories of {0} were switched to {1}, but they do not offer kubeadm, kubelet and \
         kubectl {version}. Hint: Read the package manager's output with `liftlock logs {0}`. Repair the \
         repositories, then run `liftlock retry {0}`",
        cx.node,
        minors.join(", ")
    )))
}

/// Gives each file the minor version that it had in its earlier content. An operator's edits stay,
/// such as another mirror.
pub(crate) async fn switch_back(
    cx: &Context,
    project: Project,
    earlier: &[(Utf8PathBuf, String)],
) -> HostResult<()> {
    for (path, before) in earlier {
        let now = cx.host.files.read(path).await?.unwrap_or_default();
        let now = String::from_utf8_lossy(&now);
        let back = switched_back(project, before, &now);
        if back != now {
            cx.host.files.rewrite(&cx.permit()?, path, back.as_bytes()).await?;
        }
    }
    Ok(())
}

async fn split(cx: &Context) -> HostResult<Vec<PerMinorSource>> {
    per_minor_sources(cx.host.files.as_ref(), &cx.host.layout).await
}

async fn is_installable(cx: &Context, version: KubernetesVersion) -> HostResult<bool> {
    cx.timed(TimeSpent::Child, cx.host.packages.installable(version)).await
}

async fn refresh(cx: &Context, files: Vec<Utf8PathBuf>) -> Result<(), StepFailure> {
    let permit = cx.permit()?;
    let refreshed = cx.host.packages.refresh_from(&permit, &files, cx);
    Ok(cx.timed(TimeSpent::Child, refreshed).await?)
}
