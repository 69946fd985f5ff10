//! dnf's commands. They work with dnf 4 and dnf 5.

use super::{Argv, PackageCommands, RpmCommands, argv, with_version};
use crate::version::KubernetesVersion;

/// The package manager of Red Hat Enterprise Linux and its relatives.
#[derive(Debug, Clone, Copy)]
pub struct Dnf;

/// The option that makes dnf ignore the line `exclude=kubelet kubeadm kubectl` in the repository's
/// file. That line prevents accidental upgrades, but Liftlock upgrades these packages on purpose.
///
/// The option lists several values, so that it works with both dnf 4 and dnf 5. dnf 4 needs the
/// value `all`. dnf 5 needs two values: `main` for the main configuration file, and `?*` for every
/// repository. With a plain `*`, dnf 5 would also ignore the locks that the `versionlock` plugin
/// sets.
const NO_EXCLUDES: &str = "--setopt=disable_excludes=all,main,?*";

fn dnf(verb: &str) -> Argv {
    argv(&["dnf", verb, "--assumeyes", NO_EXCLUDES])
}

impl PackageCommands for Dnf {
    /// Updates the package lists. Fails if a repository does not answer. With `repo_gpgcheck=1`,
    /// dnf asks before it imports the key that the repository's file names.
    fn refresh(&self) -> Argv {
        argv(&["dnf", "makecache", "--refresh", "--assumeyes", "--setopt=skip_if_unavailable=0"])
    }

    fn fetch(&self, packages: &[&str], version: KubernetesVersion, folder: &str) -> Argv {
        [self.downloading(dnf("install"), folder), with_version(packages, "-", &version.bare())].concat()
    }

    fn install(&self, packages: &[&str], version: KubernetesVersion) -> Argv {
        [dnf("install"), with_version(packages, "-", &version.bare())].concat()
    }
}

impl RpmCommands for Dnf {
    fn version(&self) -> Argv {
        argv(&["dnf", "--version"])
    }

    /// Makes dnf read the repository files in `folder`. `_cache` is unused, because dnf needs no
    /// separate cache folder. dnf names each cache after the address of its repository, so
    /// different repositories never share a cache.
    fn with_repositories(&self, mut argv: Argv, folder: &str, _cache: &str) -> Argv {
        argv.push(format!("--setopt=reposdir={folder}"));
        argv
    }

    fn query(&self, packages: &[&str]) -> Argv {
        // The format contains a literal tab character, because dnf 5 understands no escape sequence
        // except `\n`.
        let format = "--queryformat=%{name}\t%{version}-%{release}\\n";
        let query = argv(&["dnf", "repoquery", "--quiet", "--cacheonly", NO_EXCLUDES, format]);
        [query, argv(packages)].concat()
    }

    fn exact(&self, package: &str, version: &str, again: bool) -> Argv {
        [dnf(if again { "reinstall" } else { "install" }), with_version(&[package], "-", version)].concat()
    }

    fn files(&self, files: &[String], again: bool) -> Argv {
        let install = dnf(if again { "reinstall" } else { "install" });
        [install, argv(&["--disablerepo=*"]), files.to_vec()].concat()
    }

    fn downloading(&self, install: Argv, folder: &str) -> Argv {
        // dnf 5 has no `--downloaddir`. The setting `destdir` works in both dnf 4 and dnf 5.
        [install, argv(&["--downloadonly", &format!("--setopt=destdir={folder}")])].concat()
    }

    fn downloaded_files(&self, files: &[String]) -> Argv {
        [dnf("install"), files.to_vec()].concat()
    }

    fn with_excludes(&self, mut argv: Argv) -> Argv {
        argv.retain(|arg| arg != NO_EXCLUDES);
        argv
    }
}

/// `dnf upgrade` of all packages but these, and those that the operator excludes.
pub fn dnf_update_system(except: &[&str]) -> Argv {
    argv(&["dnf", "upgrade", "--assumeyes", &format!("--exclude={}", except.join(","))])
}

/// `dnf needs-restarting`: exits with 1 if the machine needs a reboot. A plug-in provides it.
pub fn dnf_needs_reboot() -> Argv {
    argv(&["dnf", "--disablerepo=*", "needs-restarting", "--reboothint"])
}
