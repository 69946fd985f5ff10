//! Finds the programs under test, and builds them if they do not exist yet.

use std::env;
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};
use camino::{Utf8Path, Utf8PathBuf};

/// The environment variable that names a folder of prebuilt programs, such as those of a release.
const FOLDER_VARIABLE: &str = "LIFTLOCK_BIN_DIR";

/// The name of the binary in the package liftlock-playground. This binary contains the fake
/// programs that run on simulated nodes.
pub const PLAYGROUND: &str = "liftlock-playground";

const PACKAGE_VARIABLES: [&str; 2] = ["CARGO_PKG_", "CARGO_MANIFEST_"];

/// The programs of a fleet.
#[derive(Debug, Clone)]
pub struct Binaries {
    /// The program `liftlock`, which is both the coordinator and the command line.
    pub liftlock: Utf8PathBuf,
    /// The program `liftlock-agent`.
    pub agent: Utf8PathBuf,
    /// The single binary behind all fake commands on the stand-in nodes, such as the fake kubeadm.
    pub standin: Utf8PathBuf,
}

impl Binaries {
    /// Finds the programs under test:
    /// - An installed playground uses the installed programs.
    /// - Otherwise, if `LIFTLOCK_BIN_DIR` is set, the programs are in that folder.
    /// - Otherwise they are next to the running program. If cargo has started this program, the
    ///   function first runs `cargo build`, because `cargo test` builds only the programs of the
    ///   tested package.
    pub fn find() -> Result<&'static Self> {
        static FOUND: OnceLock<Result<Binaries, String>> = OnceLock::new();
        let found = FOUND.get_or_init(|| Self::build_and_find().map_err(|error| format!("{error:#}")));
        found.as_ref().map_err(|error| anyhow::anyhow!("{error}"))
    }

    fn build_and_find() -> Result<Self> {
        let own = Utf8PathBuf::try_from(env::current_exe()?)?;
        if own.file_name() == Some(PLAYGROUND) {
            return Self::installed(own);
        }
        Self::in_folder(&build(&["liftlock", "liftlock-agent", "standin", PLAYGROUND])?)
    }

    /// Finds the installed `liftlock` and `liftlock-agent`. They must be in the same folder as the
    /// program `playground`.
    fn installed(playground: Utf8PathBuf) -> Result<Self> {
        let program = |name: &str| {
            let path = playground.with_file_name(name);
            ensure!(path.exists(), "{path} is missing: install the package {name}");
            Ok(path)
        };
        Ok(Self { liftlock: program("liftlock")?, agent: program("liftlock-agent")?, standin: playground })
    }

    fn in_folder(folder: &Utf8Path) -> Result<Self> {
        let binary = |name: &str| {
            let path = folder.join(name);
            ensure!(path.exists(), "{path} is missing: run `cargo build --workspace --bins`");
            Ok(path)
        };
        Ok(Self {
            liftlock: binary("liftlock")?,
            agent: binary("liftlock-agent")?,
            standin: binary("standin")?,
        })
    }
}

/// Returns the folder with these programs. Builds them first if cargo has started this process.
pub fn build(programs: &[&str]) -> Result<Utf8PathBuf> {
    let own = Utf8PathBuf::try_from(env::current_exe()?)?;
    // Find the profile's folder, such as target/debug. A program lies in it, such as target/debug/demo.
    // A test lies in target/debug/build/PACKAGE/HASH/out.
    let is_test = own.parent().is_some_and(|folder| folder.ends_with("out"));
    let folder = own.ancestors().nth(if is_test { 5 } else { 1 });
    let folder = folder.context("the path of this program has no folder")?;
    if let Some(given) = env::var_os(FOLDER_VARIABLE) {
        let given = Utf8PathBuf::try_from(std::path::PathBuf::from(given))?;
        return Ok(given);
    }
    if let Some(cargo) = env::var_os("CARGO") {
        let mut build = Command::new(cargo);
        build.args(["build", "--workspace"]).current_dir(env!("CARGO_MANIFEST_DIR"));
        build.args(programs.iter().map(|name| format!("--bin={name}")));
        // cargo names the folder after the profile, except for the profile `dev`.
        if let Some(profile) = folder.file_name().filter(|name| *name != "debug") {
            build.args(["--profile", profile]);
        }
        // Remove the environment variables that cargo sets for the tests of this package. Some
        // build scripts, such as the one of the crate `ring`, read these variables. If the
        // variables stayed set, cargo would run these scripts again and rebuild half of all
        // crates.
        for (name, _) in env::vars_os() {
            if name.to_str().is_some_and(|name| PACKAGE_VARIABLES.iter().any(|of| name.starts_with(of))) {
                build.env_remove(name);
            }
        }
        let status = build.status().context("cannot run cargo build")?;
        ensure!(
            status.success(),
            "the programs cannot be built: `cargo build --workspace --bins` ended with {status}. Fix what it \
                 reports, then try again"
        );
    }
    Ok(folder.to_owned())
}
