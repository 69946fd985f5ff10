//! Finds the package of the container runtime, and the build that shall replace it.

use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{Build, Host, HostResult};
use liftlock_agent_node::packages::minor::{
    PerMinorSource, Project, minors_of, sources_of, switched_to_minor,
};
use liftlock_proto::maintenance::{WantedRuntime, release_numbers};
use liftlock_proto::v1::RuntimeOffer;
use liftlock_proto::version::KubernetesVersion;

use crate::progress::waiting::some_of;

/// The packages of containerd: Docker's, the distributions', and Microsoft's.
pub(crate) const CONTAINERD: [&str; 3] = ["containerd.io", "containerd", "moby-containerd"];
pub(crate) const CRI_O: &str = "cri-o";

/// Where containerd's own archive puts it. systemd then prefers the archive's unit to the package's.
const FROM_AN_ARCHIVE: &str = "/usr/local/bin/containerd";

/// The package of the runtime that the kubelet uses.
pub(crate) async fn installed(host: &Host) -> Result<Build, StepFailure> {
    find(host).await?.ok_or_else(|| {
        StepFailure::Refused(format!(
            "this node's runtime comes from none of the packages {}, {CRI_O}. Hint: Upgrade it with the tool that \
             has installed it, or with a hook",
            CONTAINERD.join(", ")
        ))
    })
}

async fn find(host: &Host) -> HostResult<Option<Build>> {
    let running = host.runtime.status().await?;
    let names: &[&str] = match running.name.as_str() {
        "containerd" => &CONTAINERD,
        CRI_O => &[CRI_O],
        _ => &[],
    };
    let Some(build) = host.system_packages.first_installed(names).await? else { return Ok(None) };
    let is_unused = release_numbers(&build.version) != release_numbers(&running.version)
        && build.name != CRI_O
        && host.files.exists(&host.layout.at(FROM_AN_ARCHIVE)).await?;
    Ok((!is_unused).then_some(build))
}

/// What the package lists offer for the node's runtime. Fails if the runtime or the package manager does
/// not answer.
pub async fn runtime_offer(host: &Host) -> HostResult<RuntimeOffer> {
    let Some(build) = find(host).await? else { return Ok(RuntimeOffer::default()) };
    let mut versions = Vec::new();
    if sources(host, &build).await?.is_empty() {
        let newer = host.system_packages.newer_than(&build).await?;
        versions.extend([build.version].into_iter().chain(newer.into_iter().map(|build| build.version)));
    }
    Ok(RuntimeOffer { package: build.name, versions })
}

/// The systemd service that this package installs.
pub(crate) fn service(build: &Build) -> &'static str {
    if build.name == CRI_O { "crio" } else { "containerd" }
}

/// The files that name this runtime's repository, if each minor has its own.
pub(crate) async fn sources(host: &Host, build: &Build) -> HostResult<Vec<PerMinorSource>> {
    if build.name != CRI_O {
        return Ok(Vec::new());
    }
    sources_of(Project::CriO, host.files.as_ref(), &host.layout).await
}

/// The runtime that a plan asks for.
pub(crate) struct Target {
    pub(crate) runtime: WantedRuntime,
    pub(crate) version: KubernetesVersion,
}

impl Target {
    /// The `sources` that must change, with their new content. They never go to an earlier minor.
    pub(crate) fn switched(&self, sources: &[PerMinorSource]) -> Vec<PerMinorSource> {
        let named = match &self.runtime {
            WantedRuntime::Release(numbers) => numbers.get(1).and_then(|minor| u16::try_from(*minor).ok()),
            WantedRuntime::Present | WantedRuntime::Latest => None,
        };
        switched_to_minor(
            sources,
            minors_of(sources).into_iter().fold(named.unwrap_or(self.version.minor), u16::max),
        )
    }

    /// The newest fitting build in the package lists. That may be the `installed` one.
    pub(crate) async fn build(&self, host: &Host, installed: &Build) -> Result<Build, StepFailure> {
        let builds = [vec![installed.clone()], host.system_packages.newer_than(installed).await?].concat();
        builds.iter().rfind(|build| self.runtime.admits(&build.version)).cloned().ok_or_else(|| {
            let known: Vec<String> = builds.iter().rev().map(|build| build.version.clone()).collect();
            StepFailure::Refused(format!(
                "this node's repositories do not offer {} {}. Note: The node knows {}. Hint: Add a repository \
                 that has this version, or plan with another --runtime",
                installed.name, self.runtime, some_of(&known)
            ))
        })
    }
}
