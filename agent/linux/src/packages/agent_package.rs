//! The package of the agent itself. The node's package manager upgrades it from the repositories
//! that the operator has configured.
//!
//! Liftlock respects a hold or an exclusion that the operator has set for the agent's package. In
//! contrast, it upgrades the packages of Kubernetes even if they are on hold or excluded.

use std::cmp::Ordering;
use std::sync::Arc;

use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::{Host, HostError, HostResult, Silent};
use liftlock_proto::argv::{self, PackageCommands as _};
use liftlock_proto::packages::{PackageFormat, is_version};
use liftlock_proto::v1::{AgentPackage, DescribeAgentPackage};

use super::build_order::compare;
use super::locks::WaitingForLocks;
use super::manager::{INSTALL, QUERY_TIMEOUT, REFRESH};
use super::output;
use super::rpm::Installer;
use super::system::rpm_installer;

/// The name of the agent's package.
const NAME: &str = "liftlock-agent";

/// The agent's package as it is installed on this node.
struct InstalledPackage {
    commands: WaitingForLocks,
    /// Which package manager installed the agent's package: `Some` for dnf or zypper, `None` for
    /// apt.
    installer: Option<&'static Installer>,
    version: String,
}

/// Returns the installed version of the agent's package. If the package manager offers a newer
/// version, returns that version too.
pub async fn describe(host: &Host, wanted: &DescribeAgentPackage) -> HostResult<AgentPackage> {
    let own = InstalledPackage::find(host).await?;
    if wanted.refresh {
        let refresh =
            own.installer.map_or_else(|| argv::Apt.refresh(), |installer| installer.commands.refresh());
        own.commands.run_undisturbing("liftlock-agent-refresh", &refresh, REFRESH, &Silent).await?;
    }
    let offered = own.offered(&wanted.version).await?.unwrap_or_default();
    Ok(AgentPackage { installed: own.version, offered })
}

/// Installs `version` of the agent's package. `version` must be a version that [`describe`] has
/// found.
///
/// This function returns only on failure. A successful installation restarts the agent, which ends
/// this process before the package manager exits.
pub async fn upgrade(host: &Host, idle: &Idle, version: &str) -> HostError {
    match install(host, idle, version).await {
        Err(error) => error,
        Ok(()) => malformed(&format!(
            "version {version} is installed, but the service has not restarted. Hint: Run `systemctl \
             restart liftlock-agent` on this node"
        )),
    }
}

async fn install(host: &Host, idle: &Idle, version: &str) -> HostResult<()> {
    let own = InstalledPackage::find(host).await?;
    // Only a version that the package manager offers may be passed to the install command.
    let Some(version) = own.offered(version).await? else {
        return Err(malformed(&format!("the package manager no longer offers version {version}")));
    };
    tracing::info!(
        from = own.version,
        to = version,
        "upgrading the agent's own package; this will restart the agent"
    );
    let Some(installer) = own.installer else {
        return own.commands.upgrade_agent(idle, &argv::apt_upgrade(NAME, &version), INSTALL).await;
    };
    let argv = installer.commands.with_excludes(installer.commands.exact(NAME, &version, false));
    (installer.end)(own.commands.upgrade_agent(idle, &argv, INSTALL).await, &Silent)
}

impl InstalledPackage {
    /// Finds the agent's installed package, and the package manager that has installed it.
    async fn find(host: &Host) -> HostResult<Self> {
        let commands = WaitingForLocks::for_queries(Arc::clone(&host.commands));
        // Treat a failed query as "not installed by this package manager". A query fails if dpkg or
        // rpm is missing, or if dpkg does not know the package.
        let by_dpkg = commands.read(&argv::dpkg_query(NAME), QUERY_TIMEOUT).await.unwrap_or_default();
        let by_rpm = if by_dpkg.is_empty() {
            commands.read(&argv::rpm_query(NAME), QUERY_TIMEOUT).await.unwrap_or_default()
        } else {
            String::new()
        };
        if by_dpkg.is_empty() && by_rpm.is_empty() {
            return Err(malformed(
                "the agent was not installed by a package manager. Hint: Install the agent's package by \
                 hand first",
            ));
        }
        let (installer, mut versions) = if by_rpm.is_empty() {
            (None, output::installed(&by_dpkg))
        } else {
            let installer = rpm_installer(host.files.as_ref(), &host.layout).await?;
            (Some(installer), output::installed_once(&by_rpm))
        };
        let version = versions.remove(NAME).ok_or_else(|| {
            malformed(
                "the package's installation is incomplete. Hint: Make sure that no package manager is still \
                 running on this node, then complete the installation yourself. On a node with apt, run \
                 `dpkg --configure -a`",
            )
        })?;
        Ok(Self { commands, installer, version })
    }

    /// Returns the version to which the agent's package can be upgraded. `wanted` is the requested
    /// version. If `wanted` is empty, the package manager's preferred version is used. Returns
    /// `None` if that version is not offered or is not newer than the installed one. Fails if an
    /// upgrade is available but the package is on hold.
    async fn offered(&self, wanted: &str) -> HostResult<Option<String>> {
        let (format, versions) = match self.installer {
            None => {
                let policy = self.commands.read(&argv::apt_policy(NAME), QUERY_TIMEOUT).await?;
                (PackageFormat::Deb, allowed_by_apt(&policy))
            }
            Some(installer) => {
                let query = installer.commands.with_excludes(installer.commands.query(&[NAME]));
                let rows = (installer.rows)(self.commands.read(&query, QUERY_TIMEOUT).await)?;
                let own = rows.into_iter().filter(|(name, _)| name == NAME);
                let mut versions: Vec<String> = own.map(|(_, version)| version).collect();
                versions.sort_by(|one, other| compare(PackageFormat::Rpm, other, one));
                (PackageFormat::Rpm, versions)
            }
        };
        let found = versions.into_iter().find(|version| wanted.is_empty() || is_version(version, wanted));
        let newer = found.filter(|version| compare(format, version, &self.version) == Ordering::Greater);
        if newer.is_some() && self.is_held().await? {
            return Err(malformed(
                "there is a newer version, but the package is on hold. Hint: To allow the upgrade, run \
                 `apt-mark unhold liftlock-agent` on the node",
            ));
        }
        Ok(newer)
    }

    /// Whether the agent's package is on hold. apt still lists newer versions of a held package,
    /// but refuses to install them.
    async fn is_held(&self) -> HostResult<bool> {
        if self.installer.is_some() {
            return Ok(false);
        }
        let held = self.commands.read(&argv::apt_showhold(&[NAME]), QUERY_TIMEOUT).await?;
        Ok(!held.trim().is_empty())
    }
}

/// Parses the output of `apt-cache policy` and returns the versions, with apt's candidate first.
/// Leaves out versions that are pinned to a negative priority.
fn allowed_by_apt(policy: &str) -> Vec<String> {
    let (head, table) = policy.split_once("Version table:").unwrap_or((policy, ""));
    let preferred = head.lines().filter_map(|line| line.trim().strip_prefix("Candidate: "));
    let versions = table.lines().filter_map(|line| {
        let mut words = line.split_whitespace().filter(|word| *word != "***");
        let (version, priority) = (words.next()?, words.next()?.parse::<i32>().ok()?);
        (priority >= 0).then_some(version)
    });
    preferred.filter(|version| *version != "(none)").chain(versions).map(str::to_owned).collect()
}

fn malformed(why: &str) -> HostError {
    HostError::Malformed { what: format!("cannot upgrade the package {NAME}"), why: why.to_owned() }
}

#[cfg(test)]
mod tests {
    use liftlock_testing::recorded;

    use super::*;
    use crate::packages::testing::{run, twin};
    use crate::testing::commands;

    /// apt's repository offers the versions 0.1.0, 0.2.0 and 0.3.0, but an apt pin forbids
    /// installing 0.3.0.
    const POLICY: &str = "liftlock-agent:
  Installed: 0.1.0-1
  Candidate: 0.2.0-1
  Version table:
     0.3.0-1 -1
        500 https://packages.example ./ Packages
     0.2.0-1 500
        500 https://packages.example ./ Packages
 *** 0.1.0-1 100
        100 /var/lib/dpkg/status
";

    /// Calls `describe` on a simulated node, and returns the result. `by_dnf` says whether the
    /// agent's package was installed with dnf instead of apt. `held` is the output of `apt-mark
    /// showhold`.
    fn described(by_dnf: bool, held: &'static str, wanted: &str) -> HostResult<AgentPackage> {
        let twin = twin();
        let commands =
            commands(move |argv, _| match argv[0].as_str() {
                "dpkg-query" if !by_dnf => Ok("liftlock-agent\t0.1.0-1\tii \n".to_owned()),
                "apt-cache" => Ok(POLICY.to_owned()),
                "apt-mark" => Ok(held.to_owned()),
                "rpm" => Ok("liftlock-agent\t0.1.0-1\n".to_owned()),
                "dnf" => Ok("liftlock-agent\t0.1.0-1\n\nliftlock-agent\t0.10.0-1\nliftlock-agent\t0.2.0-1\n"
                    .to_owned()),
                _ => Err(malformed("it is unknown")),
            });
        let host = Host { commands, ..twin.host("cp1") };
        let wanted = DescribeAgentPackage { refresh: false, version: wanted.to_owned() };
        run(&twin, describe(&host, &wanted))
    }

    /// The test also requests specific versions. The agent must then offer exactly the requested
    /// version, or no version at all.
    #[test]
    fn agent_selects_the_newest_installable_version_of_its_own_package_by_default() {
        for (by_dnf, wanted, offered) in [
            (false, "", "0.2.0-1"),
            (false, "0.2.0", "0.2.0-1"),
            (false, "0.1.0", ""),
            (false, "0.3.0", ""),
            (true, "", "0.10.0-1"),
            (true, "0.2.0-1", "0.2.0-1"),
            (true, "0.1.0", ""),
        ] {
            let found = described(by_dnf, "", wanted).unwrap();
            assert_eq!(
                (found.installed.as_str(), found.offered.as_str()),
                ("0.1.0-1", offered),
                "{wanted:?}"
            );
        }
    }

    #[test]
    fn agent_package_on_hold_is_not_offered_for_an_upgrade() {
        let why = described(false, "liftlock-agent\n", "").unwrap_err().to_string();
        assert!(why.contains("`apt-mark unhold liftlock-agent`"), "{why}");
        let without_newer = described(false, "liftlock-agent\n", "0.1.0").unwrap();
        assert_eq!(without_newer.offered, "");
    }

    #[test]
    fn parser_of_apt_cache_policy_returns_the_candidate_version_first() {
        let versions = allowed_by_apt(recorded!("apt/policy-kubeadm"));
        assert_eq!(versions, ["1.20.2-00", "1.20.2-00", "1.19.7-00"]);
        assert_eq!(allowed_by_apt("x:\n  Installed: 1\n  Candidate: (none)\n  Version table:\n"), [""; 0]);
    }
}
