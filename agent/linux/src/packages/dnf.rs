//! Supports dnf 4 and 5.
//!
//! Kubernetes' documentation recommends `exclude=kubelet kubeadm kubectl …` in the repository file,
//! to prevent accidental upgrades. Liftlock does not remove this setting from the file. Instead it
//! passes an option that makes dnf ignore the setting.
//!
//! dnf caches a repository's metadata by the repository's URL. So the agent can download the
//! metadata for another minor version in advance. When the node's repository files later point to
//! that version, dnf reuses the cached metadata.

use liftlock_agent_host::{HostError, HostResult};
use liftlock_proto::argv;
use liftlock_proto::packages::PackageManager;

use super::output::{self, Rows};
use super::rpm::Installer;

pub(super) static DNF: Installer = Installer {
    manager: PackageManager::Dnf,
    commands: &argv::Dnf,
    repositories: "/etc/yum.repos.d",
    looks_at_all: true,
    admit,
    rows,
    end: |ended, _| ended,
};

/// Refuses versions other than 4 and 5. dnf 4 prints `4.14.0`, dnf 5 prints `dnf5 version 5.2.6.2`.
fn admit(version: &str) -> HostResult<()> {
    let first_line = version.lines().next().unwrap_or_default().trim();
    let number = first_line.strip_prefix("dnf5 version ").unwrap_or(first_line);
    if matches!(number.split('.').next(), Some("4" | "5")) {
        return Ok(());
    }
    Err(HostError::Malformed {
        what: "cannot use this node's dnf".to_owned(),
        why: format!(
            "`dnf --version` prints {first_line:?}, but Liftlock supports only dnf 4 and 5. Hint: Create a \
             link named `dnf` that points to dnf 4 or 5. Then put the link's folder at the start of the \
             setting `path` in /etc/liftlock/agent.toml"
        ),
    })
}

pub(super) fn rows(answer: HostResult<String>) -> HostResult<Rows> {
    Ok(output::rows(&answer?).map(|(name, version)| (name.to_owned(), version.to_owned())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    // Invariant: PKG-8
    #[test]
    fn only_dnf_4_and_5_are_accepted() {
        for text in [
            "4.14.0\n  Installed: dnf-0:4.14.0-8.el9.noarch\n",
            "dnf5 version 5.2.6.2\ndnf5 plugin API version 2.0\n",
        ] {
            admit(text).unwrap();
        }
        for text in ["dnf6 version 6.0.0\n", "3.7.1\n", "40.1\n", ""] {
            let first_line = text.lines().next().unwrap_or_default();
            let why = admit(text).unwrap_err().to_string();
            assert!(why.contains(first_line) && why.contains("dnf 4 and 5"), "{why}");
        }
    }
}
