//! Installs exact package versions. If a package was held (`apt-mark hold` or similar) before the
//! installation, the step holds it again afterwards.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::backup::packages::PackageState;
use liftlock_proto::version::KubernetesVersion;

use super::{signed_packages, switch_repository};

/// Extracts the Kubernetes version from a package's version, such as `1.19.7-00`, `1.31.2-1.1` or
/// `0:1.31.2-1.1`. For example, `1.19.7-00` gives `v1.19.7`.
pub(super) fn kubernetes_version(package_version: &str) -> Option<KubernetesVersion> {
    let upstream = package_version.split_once(':').map_or(package_version, |(_, rest)| rest);
    upstream.split('-').next()?.parse().ok()
}

/// The step that installs one or more packages at once, such as kubelet and kubectl.
pub(super) struct InstallPackages {
    pub(super) names: &'static [&'static str],
    /// A program from one of the packages. After the installation, it must report the target
    /// version.
    pub(super) program: &'static str,
    pub(super) version: KubernetesVersion,
    /// The signed plan allows only packages with these SHA-256 digests. If the list is empty, any
    /// package is allowed.
    pub(super) digests: Vec<String>,
}

#[async_trait]
impl StepRunner for InstallPackages {
    /// The step is done if all of these conditions hold:
    /// - All packages have the target version.
    /// - The installed program reports this version.
    /// - The set of held packages is unchanged.
    ///
    /// If the step is only partly done, this method logs why. The return value has no field for a
    /// reason.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let version = self.version;
        let now = cx.timed(TimeSpent::Child, PackageState::now(&cx.host)).await?;
        let before = self.before(cx).await?;
        let names = self.present(&before);
        let of = |state: &PackageState| (state.installed_of(&names), state.held_of(&names));
        let (installed, held) = of(&now);
        let at_version = |(_, found): &(String, String)| kubernetes_version(found) == Some(version);
        if installed.len() == names.len()
            && installed.iter().all(at_version)
            && held == before.held_of(&names)
        {
            // Also run the installed program. If it cannot be run, its package is damaged.
            let reported = cx.host.packages.binary_version(self.program);
            let reported = cx.timed(TimeSpent::Child, reported).await;
            if reported.as_ref().is_ok_and(|reported| *reported == version) {
                return Ok(Observed::Done);
            }
            let reported = reported.map_or_else(
                |error| format!("does not report its version. Cause: {error}"),
                |reported| format!("reports {reported}"),
            );
            let line =
                format!("the {0} package has version {version}, but the {0} binary {reported}", self.program);
            cx.reporter.line(cx.step, &line);
        } else if of(&before) == of(&now) {
            return Ok(Observed::Absent);
        } else {
            let installed: Vec<String> =
                installed.iter().map(|(name, found)| format!("{name} {found}")).collect();
            let listed = |each: &[String]| if each.is_empty() { "none".to_owned() } else { each.join(", ") };
            let line = format!(
                "the installation of {version} is incomplete: a package has the wrong version, or its hold \
                 (version lock) has changed. Note: The installed packages are {}. Packages on hold: {}",
                listed(&installed),
                listed(&held)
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
        let held = before.held_of(&names);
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
pub(super) async fn restore(cx: &Context, before: &PackageState, names: &[&str]) -> Result<(), StepFailure> {
    let (installed, held) = (before.installed_of(names), before.held_of(names));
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

/// The retry policy for steps that use the package manager. An attempt can fail because another run
/// of the package manager holds the lock. A user or an earlier agent process may have started that
/// run.
pub(super) const RETRY: StepPolicy = StepPolicy { attempts: 4, pause: Duration::from_secs(15) };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_version_is_read_from_a_package_version() {
        let version = Some(KubernetesVersion::new(1, 31, 2));
        for text in ["1.31.2-1.1", "1.31.2-00", "0:1.31.2-1.1", "1.31.2"] {
            assert_eq!(kubernetes_version(text), version, "{text}");
        }
        assert_eq!(kubernetes_version("1.31.20-1.1"), Some(KubernetesVersion::new(1, 31, 20)));
        assert_eq!(kubernetes_version("1.31.2~rc1-1"), None);
    }
}
