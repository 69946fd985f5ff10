//! The package of containerd, which `liftlock maintain --runtime` upgrades.

use std::fs;

use anyhow::Result;
use camino::Utf8Path;

use crate::node::{NodeTree, write_whole};
use crate::packages::{Dpkg, Package, Repository, archive_name};

/// The name of the package and of its service.
pub const NAME: &str = "containerd";

/// What the repository offers, and what a new node has.
const NEWEST: &str = "2.1.4-1";
const INSTALLED: &str = "1.7.13-1";

/// The file with the version of the running service.
const RUNNING: &str = "/run/containerd/version";

/// Adds the package to the repository in `folder`.
pub(crate) fn offer(folder: &Utf8Path) -> Result<()> {
    let mut repository = Repository::read(folder)?;
    for version in [NEWEST, INSTALLED] {
        repository.packages.push((NAME.to_owned(), version.to_owned()));
        fs::write(
            folder.join(archive_name(NAME, version)),
            format!("Package: {NAME}\nVersion: {version}\n"),
        )?;
    }
    repository.write_index(&folder.join("Packages"))
}

/// Installs the older version, and starts it.
pub(crate) fn install(node: &NodeTree) -> Result<()> {
    let mut dpkg = Dpkg::read(node)?;
    dpkg.set(Package::installed(NAME, INSTALLED));
    dpkg.write(node)?;
    node.unpack(NAME, INSTALLED)?;
    restart(node)
}

/// Makes the service run the installed version. Fails if the node lacks the package.
pub(crate) fn restart(node: &NodeTree) -> Result<()> {
    let installed = fs::read_to_string(node.at(&format!("/usr/lib/standin/{NAME}")))?;
    write_whole(&node.at(RUNNING), installed.split('-').next().unwrap_or_default())
}

/// The version that runs; `None` if the node lacks the package.
pub(crate) fn running(node: &NodeTree) -> Option<String> {
    fs::read_to_string(node.at(RUNNING)).ok()
}
