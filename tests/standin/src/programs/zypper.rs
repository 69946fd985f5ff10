//! The stand-in `zypper`. It installs Kubernetes packages from files or from repositories. Each
//! repository offers one minor version.

use std::fs::{self, File, TryLockError};

use anyhow::{Context as _, Result};
use camino::{Utf8Path, Utf8PathBuf};

use super::repositories::{self, SPLIT, offers, selected};
use super::{Call, dnf, exit, out, rpm};
use crate::packages::Repository;
use crate::release::version_of_package;
use crate::rpm::RpmDatabase;

/// The exit status if a repository does not answer.
const FAILED: u8 = 4;
/// The exit status if another process holds zypper's lock.
const LOCKED: u8 = 7;
/// The exit status if no package matches the requested name or version.
const NOTHING_FOUND: u8 = 104;

pub(super) fn zypper(call: &Call) -> Result<()> {
    if call.has(&["--version"]) {
        out("zypper 1.14.42");
        return Ok(());
    }
    let path = call.node.at("/run/zypp.pid");
    fs::create_dir_all(path.with_file_name(""))?;
    let lock = File::options().create(true).append(true).open(&path)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::Error(error)) => return Err(error.into()),
        Err(TryLockError::WouldBlock) => {
            out("System management is locked by the application with pid 1 (another).");
            out("Close this application before trying again.");
            return Err(exit(LOCKED, ""));
        }
    }
    let operands = call.operands();
    match operands.split_first() {
        Some((&"refresh", _)) => refresh(call),
        Some((&"search", packages)) => search(call, packages),
        Some((&"install", packages)) => install(call, packages),
        _ => Err(exit(2, format_args!("Unknown command '{}'", operands.first().unwrap_or(&"")))),
    }
}

/// Returns the folder that this zypper call passes to `option`. If the call does not set the
/// option, returns the default folder `usual`.
fn place(call: &Call, option: &str, usual: &str) -> Utf8PathBuf {
    call.value(&[option]).map_or_else(|| call.node.at(usual), Utf8PathBuf::from)
}

/// The Kubernetes minor versions that have a repository in zypper's configuration.
fn minors(call: &Call) -> Result<Vec<u16>> {
    let lines = repositories::lines(&place(call, "--reposd-dir", "/etc/zypp/repos.d"))?;
    Ok(repositories::minors(&lines))
}

/// The cache folder of the Kubernetes repository. zypper derives the folder's name from the
/// repository's name, not from its URL.
fn kept(call: &Call) -> Utf8PathBuf {
    place(call, "--cache-dir", "/var/cache/zypp").join("kubernetes")
}

fn refresh(call: &Call) -> Result<()> {
    for minor in minors(call)? {
        let offers = offers(call, minor)?;
        if offers.packages.is_empty() {
            out("Problem retrieving files from 'Kubernetes'.");
            return Err(exit(
                FAILED,
                format_args!(
                    "File '/repodata/repomd.xml' not found on medium '{SPLIT}{minor}/rpm/'\nSkipping repository 'Kubernetes' \
                     because of the above error.\nCould not refresh the repositories because of errors."
                ),
            ));
        }
        offers.write_index(&kept(call))?;
    }
    out("All repositories have been refreshed.");
    Ok(())
}

/// The packages in zypper's cache. The result is empty if no repository is configured.
fn known(call: &Call) -> Result<Repository> {
    if minors(call)?.is_empty() {
        return Ok(Repository::default());
    }
    Ok(Repository::read_index(&kept(call)).unwrap_or_default())
}

fn search(call: &Call, packages: &[&str]) -> Result<()> {
    let (known, installed) = (known(call)?, RpmDatabase::read(&call.node)?);
    let mut rows = Vec::new();
    for package in packages {
        let offered: Vec<&str> = known.of(package).collect();
        for version in installed.of(package).into_iter().filter(|version| !offered.contains(version)) {
            rows.push(format!("i+ | {package} | package | {version} | x86_64 | (System Packages)"));
        }
        for version in offered {
            let state = if installed.of(package).contains(&version) { "i+" } else { "v " };
            rows.push(format!("{state} | {package} | package | {version} | x86_64 | Kubernetes"));
        }
    }
    if rows.is_empty() {
        out("No matching items found.");
        return Err(exit(NOTHING_FOUND, ""));
    }
    out("\nS  | Name    | Type    | Version    | Arch   | Repository");
    out("---+---------+---------+------------+--------+-----------");
    out(rows.join("\n"));
    Ok(())
}

fn install(call: &Call, packages: &[&str]) -> Result<()> {
    let mut wanted = selected(&known(call)?, packages, '=').map_err(|argument| {
        out(format_args!("'{argument}' not found in package names. Trying capabilities."));
        out(format_args!("No provider of '{argument}' found."));
        exit(NOTHING_FOUND, "")
    })?;
    let installed = RpmDatabase::read(&call.node)?;
    wanted.retain(|(name, version)| {
        let there = installed.of(name);
        let is_older = there.iter().any(|there| version_of_package(version) < version_of_package(there));
        let is_there = there.contains(&version.as_str());
        (!is_there || call.has(&["--force"])) && (!is_older || call.has(&["--oldpackage"]))
    });
    if wanted.is_empty() {
        out("Nothing to do.");
        return Ok(());
    }
    if call.has(&["--download-only"]) {
        let folder = call.value(&["--pkg-cache-dir"]).context("no folder to download to")?;
        return dnf::download(call, &wanted, &Utf8Path::new(folder).join("kubernetes"));
    }
    for (name, version) in wanted {
        out(format_args!("Installing: {name}-{version}.x86_64 [done]"));
        rpm::put_in_place(call, &name, &version)?;
    }
    Ok(())
}
