//! zypper's commands.

use super::{Argv, PackageCommands, RpmCommands, argv, with_version};
use crate::version::KubernetesVersion;

/// The package manager of openSUSE and SUSE Linux Enterprise.
#[derive(Debug, Clone, Copy)]
pub struct Zypper;

/// This option hides all repositories from zypper. It points zypper to a repository folder that
/// never exists.
const NO_REPOSITORIES: &str = "--reposd-dir=/var/lib/liftlock/no-repositories";

/// The first arguments of every `zypper install` command. They include `--oldpackage`, which allows
/// downgrades. Without this option, zypper would skip a downgrade and still report success.
fn install() -> Argv {
    argv(&["zypper", "--non-interactive", "--no-refresh", "install", "--no-recommends", "--oldpackage"])
}

impl PackageCommands for Zypper {
    fn refresh(&self) -> Argv {
        argv(&["zypper", "--non-interactive", "refresh"])
    }

    fn fetch(&self, packages: &[&str], version: KubernetesVersion, folder: &str) -> Argv {
        [self.downloading(install(), folder), with_version(packages, "=", &version.bare())].concat()
    }

    fn install(&self, packages: &[&str], version: KubernetesVersion) -> Argv {
        [install(), with_version(packages, "=", &version.bare())].concat()
    }
}

impl RpmCommands for Zypper {
    fn version(&self) -> Argv {
        argv(&["zypper", "--version"])
    }

    /// Makes zypper read the repository files in `folder` and keep its cache in `cache`. Each minor
    /// version needs its own `cache` folder. The reason is that zypper names a cache after the
    /// repository, and the repository has the same name for all minor versions.
    fn with_repositories(&self, mut argv: Argv, folder: &str, cache: &str) -> Argv {
        argv.splice(1..1, [format!("--reposd-dir={folder}"), format!("--cache-dir={cache}")]);
        argv
    }

    fn query(&self, packages: &[&str]) -> Argv {
        let search = argv(&["zypper", "--non-interactive", "--quiet", "--no-refresh", "search"]);
        [search, argv(&["--details", "--match-exact", "--type=package"]), argv(packages)].concat()
    }

    fn exact(&self, package: &str, version: &str, again: bool) -> Argv {
        let mut argv = install();
        argv.extend(again.then(|| "--force".to_owned()));
        argv.push(format!("{package}={version}"));
        argv
    }

    fn downloading(&self, mut install: Argv, folder: &str) -> Argv {
        // zypper takes no option after the first package.
        let last_option = install.iter().rposition(|argument| argument.starts_with("--")).unwrap_or_default();
        install.insert(last_option + 1, "--download-only".to_owned());
        install.insert(1, format!("--pkg-cache-dir={folder}"));
        install
    }

    fn downloaded_files(&self, files: &[String]) -> Argv {
        [install(), files.to_vec()].concat()
    }

    fn files(&self, files: &[String], again: bool) -> Argv {
        let mut argv = install();
        argv.insert(1, NO_REPOSITORIES.to_owned());
        argv.extend(again.then(|| "--force".to_owned()));
        // Unsigned packages are allowed here, because the agent has already verified the package
        // files against the checksums in their folder.
        argv.push("--allow-unsigned-rpm".to_owned());
        argv.extend(files.iter().cloned());
        argv
    }
}

/// `zypper list-updates`: prints a table of the packages that have an update.
pub fn zypper_list_updates() -> Argv {
    argv(&["zypper", "--non-interactive", "--quiet", "--no-refresh", "list-updates"])
}

/// `zypper update` of these packages. Without any, it would update all.
pub fn zypper_update(packages: &[&str]) -> Argv {
    [argv(&["zypper", "--non-interactive", "--no-refresh", "update", "--no-recommends"]), argv(packages)]
        .concat()
}

/// `zypper needs-rebooting`: exits with 102 if the machine needs a reboot.
pub fn zypper_needs_reboot() -> Argv {
    argv(&["zypper", "needs-rebooting"])
}
