//! The stand-in `dnf`. It installs Kubernetes packages from files or from repositories. Each
//! repository offers one minor version.

use std::fs;

use anyhow::{Context as _, Result};
use camino::{Utf8Path, Utf8PathBuf};

use super::repositories::{SPLIT, lines, minors, offers, selected};
use super::{Call, exit, out, rpm};
use crate::fault::Point;
use crate::packages::{Repository, archive_name};
use crate::rpm::{DNF_VERSION, RpmDatabase};

/// dnf's exit status after an error.
const FAILED: u8 = 1;

pub(super) fn dnf(call: &Call) -> Result<()> {
    let operands = call.operands();
    match operands.split_first() {
        None if call.has(&["--version"]) => {
            out(reported_version(call));
            Ok(())
        }
        Some((&"makecache", _)) => makecache(call),
        Some((&"repoquery", packages)) => repoquery(call, packages),
        Some((&"install", packages)) => install(call, packages, false),
        Some((&"reinstall", packages)) => install(call, packages, true),
        _ => Err(exit(FAILED, format_args!("No such command: {}.", operands.first().unwrap_or(&"")))),
    }
}

fn reported_version(call: &Call) -> String {
    fs::read_to_string(call.node.at(DNF_VERSION)).unwrap_or_else(|_| "4.14.0".to_owned())
}

fn is_dnf_5(call: &Call) -> bool {
    reported_version(call).starts_with("dnf5 ")
}

fn setting<'a>(call: &'a Call, name: &str) -> Option<&'a str> {
    call.arguments
        .iter()
        .find_map(|argument| argument.strip_prefix("--setopt=")?.strip_prefix(name)?.strip_prefix('='))
}

/// The lines of dnf's `.repo` files, which name the repositories.
fn repositories(call: &Call) -> Result<Vec<String>> {
    if call.has(&["--disablerepo=*"]) {
        return Ok(Vec::new());
    }
    let named = setting(call, "reposdir").map(Utf8PathBuf::from);
    lines(&named.unwrap_or_else(|| call.node.at("/etc/yum.repos.d")))
}

/// The path of a repository's cache. dnf derives the cache's name from the repository's URL.
fn kept(call: &Call, minor: u16) -> Utf8PathBuf {
    call.node.at(&format!("/var/cache/dnf/v1.{minor}"))
}

fn makecache(call: &Call) -> Result<()> {
    for minor in minors(&repositories(call)?) {
        let offers = offers(call, minor)?;
        if offers.packages.is_empty() {
            return Err(exit(
                FAILED,
                format_args!(
                    "Errors during downloading metadata for repository 'kubernetes':\n  - Status code: 404 for \
                     {SPLIT}{minor}/rpm/repodata/repomd.xml\nError: Failed to download metadata for repo 'kubernetes': Cannot \
                     download repomd.xml: Cannot download repodata/repomd.xml: All mirrors were tried"
                ),
            ));
        }
        offers.write_index(&kept(call, minor))?;
    }
    out("Metadata cache created.");
    Ok(())
}

/// The available packages. They are read from the cache if there is one, and otherwise from the
/// repository.
fn known(call: &Call) -> Result<Repository> {
    let lines = repositories(call)?;
    let mut known = Repository::default();
    for minor in minors(&lines) {
        let kept = kept(call, minor);
        let offers = if kept.exists() || call.has(&["--cacheonly"]) {
            Repository::read_index(&kept).unwrap_or_default()
        } else {
            offers(call, minor)?
        };
        known.packages.extend(offers.packages);
    }
    // The values of `disable_excludes` that turn off every `exclude=` line in the repository files.
    // dnf 4 expects the word `all`. dnf 5 expects a pattern that matches all repository names.
    let all: &[&str] = if is_dnf_5(call) { &["*", "?*"] } else { &["all"] };
    let disabled = setting(call, "disable_excludes").unwrap_or_default();
    if !disabled.split(',').any(|value| all.contains(&value)) {
        let excluded = lines.iter().filter_map(|line| line.strip_prefix("exclude="));
        let excluded: Vec<&str> = excluded.flat_map(|names| names.split(' ')).collect();
        known.packages.retain(|(name, _)| !excluded.contains(&name.as_str()));
    }
    Ok(known)
}

fn repoquery(call: &Call, packages: &[&str]) -> Result<()> {
    let known = known(call)?;
    let format = call.value(&["--queryformat"]).unwrap_or_default();
    for package in packages {
        for version in known.of(package) {
            // In `--queryformat`, dnf 5 expands only the escape `\n`. It prints an escape such as
            // `\t` literally.
            if is_dnf_5(call) {
                let between = if format.contains('\t') { "\t" } else { r"\t" };
                out(format_args!("{package}{between}{version}"));
            } else {
                // Print an empty line after each package: the `--queryformat` ends with a line
                // break, and dnf 4 adds a second one.
                out(format_args!("{package}\t{version}\n"));
            }
        }
    }
    Ok(())
}

fn install(call: &Call, packages: &[&str], again: bool) -> Result<()> {
    if is_dnf_5(call)
        && let Some(unknown) = call.arguments.iter().find(|argument| argument.starts_with("--downloaddir"))
    {
        return Err(exit(
            2,
            format_args!(
                "Unknown argument \"{unknown}\" for command \"install\". Add \"--help\" for more information about the \
                 arguments."
            ),
        ));
    }
    let wanted = selected(&known(call)?, packages, '-').map_err(|argument| {
        out(format_args!("No match for argument: {argument}"));
        exit(FAILED, format_args!("Error: Unable to find a match: {argument}"))
    })?;
    if call.has(&["--downloadonly"]) {
        let folder = call.value(&["--downloaddir"]).or_else(|| setting(call, "destdir"));
        download(call, &wanted, Utf8Path::new(folder.context("no folder to download to")?))?;
        out("Complete!");
        return Ok(());
    }
    for (name, version) in wanted {
        if !again && RpmDatabase::read(&call.node)?.of(&name).contains(&version.as_str()) {
            out(format_args!("Package {name}-{version}.x86_64 is already installed."));
            continue;
        }
        out(format_args!("  Upgrading        : {name}-{version}.x86_64"));
        rpm::put_in_place(call, &name, &version)?;
    }
    out("Complete!");
    Ok(())
}

/// Copies packages to a folder.
pub(super) fn download(call: &Call, packages: &[(String, String)], folder: &Utf8Path) -> Result<()> {
    let repository = call.node.facts()?.repository;
    fs::create_dir_all(folder)?;
    for (name, version) in packages {
        call.point(&Point::PackageDownloading(name.clone()), FAILED)?;
        let file = folder.join(format!("{name}-{version}.x86_64.rpm"));
        fs::copy(repository.join(archive_name(name, version)), file)?;
    }
    Ok(())
}
