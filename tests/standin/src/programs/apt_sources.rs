//! Reads the repositories from apt's source files. A node has either one repository for all
//! Kubernetes versions, or a separate repository per minor version. A node without source files
//! uses the repository for all versions.

use anyhow::Result;
use camino::Utf8PathBuf;

use super::repositories::{self, SPLIT, offers};
use super::{Call, err, out};
use crate::packages::{LISTS, Repository};

/// Returns the value of the apt option `option` in this call, as a path. If the call does not set
/// the option, returns the default path `usual`.
fn place(call: &Call, option: &str, usual: &str) -> Utf8PathBuf {
    let named = format!("{option}=");
    let found = call.arguments.iter().find_map(|argument| Some(argument.split_once(&named)?.1));
    found.map_or_else(|| call.node.at(usual), Utf8PathBuf::from)
}

/// The Kubernetes minor versions for which apt's sources list a repository. Empty if the node uses
/// a single repository for all versions.
fn minors(call: &Call) -> Result<Vec<u16>> {
    let mut lines = repositories::lines(&place(call, "Dir::Etc::SourceList", "/etc/apt/sources.list"))?;
    let parts = place(call, "Dir::Etc::SourceParts", "/etc/apt/sources.list.d");
    lines.extend(repositories::lines(&parts)?);
    let mut minors = repositories::minors(&lines);
    minors.sort_unstable();
    minors.dedup();
    Ok(minors)
}

fn index(call: &Call, minor: u16) -> Utf8PathBuf {
    place(call, "Dir::State::Lists", "/var/lib/apt/lists").join(format!("v1.{minor}-Packages"))
}

/// Imitates `apt-get update`. Returns false if a repository does not answer.
///
/// `otherwise` is the repository URL to print if a single repository serves all minor versions.
pub(super) fn update(call: &Call, otherwise: &str) -> Result<bool> {
    let minors = minors(call)?;
    if minors.is_empty() {
        out(format_args!("Get:1 {otherwise} ./ Packages"));
        Repository::read(&call.node.facts()?.repository)?.write_index(&call.node.at(LISTS))?;
    }
    let mut answered = true;
    for minor in minors {
        let offers = offers(call, minor)?;
        if offers.packages.is_empty() {
            out(format_args!("Err:1 {SPLIT}{minor}/deb  Packages"));
            out("  404  Not Found");
            err(format_args!("E: Failed to fetch {SPLIT}{minor}/deb/Packages  404  Not Found"));
            answered = false;
        } else {
            out(format_args!("Get:1 {SPLIT}{minor}/deb  Packages"));
            offers.write_index(&index(call, minor))?;
        }
    }
    if !answered {
        err("E: Some index files failed to download. They have been ignored, or old ones used instead.");
    }
    Ok(answered)
}

/// The packages that apt knows from the downloaded package lists of its current sources.
pub(super) fn known(call: &Call) -> Result<Repository> {
    let minors = minors(call)?;
    let looks_elsewhere = call.arguments.iter().any(|argument| argument.contains("Dir::State::Lists="));
    if minors.is_empty() && !looks_elsewhere {
        return Repository::read_index(&call.node.at(LISTS));
    }
    let mut known = Repository::default();
    for index in minors.into_iter().rev().map(|minor| index(call, minor)).filter(|index| index.exists()) {
        known.packages.extend(Repository::read_index(&index)?.packages);
    }
    Ok(known)
}
