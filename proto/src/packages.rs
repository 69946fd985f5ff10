//! Where a node's kubeadm, kubelet and kubectl come from.

use serde::{Deserialize, Serialize};

use crate::convert::{is_default, same_variants};
use crate::{named, v1};

named! {
    /// The package manager that installs kubeadm, kubelet and kubectl on a node.
    #[derive(Default)]
    pub enum PackageManager {
        /// apt and dpkg.
        #[default]
        Apt = "apt",
        /// dnf and rpm.
        Dnf = "dnf",
        /// No package manager: kubeadm, kubelet and kubectl are files that belong to no package.
        Files = "files",
        /// zypper and rpm.
        Zypper = "zypper",
    }
}

same_variants! { PackageManager { Apt, Dnf, Files, Zypper } }

/// The format of the files from which kubeadm, kubelet and kubectl are installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PackageFormat {
    /// The file is a Debian package: `kubeadm_1.31.2-1.1_amd64.deb`.
    Deb,
    /// The file is an RPM package: `kubeadm-1.31.2-150500.1.1.x86_64.rpm`.
    Rpm,
    /// The file is the executable itself, not a package: `kubeadm-v1.31.2`.
    Program,
}

impl PackageManager {
    /// The file format that this package manager installs.
    pub fn format(self) -> PackageFormat {
        match self {
            Self::Apt => PackageFormat::Deb,
            Self::Dnf | Self::Zypper => PackageFormat::Rpm,
            Self::Files => PackageFormat::Program,
        }
    }
}

/// Returns whether `package_version` matches `wanted`. The wanted version may leave out the
/// revision, so `0.2.0` matches `0.2.0-1`.
pub fn is_version(package_version: &str, wanted: &str) -> bool {
    let bare = package_version.rsplit_once('-').map(|(version, _revision)| version);
    package_version == wanted || bare == Some(wanted)
}

/// Where a node's packages come from. The default is apt, with repositories that offer all
/// Kubernetes minor versions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct PackageSource {
    /// The package manager that installs the packages.
    pub manager: PackageManager,
    /// The node's local folder that holds packages and images. If `None`, packages come from
    /// repositories and images from registries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// Whether the node has a separate repository for each minor version of Kubernetes, as on
    /// pkgs.k8s.io.
    #[serde(skip_serializing_if = "is_default")]
    pub split_by_minor: bool,
}

impl PackageSource {
    /// Whether this is the default package source: apt, with repositories that offer all Kubernetes
    /// minor versions.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Describes this source of packages in a few words: `apt`, `dnf, split by minor`,
    /// `files in /var/lib/liftlock/offline`.
    pub fn describe(&self) -> String {
        let name = self.manager.name();
        match &self.directory {
            Some(directory) => format!("{name} in {directory}"),
            None if self.split_by_minor => format!("{name}, split by minor"),
            None => name.to_owned(),
        }
    }
}

/// Spells out a text of [`PackageSource::describe`] for people. JSON keeps the short text, because
/// scripts rely on it.
pub fn in_words(description: &str) -> String {
    description.replace(", split by minor", " (a repository per minor version)")
}

impl From<PackageSource> for v1::PackageSource {
    fn from(PackageSource { manager, directory, split_by_minor }: PackageSource) -> Self {
        Self { manager: manager.into(), directory: directory.unwrap_or_default(), split_by_minor }
    }
}

impl From<v1::PackageSource> for PackageSource {
    fn from(v1::PackageSource { manager, directory, split_by_minor }: v1::PackageSource) -> Self {
        let directory = Some(directory).filter(|directory| !directory.is_empty());
        Self { manager: manager.try_into().unwrap_or_default(), directory, split_by_minor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_source_survives_conversion_to_a_message_and_back() {
        use PackageManager::{Apt, Dnf, Files, Zypper};
        let directory = Some("/var/lib/liftlock/offline".to_owned());
        for manager in [Apt, Dnf, Files, Zypper] {
            for (directory, split_by_minor) in [(None, false), (None, true), (directory.clone(), false)] {
                let source = PackageSource { manager, directory, split_by_minor };
                assert_eq!(PackageSource::from(v1::PackageSource::from(source.clone())), source);
            }
        }
        assert!(PackageSource::from(v1::PackageSource::default()).is_default());
    }

    #[test]
    fn requested_package_version_may_omit_the_revision() {
        for (wanted, expected) in [("0.2.0+7-1", true), ("0.2.0+7", true), ("0.2.0", false), ("", false)] {
            assert_eq!(is_version("0.2.0+7-1", wanted), expected, "{wanted:?}");
        }
    }

    #[test]
    fn package_source_is_described_in_a_few_words() {
        let split = PackageSource { split_by_minor: true, ..PackageSource::default() };
        assert_eq!(split.describe(), "apt, split by minor");
        let directory = Some("/srv/offline".to_owned());
        let files = PackageSource { manager: PackageManager::Files, directory, split_by_minor: false };
        assert_eq!(files.describe(), "files in /srv/offline");
    }
}
