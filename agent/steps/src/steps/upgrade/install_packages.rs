//! Installs exact package versions. If a package was held (`apt-mark hold` or similar) before the
//! installation, the step holds it again afterwards.

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::backup::packages::PackageState;
use liftlock_proto::version::KubernetesVersion;

use super::switch_repository;
use crate::software::packages::{RETRY, kubernetes_version};
use crate::software::signed_packages;

/// The step that installs one or more packages at once, such as kubelet and kubectl.
pub(crate) struct InstallPackages {
    pub(crate) names: &'static [&'static str],
    /// A program from one of the packages. After the installation, it must report the target
    /// version.
    pub(crate) program: &'static str,
    pub(crate) version: KubernetesVersion,
    /// The signed plan allows only packages with these SHA-256 digests. If the list is empty, any
    /// package is allowed.
    pub(crate) digests: Vec<String>,
}

#[async_trait]
impl StepRunner for InstallPackages {
    /// The step is done if all of these conditions hold:
    /// - All packages have the target version.
    /// - The installed program reports this version.
    ///
    /// If the step is only partly done, this method logs why. The return value has no field for a
    /// reason.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let version = self.version;
        let now = cx.timed(TimeSpent::Child, PackageState::now(&cx.host)).await?;
        let before = self.before(cx).await?;
        let names = self.present(&before);
        let installed = now.installed_of(&names);
        let at_version = |(_, found): &(String, String)| kubernetes_version(found) == Some(version);
        if installed.len() == names.len() && installed.iter().all(at_version) {
            // Also run the installed program. If it cannot be run, its package is damaged.
            let reported = cx.host.packages.binary_version(self.program);
            let reported = cx.timed(TimeSpent::Child, reported).await;
            if reported.as_ref().is_ok_and(|reported| *reported == version) {
                cx.timed(TimeSpent::Child, cx.host.packages.make_durable()).await?;
                return Ok(Observed::Done);
            }
            let reported = reported.map_or_else(
                |error| format!("does not report its version. Cause: {error}"),
                |reported| format!("reports {reported}"),
            );
            let line =
                format!("the {0} package has version {version}, but the {0} binary {reported}", self.program);
            cx.reporter.line(cx.step, &line);
        } else if before.installed_of(&names) == installed {
            return Ok(Observed::Absent);
        } else {
            let installed: Vec<String> =
                installed.iter().map(|(name, found)| format!("{name} {found}")).collect();
            let whole = if installed.is_empty() { "none".to_owned() } else { installed.join(", ") };
            let line = format!(
                "the installation of {version} is incomplete. Note: These packages are whole: {whole}"
            );
            cx.reporter.line(cx.step, &line);
        }
        Ok(Observed::Partial)
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        Ok(serde_json::to_value(self.before(cx).await?)?)
    }

    /// Repairs any interrupted installation and installs the requested version. Packages that were
    /// on hold before the step are put on hold again.
    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        Backup::require(cx).await?;
        let before: PackageState = serde_json::from_value(pre.clone())?;
        let (names, packages) = (self.present(&before), &cx.host.packages);
        if names.is_empty() {
            return Err(StepFailure::Refused(format!(
                "on {}, the package {} is not installed, so the package manager cannot upgrade it. \
                 Hint: Install the package, then make a new plan",
                cx.node,
                self.names.join(" or ")
            )));
        }
        let held = held(cx, &names).await?;
        cx.timed(TimeSpent::Child, async {
            packages.repair(&cx.permit()?, cx).await?;
            if self.digests.is_empty() {
                return Ok(packages.install(&cx.permit()?, &names, self.version, &held, cx).await?);
            }
            // Download again, because the package lists or the downloaded files may have changed
            // since the node was prepared.
            packages.download(self.version, cx).await?;
            let missing = signed_packages::missing(&cx.host, &names, self.version).await?;
            signed_packages::check(&cx.host, &missing, self.version, &self.digests).await?;
            if missing.is_empty() {
                return Ok(());
            }
            Ok(packages.install_downloaded(&cx.permit()?, &missing, self.version, &held, cx).await?)
        })
        .await
    }

    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        let before: PackageState = serde_json::from_value(pre.clone())?;
        restore(cx, &before, self.names).await
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}

impl InstallPackages {
    /// Returns the packages that the node had before the plan's first change, as recorded in the
    /// node's backup. If there is no backup yet, the plan has changed nothing, so this function
    /// returns the current packages.
    async fn before(&self, cx: &Context) -> Result<PackageState, StepFailure> {
        Ok(match Backup::find(cx).await? {
            Some(backup) => PackageState::before(cx, &backup).await?,
            None => cx.timed(TimeSpent::Child, PackageState::now(&cx.host)).await?,
        })
    }

    /// Returns the packages to upgrade. The step adds no packages, so the list contains only
    /// packages that were already installed.
    fn present(&self, before: &PackageState) -> Vec<&'static str> {
        self.names.iter().copied().filter(|name| before.installed.contains_key(*name)).collect()
    }
}

/// During a rollback, reinstalls the previous package versions. Does so even if they look
/// unchanged, because an installation from before the agent restarted may still be running. The
/// reinstallation waits for the package manager's lock, so it runs last.
pub(crate) async fn restore(cx: &Context, before: &PackageState, names: &[&str]) -> Result<(), StepFailure> {
    let (installed, held) = (before.installed_of(names), held(cx, names).await?);
    if let Some(version) = installed.iter().find_map(|(_, version)| kubernetes_version(version)) {
        switch_repository::switch_to(cx, version).await?;
    }
    let packages = &cx.host.packages;
    cx.timed(TimeSpent::Child, async {
        packages.repair(&cx.permit()?, cx).await?;
        packages.reinstall(&cx.permit()?, &installed, &held, cx).await
    })
    .await?;
    Ok(())
}

/// The holds as they are now, because an operator may have changed them since the backup.
async fn held(cx: &Context, names: &[&str]) -> Result<Vec<String>, StepFailure> {
    let mut held = cx.timed(TimeSpent::Child, cx.host.packages.held()).await?;
    held.retain(|name| names.contains(&name.as_str()));
    Ok(held)
}
