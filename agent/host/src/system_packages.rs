//! The packages of a node beneath Kubernetes: those of its container runtime and of its system.

use std::fmt;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::lease::Permit;
use crate::{HostResult, Lines};

/// On every system, this file asks for a reboot.
pub const REBOOT_REQUIRED: &str = "/run/reboot-required";

/// One build of a package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// The package's name: `containerd.io`.
    pub name: String,
    /// Its version, as the package manager writes it: `2.1.9+ds1-5`.
    pub version: String,
    /// Whether the package is on hold. An installation keeps this.
    pub held: bool,
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, self.version)
    }
}

/// The system's package manager. Each method that installs first repairs an interrupted run,
/// and returns when its files are durable.
#[async_trait]
pub trait SystemPackages: Send + Sync {
    /// The first of these packages that is completely installed.
    async fn first_installed(&self, names: &[&str]) -> HostResult<Option<Build>>;
    /// The builds in the package lists that are newer than this one, the oldest first.
    async fn newer_than(&self, build: &Build) -> HostResult<Vec<Build>>;
    /// Downloads a build with what it depends on. Fails if it could not be installed.
    async fn fetch(&self, build: &Build, lines: &dyn Lines) -> HostResult<()>;
    /// Durably keeps the file of an installed build, in place of the one that was kept before.
    async fn keep(&self, build: &Build, lines: &dyn Lines) -> HostResult<()>;
    /// Installs a build, also an earlier one. A kept build needs no repository.
    async fn install_build(&self, permit: &Permit, build: &Build, lines: &dyn Lines) -> HostResult<()>;
    /// Installs all updates, except those of these packages and those that the operator holds back.
    async fn update(&self, permit: &Permit, except: &[&str], lines: &dyn Lines) -> HostResult<()>;
    /// Installs the packages again that an interrupted [`Self::update`] has changed.
    async fn repair(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()>;
    /// The kernels and other packages that a boot needs, if they may be half installed.
    async fn unbootable(&self) -> HostResult<Vec<String>>;
    /// Whether the system asks for a reboot.
    async fn needs_reboot(&self) -> HostResult<bool>;
}
