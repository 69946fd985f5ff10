//! rpm's commands, and the differences between the package managers that use rpm.

use super::{Argv, PackageCommands, argv};

/// The folder for downloaded packages.
pub const RPMS: &str = "/var/lib/liftlock/rpms";

/// The commands that an rpm-based package manager needs in addition to [`PackageCommands`].
pub trait RpmCommands: PackageCommands {
    /// Prints the version of the package manager.
    fn version(&self) -> Argv;
    /// Makes a command use the repository files in `folder` instead of the machine's own. If the
    /// package manager needs a separate cache for these repositories, the command uses the folder
    /// `cache`.
    fn with_repositories(&self, argv: Argv, folder: &str, cache: &str) -> Argv;
    /// Lists the available versions of the packages, from the cached package lists.
    fn query(&self, packages: &[&str]) -> Argv;
    /// Installs an exact version of a package, even if a newer version is installed. If `again` is
    /// true, the command reinstalls the package. Use this if the package is installed but its files
    /// are missing.
    fn exact(&self, package: &str, version: &str, again: bool) -> Argv;
    /// Turns an installation into a download to `folder`.
    fn downloading(&self, install: Argv, folder: &str) -> Argv;

    /// Installs package files without any repository. If `again` is true, the command reinstalls
    /// packages that are already installed.
    fn files(&self, files: &[String], again: bool) -> Argv;
    /// Installs package files that were downloaded from a repository. Their dependencies come from
    /// the repositories.
    fn downloaded_files(&self, files: &[String]) -> Argv;
    /// Changes a command so that it respects the operator's list of excluded packages. Liftlock's
    /// other commands ignore this list, because the list may exclude the Kubernetes packages.
    fn with_excludes(&self, argv: Argv) -> Argv {
        argv
    }
}

/// `rpm --query --all`: name, version and release of the installed packages that match a pattern
/// such as `kube*`.
pub fn rpm_query(pattern: &str) -> Argv {
    argv(&["rpm", "--query", "--all", r"--queryformat=%{NAME}\t%{VERSION}-%{RELEASE}\n", pattern])
}

/// `rpm --verify`: fails if files of a package have changed or are missing.
pub fn rpm_verify(package: &str) -> Argv {
    argv(&["rpm", "--verify", "--nodeps", "--noscripts", "--noconfig", "--nomtime", package])
}

/// `rpm --query --provides`: lists the capabilities of an installed package.
pub fn rpm_provides(package: &str) -> Argv {
    argv(&["rpm", "--query", "--provides", package])
}

/// `rpm --checksig`: checks a package file against the digests that the file contains.
pub fn rpm_check(file: &str) -> Argv {
    argv(&["rpm", "--checksig", "--nosignature", file])
}

/// `rpm --erase`: removes exact package versions such as `kubeadm-1.30.4-150500.1.1`. An
/// interrupted rpm transaction can leave two versions of a package installed. Use this command only
/// in that case, to remove one of the two versions. rpm keeps the files that both versions share.
pub fn rpm_erase(packages: &[String]) -> Argv {
    [argv(&["rpm", "--erase", "--nodeps", "--noscripts", "--notriggers"]), packages.to_vec()].concat()
}

/// `rpm --install` of a package file into `folder`, with a separate rpm database. The command
/// unpacks the package without running its scripts.
pub fn rpm_extract(file: &str, folder: &str) -> Argv {
    argv(&[
        "rpm",
        "--root",
        folder,
        "--install",
        "--nodeps",
        "--noscripts",
        "--notriggers",
        "--nosignature",
        file,
    ])
}
