//! Lets apt read the repository of a later Kubernetes minor version, while the node's apt source
//! files still point to an earlier minor version.
//!
//! The agent must not change the node's source files without a lease. So it gives apt separate
//! source files and package lists, which are in the agent's state folder. Downloaded packages go to
//! apt's normal archive folder. So apt finds these packages later, when the agent has switched the
//! node's own source files to the new minor version.

use std::sync::Arc;

use camino::Utf8PathBuf;
use liftlock_agent_host::{HostResult, Lines};
use liftlock_agent_node::packages::minor::{PerMinorSource, minors_of, switched_to_minor};
use liftlock_proto::argv::{self, AptSources, Argv, PackageCommands as _};
use liftlock_proto::version::KubernetesVersion;

use super::manager::{MAX_MINORS_AHEAD, Machine};
use crate::system::scratch::Folder;

/// The agent passes this path to apt in place of a sources file or folder. apt finds no package
/// sources there.
const NOTHING: &str = "/dev/null";

/// The folder with apt's source files and package lists for later minor versions.
pub(super) struct LaterRepositories {
    machine: Arc<Machine>,
    folder: Folder,
}

/// A preview of apt's package sources. It shows them as they will be after the node has switched to
/// the repository of another Kubernetes minor version.
pub(super) struct View {
    list: Utf8PathBuf,
    parts: Utf8PathBuf,
    lists: Utf8PathBuf,
}

impl View {
    /// Makes an apt command use the package sources in `self` instead of the node's own sources.
    pub(super) fn apply_to(&self, argv: Argv) -> Argv {
        let sources =
            AptSources { list: self.list.as_str(), parts: self.parts.as_str(), lists: self.lists.as_str() };
        argv::apt_with_sources(argv, &sources)
    }
}

impl LaterRepositories {
    pub(super) fn new(machine: Arc<Machine>) -> Self {
        let folder = Folder::at(machine.layout.state_dir.join("minors-ahead"));
        Self { machine, folder }
    }

    /// The folder with the apt source files for later Kubernetes minor versions. The method
    /// `discover` adds one file for each repository that it finds.
    fn offers(&self) -> Folder {
        self.folder.below("offers")
    }

    fn lists(&self) -> Folder {
        self.folder.below("lists")
    }

    /// Returns a [`View`] in which apt reads its package sources only from the file `list`.
    fn view_of(&self, list: Utf8PathBuf) -> View {
        View { list, parts: NOTHING.into(), lists: self.lists().path().to_owned() }
    }

    /// Finds out which later Kubernetes minor versions have a package repository. Tries them in
    /// ascending order, and stops at the first repository that does not answer.
    pub(super) async fn discover(&self, lines: &dyn Lines) -> HostResult<()> {
        let found = self.machine.per_minor_sources().await?;
        let Some(newest) = minors_of(&found).last().copied() else {
            return self.folder.remove();
        };
        let (offers, lists) = (self.offers(), self.lists());
        for folder in [&self.folder, &offers, &lists, &lists.below("partial")] {
            folder.renew()?;
        }
        for minor in (newest + 1)..=(newest + MAX_MINORS_AHEAD) {
            if !self.fetch_lists(&found, minor, lines).await? {
                break;
            }
        }
        Ok(())
    }

    /// Fetches the package lists of `minor` if the node's own sources have left it behind. An undo
    /// needs them.
    pub(super) async fn look_back(&self, minor: u16, lines: &dyn Lines) -> HostResult<()> {
        let found = self.machine.per_minor_sources().await?;
        if minors_of(&found).last().is_some_and(|newest| minor < *newest) {
            self.fetch_lists(&found, minor, lines).await?;
        }
        Ok(())
    }

    /// Returns false if the repository of `minor` does not answer.
    async fn fetch_lists(&self, found: &[PerMinorSource], minor: u16, lines: &dyn Lines) -> HostResult<bool> {
        let offers = self.offers();
        let named = |file: PerMinorSource| {
            let name = file.path.file_name().unwrap_or_default();
            (format!("v1.{minor}-{name}"), file.content)
        };
        let led: Vec<(String, String)> = switched_to_minor(found, minor).into_iter().map(named).collect();
        for (number, (name, content)) in led.iter().enumerate() {
            let view = self.view_of(offers.write(name, content)?);
            let unit = format!("liftlock-apt-update-{minor}-{number}");
            if !self.machine.finds_minor(minor, &unit, &view.apply_to(argv::Apt.refresh()), lines).await? {
                led.iter().try_for_each(|(name, _)| offers.forget(name))?;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the package sources that `discover()` has found for later Kubernetes minor versions,
    /// or `None` if it has found no sources.
    pub(super) async fn known(&self) -> HostResult<Option<View>> {
        let offers = self.offers().path().to_owned();
        if self.machine.files.list(&offers).await?.is_empty() {
            return Ok(None);
        }
        Ok(Some(View { parts: offers, ..self.view_of(NOTHING.into()) }))
    }

    /// Returns the node's package sources as they will be after a switch to the minor release of
    /// `version`. Returns `None` if no switch is needed. This is the case if the sources already
    /// point to this minor release, or if one repository serves all minor releases.
    pub(super) async fn view(&self, version: KubernetesVersion) -> HostResult<Option<View>> {
        let Machine { layout, files, .. } = &*self.machine;
        let led = switched_to_minor(&self.machine.per_minor_sources().await?, version.minor);
        if led.is_empty() {
            return Ok(None);
        }
        let parts = self.folder.below("parts");
        self.machine.copy_sources("/etc/apt/sources.list.d", &led, true, &parts).await?;
        let own = layout.at("/etc/apt/sources.list");
        let list = match led.iter().find(|file| file.path == own) {
            Some(file) => self.folder.write("sources.list", &file.content)?,
            None => own,
        };
        // Create symbolic links to apt's existing package lists, so that apt does not download the
        // lists of the unchanged sources again.
        let known = layout.at("/var/lib/apt/lists");
        for name in files.list(&known).await? {
            if name != "lock" && name != "partial" && name != "auxfiles" {
                self.lists().link(&name, &known.join(&name))?;
            }
        }
        Ok(Some(View { parts: parts.path().to_owned(), ..self.view_of(list) }))
    }
}
