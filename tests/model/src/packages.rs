//! Simulates a package manager that can be interrupted at any point.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{HostError, HostResult, Lines, Packages};
use liftlock_proto::packages::PackageSource;
use liftlock_proto::version::KubernetesVersion;

use super::children::{self, Op};
use super::node::NodeTwin;
use crate::rules::manifest::images;
use crate::rules::release::{Release, version_of_package};

/// The package manager counts as failed if it prints nothing for this long.
const SILENCE: Duration = Duration::from_mins(10);

impl NodeTwin {
    /// Runs the simulated package manager. After a restart of the agent, an earlier run may still
    /// hold dpkg's lock. In that case the earlier run is finished first.
    pub(super) async fn apt(&self, what: &str, ops: Vec<Op>, lines: &dyn Lines) -> HostResult<()> {
        self.wait_for_apt()?;
        let argv = vec!["apt-get".to_owned(), what.to_owned()];
        self.child(&format!("apt-{what}"), &argv, |_, _| Ok(ops), SILENCE, lines).await
    }

    fn wait_for_apt(&self) -> HostResult<()> {
        let is_apt = |unit: &String| unit.starts_with("apt");
        if self.machine(|machine| machine.units.keys().any(is_apt))? {
            self.world(|world| children::finish(world, &self.name));
            self.machine(|machine| machine.units.retain(|unit, _| !is_apt(unit)))?;
        }
        Ok(())
    }
}

#[async_trait]
impl Packages for NodeTwin {
    async fn installed(&self) -> HostResult<BTreeMap<String, String>> {
        self.machine(|machine| {
            let is_whole =
                |name| !machine.torn_packages.contains(name) && !machine.pending_holds.contains(name);
            let configured =
                machine.packages.iter().filter(|(name, package)| package.configured && is_whole(*name));
            configured.map(|(name, package)| (name.clone(), package.version.clone())).collect()
        })
    }

    async fn present(&self) -> HostResult<BTreeMap<String, String>> {
        self.machine(|machine| {
            machine.packages.iter().map(|(name, package)| (name.clone(), package.version.clone())).collect()
        })
    }

    async fn offered(&self) -> HostResult<Vec<KubernetesVersion>> {
        Ok(self.world(|world| world.offered.clone()))
    }

    async fn installable(&self, version: KubernetesVersion) -> HostResult<bool> {
        let offered = self.world(|world| world.offered.contains(&version));
        Ok(offered && self.machine(|machine| machine.leads_to(version))?)
    }

    async fn source(&self) -> HostResult<PackageSource> {
        let split_by_minor = self.machine(|machine| !machine.listed.is_empty())?;
        Ok(PackageSource { split_by_minor, ..PackageSource::default() })
    }

    async fn refresh_from(&self, _: &Permit, _: &[Utf8PathBuf], lines: &dyn Lines) -> HostResult<()> {
        self.apt("update", vec![Op::ReadLists], lines).await
    }

    async fn held(&self) -> HostResult<Vec<String>> {
        self.machine(|machine| {
            let held = machine
                .packages
                .iter()
                .filter(|(name, package)| package.held || machine.pending_holds.contains(*name));
            held.map(|(name, _)| name.clone()).collect()
        })
    }

    async fn refresh(&self, _: &dyn Lines) -> HostResult<()> {
        Ok(())
    }

    async fn download(&self, _: KubernetesVersion, _: &dyn Lines) -> HostResult<()> {
        self.machine(|machine| match machine.left_by_download.take() {
            None => Ok(()),
            Some(space) => {
                machine.mounts.insert("/var".into(), space);
                Err(HostError::Malformed {
                    what: "the download".to_owned(),
                    why: "no space left on device".to_owned(),
                })
            }
        })?
    }

    async fn images_of(&self, version: KubernetesVersion) -> HostResult<Vec<String>> {
        Ok(self.world(|world| images(Release(version), &world.cluster.configuration())))
    }

    async fn image_archives(&self, version: KubernetesVersion) -> HostResult<Option<Vec<Utf8PathBuf>>> {
        self.machine(|machine| {
            let offline = machine.offline.as_ref()?;
            Some(vec![offline.join(format!("images-{version}.tar"))])
        })
    }

    async fn unpack_command(
        &self,
        name: &str,
        version: KubernetesVersion,
        into: &Utf8Path,
    ) -> HostResult<liftlock_proto::argv::Argv> {
        Ok(liftlock_proto::argv::dpkg_deb_extract(&format!("{name}_{version}.deb"), into.as_str()))
    }

    async fn take_archive(&self, archive: &Utf8Path) -> HostResult<Utf8PathBuf> {
        Ok(archive.to_owned())
    }

    async fn repair(&self, _: &Permit, lines: &dyn Lines) -> HostResult<()> {
        let broken: Vec<Op> = self.machine(|machine| {
            let broken = machine.packages.iter().filter(|(_, package)| !package.configured);
            broken.map(|(name, _)| Op::Configure(name.clone())).collect()
        })?;
        if broken.is_empty() { Ok(()) } else { self.apt("repair", broken, lines).await }
    }

    async fn install(
        &self,
        permit: &Permit,
        packages: &[&str],
        version: KubernetesVersion,
        held: &[String],
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let version = Release(version).package_version();
        let exact: Vec<(String, String)> =
            packages.iter().map(|package| ((*package).to_owned(), version.clone())).collect();
        self.reinstall(permit, &exact, held, lines).await
    }

    async fn downloaded(&self, package: &str, _: KubernetesVersion) -> HostResult<Utf8PathBuf> {
        let why = "the packages of a simulated node are not files".to_owned();
        Err(HostError::Malformed { what: format!("the package {package}"), why })
    }

    async fn install_downloaded(
        &self,
        permit: &Permit,
        packages: &[&str],
        version: KubernetesVersion,
        held: &[String],
        lines: &dyn Lines,
    ) -> HostResult<()> {
        self.install(permit, packages, version, held, lines).await
    }

    async fn reinstall(
        &self,
        _: &Permit,
        packages: &[(String, String)],
        held: &[String],
        lines: &dyn Lines,
    ) -> HostResult<()> {
        for (name, version) in packages {
            let version = version_of_package(version);
            if !self.machine(|machine| version.is_some_and(|version| machine.leads_to(version)))? {
                return Err(HostError::Command {
                    argv: vec!["apt-get".to_owned(), "install".to_owned()],
                    status: "exit status 100".to_owned(),
                    output: format!("E: Version '{version:?}' for '{name}' was not found"),
                });
            }
        }
        let unpack = packages.iter().map(|(name, version)| Op::Unpack(name.clone(), version.clone()));
        let configure = packages.iter().map(|(name, _)| Op::Configure(name.clone()));
        let hold_again = held.iter().map(|name| Op::Hold(name.clone()));
        self.wait_for_apt()?;
        self.machine(|machine| machine.pending_holds.extend(held.iter().cloned()))?;
        let ended = self.apt("install", unpack.chain(configure).chain(hold_again).collect(), lines).await;
        ended.and(self.make_durable().await)
    }

    async fn make_durable(&self) -> HostResult<()> {
        self.machine(|machine| machine.page_cache.packages.clear())
    }

    async fn binary_version(&self, program: &str) -> HostResult<KubernetesVersion> {
        self.machine(|machine| machine.unpacked(program))?.ok_or_else(|| HostError::Malformed {
            what: format!("`{program}`"),
            why: "it is not installed".to_owned(),
        })
    }
}
