//! Code that the stand-in package managers share. It handles package files and repositories. Each
//! Kubernetes minor version has its own repository.

use std::fs;

use anyhow::Result;
use camino::Utf8Path;

use super::Call;
use crate::packages::Repository;
use crate::release::version_of_package;

/// The prefix of every repository URL. The minor version follows this prefix.
pub(super) const SPLIT: &str = "http://packages.example/core:/stable:/v1.";

/// The lines of a file, or of all files in a folder. Returns no lines if the path does not exist.
pub(super) fn lines(path: &Utf8Path) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    if path.is_file() {
        lines.extend(fs::read_to_string(path)?.lines().map(str::to_owned));
    } else if path.is_dir() {
        for entry in path.read_dir_utf8()? {
            lines.extend(self::lines(entry?.path())?);
        }
    }
    Ok(lines)
}

/// Returns the Kubernetes minor version of each package repository that is listed in `lines`.
pub(super) fn minors(lines: &[String]) -> Vec<u16> {
    let minor = |line: &String| {
        let url = line.strip_prefix("deb ").or_else(|| line.strip_prefix("baseurl="))?;
        url.strip_prefix(SPLIT)?.split('/').next()?.parse().ok()
    };
    lines.iter().filter_map(minor).collect()
}

/// The packages in the repository of a minor version. An empty result means that this repository
/// does not exist.
pub(super) fn offers(call: &Call, minor: u16) -> Result<Repository> {
    let mut repository = Repository::read(&call.node.facts()?.repository)?;
    let of_minor = |version: &str| version_of_package(version).is_some_and(|version| version.minor == minor);
    repository.packages.retain(|(_, version)| of_minor(version));
    Ok(repository)
}

/// Reads the name and version of a package from its file.
pub(super) fn of_file(path: &str) -> Option<(String, String)> {
    let content = fs::read_to_string(path).ok()?;
    let field = |name: &str| content.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    Some((field("Package: ")?, field("Version: ")?))
}

/// Resolves each argument of a package manager to the name and version of a package. An argument is
/// either a package file, or a name with a version prefix, such as `kubeadm=1.31.2`. Returns `Err`
/// with the first argument that matches no package.
pub(super) fn selected<'a>(
    known: &Repository,
    arguments: &[&'a str],
    separator: char,
) -> Result<Vec<(String, String)>, &'a str> {
    let package = |argument: &str| {
        let (name, wanted) = argument.split_once(separator)?;
        let fits = |version: &&str| {
            version.strip_prefix(wanted).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
        };
        known.of(name).find(fits).map(|version| (name.to_owned(), version.to_owned()))
    };
    let find = |argument: &&'a str| {
        let found = if argument.starts_with('/') { of_file(argument) } else { package(argument) };
        found.ok_or(*argument)
    };
    arguments.iter().map(find).collect()
}
