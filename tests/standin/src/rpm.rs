//! Simulates rpm packages on a stand-in node: rpm's database, and one repository for each
//! Kubernetes minor version.

use std::fs;

use anyhow::Result;

use crate::node::NodeTree;
use crate::packages::{Dpkg, Package, read_list, write_list};

const DATABASE: &str = "/var/lib/rpm/packages";

/// The file that configures the node's package repository for dnf.
pub const REPO_FILE: &str = "/etc/yum.repos.d/kubernetes.repo";

/// The file that configures the node's package repository for zypper.
pub const ZYPPER_REPO_FILE: &str = "/etc/zypp/repos.d/kubernetes.repo";

/// The file with the version number that the stand-in dnf reports. If the file is missing, dnf
/// reports 4.14.
pub const DNF_VERSION: &str = "/var/lib/dnf/says-version";

/// The installed packages in rpm's database. After an interrupted transaction, a package can be
/// installed in two versions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RpmDatabase {
    /// The name and the version of each package. The version includes rpm's release number.
    pub packages: Vec<(String, String)>,
}

impl RpmDatabase {
    /// Reads the database.
    pub fn read(node: &NodeTree) -> Result<Self> {
        Ok(Self { packages: read_list(&node.at(DATABASE))? })
    }

    /// Writes the database.
    pub fn write(&self, node: &NodeTree) -> Result<()> {
        write_list(&node.at(DATABASE), &self.packages)
    }

    /// The installed versions of a package.
    pub fn of(&self, name: &str) -> Vec<&str> {
        let named = self.packages.iter().filter(|(installed, _)| installed == name);
        named.map(|(_, version)| version.as_str()).collect()
    }
}

/// Returns the content of the `.repo` file for dnf and zypper. It follows the Kubernetes
/// documentation.
pub fn repo_file(minor: u16) -> String {
    format!(
        "[kubernetes]\nname=Kubernetes\nbaseurl=http://packages.example/core:/stable:/v1.{minor}/rpm/\nenabled=1\n\
         exclude=kubelet kubeadm kubectl cri-tools kubernetes-cni\n"
    )
}

/// Makes dnf the node's package manager. Moves the installed packages from dpkg's database to rpm's
/// database, and configures the repository of the Kubernetes minor version `minor`.
pub fn install_by_dnf(node: &NodeTree, minor: u16) -> Result<()> {
    install_by(node, minor, "dnf", REPO_FILE)
}

/// Like [`install_by_dnf`], but with zypper.
pub fn install_by_zypper(node: &NodeTree, minor: u16) -> Result<()> {
    install_by(node, minor, "zypper", ZYPPER_REPO_FILE)
}

fn install_by(node: &NodeTree, minor: u16, manager: &str, file: &str) -> Result<()> {
    let known = Dpkg::read(node)?;
    let packages =
        known.iter().map(|Package { name, version, .. }| (name.clone(), version.clone())).collect();
    RpmDatabase { packages }.write(node)?;
    Dpkg::default().write(node)?;
    let file = node.at(file);
    fs::create_dir_all(file.with_file_name(""))?;
    fs::write(file, repo_file(minor))?;
    let program = node.programs().join("dpkg").read_link_utf8()?;
    for name in [manager, "rpm"] {
        std::os::unix::fs::symlink(&program, node.programs().join(name))?;
    }
    Ok(())
}
