//! The packages of a stand-in node: dpkg's status file, apt's package lists, and the package
//! repository.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result};
use camino::Utf8Path;
use liftlock_proto::argv::KUBERNETES_PACKAGES;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256, Sha512};

use crate::node::{NodeTree, write_whole};

/// dpkg's status file. Here it has a format that only the stand-in programs read.
const STATUS: &str = "/var/lib/dpkg/status";

/// apt's list of available packages. A node uses this file if all Kubernetes versions come from a
/// single repository.
pub const LISTS: &str = "/var/lib/apt/lists/Packages";

/// A package that dpkg knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    /// The package's name, such as `kubeadm`.
    pub name: String,
    /// The package's version, such as `1.31.2-1.1`.
    pub version: String,
    /// Whether the package is on hold.
    pub held: bool,
    /// Whether dpkg has configured the package. This is false after dpkg has only unpacked it.
    pub configured: bool,
}

impl Package {
    /// An installed package that is not held.
    pub fn installed(name: &str, version: &str) -> Self {
        Self { name: name.to_owned(), version: version.to_owned(), held: false, configured: true }
    }

    /// The package's state as dpkg prints it: two letters followed by a space, such as `ii `, `hi `
    /// or `hU `.
    pub fn abbreviation(&self) -> String {
        format!("{}{} ", if self.held { 'h' } else { 'i' }, if self.configured { 'i' } else { 'U' })
    }
}

/// dpkg's packages by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Dpkg(BTreeMap<String, Package>);

impl Dpkg {
    /// Reads the simulated dpkg's status file.
    pub fn read(node: &NodeTree) -> Result<Self> {
        let path = node.at(STATUS);
        let text = fs::read(&path).with_context(|| format!("cannot read {path}"))?;
        serde_json::from_slice(&text).with_context(|| format!("cannot parse {path}"))
    }

    /// Writes the status file.
    pub fn write(&self, node: &NodeTree) -> Result<()> {
        write_whole(&node.at(STATUS), &serde_json::to_string_pretty(self)?)
    }

    /// The package with this name.
    pub fn get(&self, name: &str) -> Option<&Package> {
        self.0.get(name)
    }

    /// Adds a package, or replaces the package with the same name.
    pub fn set(&mut self, package: Package) {
        self.0.insert(package.name.clone(), package);
    }

    /// All packages, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Package> {
        self.0.values()
    }
}

/// The packages in a repository. The versions of each package are ordered from newest to oldest.
#[derive(Debug, Clone, Default)]
pub struct Repository {
    /// The name and the version of each package.
    pub packages: Vec<(String, String)>,
}

impl Repository {
    /// Creates a repository with these versions of kubeadm, kubectl and kubelet. `versions` must be
    /// sorted, oldest first.
    pub fn create(folder: &Utf8Path, versions: &[String]) -> Result<()> {
        fs::create_dir_all(folder)?;
        let mut packages = Vec::new();
        for version in versions.iter().rev() {
            for name in KUBERNETES_PACKAGES {
                packages.push((name.to_owned(), version.clone()));
                // The fake package file contains only the two fields that the stand-in `dpkg-deb`
                // needs.
                let archive = format!("Package: {name}\nVersion: {version}\n");
                fs::write(folder.join(archive_name(name, version)), archive)?;
            }
        }
        Self { packages }.write_index(&folder.join("Packages"))
    }

    /// Reads a repository's index.
    pub fn read(folder: &Utf8Path) -> Result<Self> {
        Self::read_index(&folder.join("Packages"))
    }

    /// Reads a repository's index from this file.
    pub fn read_index(path: &Utf8Path) -> Result<Self> {
        Ok(Self { packages: read_list(path)? })
    }

    /// Writes the repository's index to this file.
    pub fn write_index(&self, path: &Utf8Path) -> Result<()> {
        write_list(path, &self.packages)
    }

    /// The newest version of the package `name` that matches `pattern`. As in apt's `NAME=PATTERN`,
    /// the pattern is either an exact version or a prefix followed by `*`.
    pub fn select(&self, name: &str, pattern: &str) -> Option<&str> {
        self.of(name).find(|version| match pattern.strip_suffix('*') {
            Some(prefix) => version.starts_with(prefix),
            None => *version == pattern,
        })
    }

    /// The versions of a package, newest first.
    pub fn of(&self, name: &str) -> impl Iterator<Item = &str> {
        self.packages.iter().filter(move |(offered, _)| offered == name).map(|(_, version)| version.as_str())
    }
}

/// Reads a list of packages from a file. Each line has a package's name and version.
pub fn read_list(path: &Utf8Path) -> Result<Vec<(String, String)>> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let pair = |line: &str| line.split_once(' ').map(|(name, version)| (name.to_owned(), version.to_owned()));
    Ok(text.lines().filter_map(pair).collect())
}

/// Writes a package list in the format that [`read_list`] parses.
pub fn write_list(path: &Utf8Path, packages: &[(String, String)]) -> Result<()> {
    let lines: Vec<String> = packages.iter().map(|(name, version)| format!("{name} {version}")).collect();
    write_whole(path, &lines.join("\n"))
}

/// The name of a marker file. If a repository's folder contains this file, the repository has no
/// SHA-512 checksums. Some old repositories lack them too.
pub const WITHOUT_SHA512: &str = "without-sha512";

/// The file name of a package, such as `kubeadm_1.31.2-1.1_amd64.deb`.
pub fn archive_name(package: &str, version: &str) -> String {
    format!("{package}_{version}_amd64.deb")
}

/// The SHA-256 of these bytes, as lower-case hexadecimal digits.
pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// The SHA-512 of these bytes, as lower-case hexadecimal digits.
pub fn sha512(bytes: &[u8]) -> String {
    hex::encode(Sha512::digest(bytes))
}
