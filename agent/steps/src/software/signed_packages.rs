//! Compares downloaded packages with the digests in a signed plan. This prevents a repository from
//! swapping the packages after the operator has checked them.

use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{Host, HostResult};
use liftlock_agent_node::packages::checksum::sha256_of;
use liftlock_proto::argv::KUBERNETES_PACKAGES;
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use super::packages::kubernetes_version;

/// Returns the packages in `names` that are not installed at `version`. The package manager
/// downloads only these packages.
pub(crate) async fn missing<'a>(
    host: &Host,
    names: &[&'a str],
    version: KubernetesVersion,
) -> HostResult<Vec<&'a str>> {
    let installed = host.packages.installed().await?;
    let has = |name: &str| installed.get(name).and_then(|found| kubernetes_version(found)) == Some(version);
    Ok(names.iter().copied().filter(|name| !has(name)).collect())
}

/// Fails unless the SHA-256 of each of these downloaded packages is in `digests`.
pub(crate) async fn check(
    host: &Host,
    names: &[&str],
    version: KubernetesVersion,
    digests: &[String],
) -> Result<(), StepFailure> {
    for name in names {
        let file = host.packages.downloaded(name, version).await?;
        let found = sha256_of(host.files.as_ref(), &file).await?.unwrap_or_default();
        if !digests.contains(&found) {
            return Err(StepFailure::Refused(format!(
                "refusing to install the package {file}: the signed plan does not list its SHA-256 {found}. \
                 Hint: Check where the package came from. If it is genuine, run `liftlock abort`. Then add \
                 the SHA-256 to the file that you give with --package-digests, and apply the plan again"
            )));
        }
    }
    Ok(())
}

/// Called after each preparation step. After `fetch-packages`, checks the downloaded packages
/// against `digests`, before the agent runs any program from them. Does nothing if `digests` is
/// empty.
///
/// `all` lists the node's preparation steps. If they include `pull-images`, the kubeadm package is
/// always checked, because that step runs the downloaded kubeadm.
pub async fn after_preparation(
    host: &Host,
    step: &Step,
    all: &[Step],
    digests: &[String],
) -> Result<(), StepFailure> {
    let (&Step::FetchPackages { version }, false) = (step, digests.is_empty()) else { return Ok(()) };
    let installed = host.packages.installed().await?;
    let mut names = missing(host, &KUBERNETES_PACKAGES, version).await?;
    names.retain(|name| installed.contains_key(*name));
    // The agent runs the downloaded kubeadm to list the images. So check the kubeadm package even
    // if the same version is already installed.
    if all.iter().any(|step| matches!(step, Step::PullImages { .. })) && !names.contains(&"kubeadm") {
        names.push("kubeadm");
    }
    check(host, &names, version, digests).await
}
