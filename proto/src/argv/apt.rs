//! apt's and dpkg's commands.

use super::{Argv, PackageCommands, argv, with_version};
use crate::version::KubernetesVersion;

/// How long apt waits for another process to release dpkg's lock, in seconds.
const DPKG_LOCK_TIMEOUT_SECONDS: u32 = 300;

/// Lets apt change packages that are on hold.
const CHANGE_HELD: &str = "--allow-change-held-packages";

/// The package manager of Debian and its derivatives.
#[derive(Debug, Clone, Copy)]
pub struct Apt;

impl PackageCommands for Apt {
    fn refresh(&self) -> Argv {
        // Use `Error-Mode=any` instead of the equivalent flag `--error-on=any`. Versions of apt
        // before 2.1 refuse that flag, but they ignore an unknown setting in `--option`.
        argv(&["apt-get", "update", "--quiet", "--option=APT::Update::Error-Mode=any"])
    }

    /// Downloads the newest build of `version`. The command selects the build with a pattern such
    /// as `1.36.2-*`. `_folder` is not used, because apt has its own folder for downloads.
    fn fetch(&self, packages: &[&str], version: KubernetesVersion, _folder: &str) -> Argv {
        let install = argv(&["apt-get", "install", "--download-only"]);
        [install, apt_options(), with_version(packages, "=", &format!("{}-*", version.bare()))].concat()
    }

    /// Installs the packages even if they are on hold. The installation removes the hold, so the
    /// caller must restore it with [`apt_hold`].
    fn install(&self, packages: &[&str], version: KubernetesVersion) -> Argv {
        let install = argv(&["apt-get", "install"]);
        [install, apt_options(), with_version(packages, "=", &format!("{}-*", version.bare()))].concat()
    }
}

/// `apt-get install --allow-downgrades`: installs exact package versions. `packages` has pairs of
/// name and version, such as (`kubeadm`, `1.35.3-1.1`).
pub fn apt_install_exact(packages: &[(&str, &str)]) -> Argv {
    let mut argv = argv(&["apt-get", "install", "--allow-downgrades"]);
    argv.extend(apt_options());
    argv.extend(packages.iter().map(|(package, version)| format!("{package}={version}")));
    argv
}

/// Lets an `apt-get install` replace a package with an earlier version.
pub fn apt_downgrading(mut install: Argv) -> Argv {
    install.push("--allow-downgrades".to_owned());
    install
}

/// `apt-get install` of a newer version of one package. Fails if the package is on hold, or if apt
/// would have to remove another package.
pub fn apt_upgrade(package: &str, version: &str) -> Argv {
    let mut options = apt_options();
    options.retain(|option| option != CHANGE_HELD);
    let install = argv(&["apt-get", "install", "--no-remove"]);
    [install, options, with_version(&[package], "=", version)].concat()
}

/// `apt-mark hold`: puts packages back on hold after an installation has removed their hold.
pub fn apt_hold(packages: &[&str]) -> Argv {
    [argv(&["apt-mark", "hold"]), argv(packages)].concat()
}

/// The options for every `apt` installation. They keep the operator's configuration files. They
/// also let apt change packages that are on hold. Overriding the hold is safe, because the command
/// names the exact version to install.
fn apt_options() -> Argv {
    argv(&[
        "--yes",
        "--quiet",
        "--no-install-recommends",
        CHANGE_HELD,
        &format!("--option=DPkg::Lock::Timeout={DPKG_LOCK_TIMEOUT_SECONDS}"),
        "--option=Dpkg::Use-Pty=0",
        "--option=Dpkg::Options::=--force-confdef",
        "--option=Dpkg::Options::=--force-confold",
    ])
}

/// `dpkg --configure -a`: completes an installation that was interrupted.
pub fn dpkg_configure() -> Argv {
    argv(&["dpkg", "--configure", "--pending", "--force-confdef", "--force-confold"])
}

/// `dpkg --unpack`: unpacks package files, also over a half-installed package.
pub fn dpkg_unpack(files: &[&str]) -> Argv {
    [argv(&["dpkg", "--unpack"]), argv(files)].concat()
}

/// `dpkg --verify`: lists the files of a package that have changed or are missing.
pub fn dpkg_verify(package: &str) -> Argv {
    argv(&["dpkg", "--verify", package])
}

/// `dpkg --audit`: lists packages that are only partly installed. Prints nothing if there are none.
pub fn dpkg_audit() -> Argv {
    argv(&["dpkg", "--audit"])
}

/// `dpkg-query --show`: prints the name, version and state of each package that matches a pattern
/// such as `kube*`. The function takes a pattern and not a list of names, because `dpkg-query`
/// fails if a named package is not installed.
pub fn dpkg_query(pattern: &str) -> Argv {
    argv(&["dpkg-query", "--show", r"--showformat=${Package}\t${Version}\t${db:Status-Abbrev}\n", pattern])
}

/// `dpkg-query --listfiles`: prints the paths of an installed package.
pub fn dpkg_list_files(package: &str) -> Argv {
    argv(&["dpkg-query", "--listfiles", package])
}

/// `dpkg-query --status`: prints the fields of an installed package.
pub fn dpkg_status(package: &str) -> Argv {
    argv(&["dpkg-query", "--status", package])
}

/// `dpkg-query --control-path`: prints the paths of a package's scripts, such as `containerd.prerm`.
pub fn dpkg_control_paths(package: &str) -> Argv {
    argv(&["dpkg-query", "--control-path", package])
}

/// `md5sum`: prints the checksum by which dpkg recognises an edited configuration file.
pub fn md5sum(file: &str) -> Argv {
    argv(&["md5sum", "--", file])
}

/// `install --directory`: creates folders with the mode that dpkg demands, whatever the umask is.
pub fn make_public_folders(folders: &[&str]) -> Argv {
    [argv(&["install", "--directory", "--mode=0755", "--"]), argv(folders)].concat()
}

/// `cp --parents`: copies files with their owners and modes to the same paths below `folder`.
pub fn copy_with_parents(files: &[&str], folder: &str) -> Argv {
    let target = format!("--target-directory={folder}");
    [argv(&["cp", "--no-dereference", "--preserve", "--parents", &target, "--"]), argv(files)].concat()
}

/// `cp`: copies one file with its mode.
pub fn copy_file(from: &str, to: &str) -> Argv {
    argv(&["cp", "--preserve=mode", "--", from, to])
}

/// `dpkg-deb --build`: makes a package from a folder. Higher compression would take minutes.
pub fn dpkg_deb_build(folder: &str, package: &str) -> Argv {
    argv(&["dpkg-deb", "-Zgzip", "-z1", "--build", folder, package])
}

/// `dpkg-deb --extract`: unpacks a package into a folder.
pub fn dpkg_deb_extract(package: &str, folder: &str) -> Argv {
    argv(&["dpkg-deb", "--extract", package, folder])
}

/// `apt-cache madison`: prints every version of `packages` that is available in the repositories.
pub fn apt_madison(packages: &[&str]) -> Argv {
    [argv(&["apt-cache", "madison"]), argv(packages)].concat()
}

/// `apt-cache policy`: the versions of a package with their priorities, and the version that apt
/// prefers.
pub fn apt_policy(package: &str) -> Argv {
    argv(&["apt-cache", "policy", package])
}

/// `apt-mark showhold`: lists which of the packages are on hold.
pub fn apt_showhold(packages: &[&str]) -> Argv {
    [argv(&["apt-mark", "showhold"]), argv(packages)].concat()
}

/// `apt-get download --print-uris`: the address, file name and checksum of a package. Downloads
/// nothing.
pub fn apt_print_uris(package: &str, version: KubernetesVersion) -> Argv {
    argv(&["apt-get", "download", "--print-uris", &format!("{package}={}-*", version.bare())])
}

/// Package sources that an apt command uses instead of the machine's own.
#[derive(Debug, Clone, Copy)]
pub struct AptSources<'a> {
    /// A file in the format of /etc/apt/sources.list.
    pub list: &'a str,
    /// A folder like /etc/apt/sources.list.d, or /dev/null if apt must read only `list`.
    pub parts: &'a str,
    /// The folder for the package lists of these sources. It takes the place of /var/lib/apt/lists.
    pub lists: &'a str,
}

/// Makes an apt command use `sources` instead of the machine's package sources. The command neither
/// uses nor changes apt's own caches.
pub fn apt_with_sources(mut argv: Argv, sources: &AptSources<'_>) -> Argv {
    argv.extend([
        format!("--option=Dir::Etc::SourceList={}", sources.list),
        format!("--option=Dir::Etc::SourceParts={}", sources.parts),
        format!("--option=Dir::State::Lists={}", sources.lists),
        "--option=Dir::Cache::pkgcache=".to_owned(),
        "--option=Dir::Cache::srcpkgcache=".to_owned(),
        "--option=APT::Get::List-Cleanup=0".to_owned(),
        // Keep apt running as root, because apt's sandbox user cannot read the folder that this
        // command uses.
        "--option=APT::Sandbox::User=root".to_owned(),
    ]);
    argv
}

/// `apt-get update` for only the package sources that are defined in `file`. The package lists of
/// all other sources stay unchanged.
pub fn apt_update_from(file: &str) -> Argv {
    let mut argv = Apt.refresh();
    argv.extend([
        format!("--option=Dir::Etc::SourceList={file}"),
        "--option=Dir::Etc::SourceParts=/dev/null".to_owned(),
        "--option=APT::Get::List-Cleanup=0".to_owned(),
    ]);
    argv
}

/// The `apt-get install` command for package files. The files may be older than the installed
/// packages. No other package is downloaded or installed.
pub fn apt_install_files(files: &[impl AsRef<str>]) -> Argv {
    let mut argv = argv(&["apt-get", "install", "--allow-downgrades"]);
    argv.extend(apt_options());
    argv.extend(["List", "Parts"].map(|part| format!("--option=Dir::Etc::Source{part}=/dev/null")));
    argv.extend(files.iter().map(|file| file.as_ref().to_owned()));
    argv
}

/// `apt-get install` of one build, given as `name=version` or as a file. It removes no package.
pub fn apt_install_build(build: &str) -> Argv {
    [argv(&["apt-get", "install", "--allow-downgrades", "--no-remove"]), apt_options(), argv(&[build])]
        .concat()
}

/// `apt-get download`: saves the build `name=version` in `folder`, even if it is installed.
pub fn apt_save(build: &str, folder: &str) -> Argv {
    argv(&[
        "env",
        &format!("--chdir={folder}"),
        "apt-get",
        "download",
        "--option=APT::Sandbox::User=root",
        build,
    ])
}

/// `apt-get upgrade` with the pins in the file `preferences`. It adds packages, such as a new kernel,
/// removes none, and respects holds.
pub fn apt_update_system(preferences: &str) -> Argv {
    let mut options = apt_options();
    options.retain(|option| option != CHANGE_HELD);
    options.push(format!("--option=Dir::Etc::Preferences={preferences}"));
    [argv(&["apt-get", "upgrade", "--with-new-pkgs", "--fix-broken", "--no-remove"]), options].concat()
}
