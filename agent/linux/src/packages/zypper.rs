//! zypper, the package manager of openSUSE and SUSE Linux Enterprise.
//!
//! Liftlock respects zypper's own locks (`zypper addlock`). If a needed package is locked, zypper
//! refuses to download it. The node's upgrade then fails before anything changes.

use liftlock_agent_host::{HostError, HostResult, Lines};
use liftlock_proto::argv;
use liftlock_proto::packages::PackageManager;

use super::output::Rows;
use super::rpm::Installer;

pub(super) static ZYPPER: Installer = Installer {
    manager: PackageManager::Zypper,
    commands: &argv::Zypper,
    repositories: "/etc/zypp/repos.d",
    looks_at_all: false,
    admit: |_| Ok(()),
    rows,
    end: accept_success_codes,
};

const NOTHING_FOUND: &str = "exit status 104";

/// zypper's exit codes that mean success with a caveat. Each is paired with a description of the
/// caveat.
const SUCCESS_EXIT_CODES: [(&str, &str); 4] = [
    ("exit status 102", "the machine should be restarted"),
    ("exit status 103", "zypper itself should be restarted"),
    ("exit status 106", "a repository was skipped"),
    ("exit status 107", "the installation script of a package failed"),
];

/// The repository name that zypper shows for an installed package if no repository offers this
/// package.
const INSTALLED_ONLY: &str = "(System Packages)";

/// Parses rows such as `v | kubeadm | package | 1.31.2-150500.1.1 | x86_64 | Kubernetes`.
fn rows(answer: HostResult<String>) -> HostResult<Rows> {
    let text = match answer {
        Err(HostError::Command { status, .. }) if status == NOTHING_FOUND => String::new(),
        answer => answer?,
    };
    let row = |line: &str| {
        let fields: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, name, "package", version, _, repository] = fields.as_slice() else { return None };
        (*repository != INSTALLED_ONLY).then(|| ((*name).to_owned(), (*version).to_owned()))
    };
    Ok(text.lines().filter_map(row).collect())
}

/// The names in rows such as `v | Updates | curl | 8.0.1-1 | 8.0.1-2 | x86_64`.
pub(super) fn updatable(table: &str) -> impl Iterator<Item = &str> {
    table.lines().filter(|row| row.starts_with("v ")).filter_map(|row| Some(row.rsplit('|').nth(3)?.trim()))
}

fn accept_success_codes(ended: HostResult<()>, lines: &dyn Lines) -> HostResult<()> {
    if let Err(HostError::Command { status, .. }) = &ended
        && let Some((_, meaning)) = SUCCESS_EXIT_CODES.iter().find(|(done, _)| done == status)
    {
        lines.line(&format!("zypper finished with a warning ({status}): {meaning}"));
        return Ok(());
    }
    ended
}

#[cfg(test)]
mod tests {
    use liftlock_proto::argv::KUBERNETES_PACKAGES;
    use liftlock_proto::version::KubernetesVersion;
    use liftlock_testing::recorded;

    use super::*;
    use crate::packages::output::offered_by_all;
    use crate::testing::Printed;

    /// The result of a zypper command whose output was recorded for these tests.
    macro_rules! result {
        ($name:literal) => {
            match (recorded!($name, "status").trim(), recorded!($name).to_owned()) {
                ("0", output) => Ok(output),
                (status, output) => {
                    let status = format!("exit status {status}");
                    Err(HostError::Command { argv: Vec::new(), status, output })
                }
            }
        };
    }

    #[test]
    fn offered_versions_are_parsed_from_the_output_of_zypper() {
        let offered = |answer| offered_by_all(&rows(answer).unwrap(), &KUBERNETES_PACKAGES);
        let version = |minor, patch| KubernetesVersion::new(1, minor, patch);
        assert_eq!(offered(result!("zypper/search")), [version(30, 4), version(30, 6)]);
        assert_eq!(offered(result!("zypper/search-ahead")), [version(31, 2)], "1.30.4 is only installed");
        assert_eq!(offered(result!("zypper/search-nothing")), []);
        assert!(rows(result!("zypper/refresh-missing")).is_err());
    }

    #[test]
    fn informational_exit_codes_of_zypper_count_as_success() {
        let printed = Printed::default();
        accept_success_codes(result!("zypper/install-led").map(drop), &printed).unwrap();
        assert!(printed.take().is_empty());
        accept_success_codes(result!("zypper/install-skipped").map(drop), &printed).unwrap();
        assert!(printed.take()[0].contains("a repository was skipped"));
        for failed in [result!("zypper/install-unfound"), result!("zypper/install-locked")] {
            assert!(accept_success_codes(failed.map(drop), &printed).is_err());
        }
    }

    #[test]
    fn names_are_read_from_the_list_of_updates() {
        let table = "S | Repository | Name          | Current Version | Available Version | Arch\n\
                     --+------------+---------------+-----------------+-------------------+-------\n\
                     v | r          | containerd.io | 1.7.1-1         | 2.1.0-1           | x86_64\n";
        assert_eq!(updatable(table).collect::<Vec<_>>(), ["containerd.io"]);
    }
}
