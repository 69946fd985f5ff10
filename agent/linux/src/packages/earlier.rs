//! Keeps the file of a package that is about to be replaced, so that the way back needs no repository.
//! A package has one such file. It stays until the next upgrade of that package is prepared.

use std::collections::BTreeMap;

use camino::Utf8PathBuf;
use liftlock_agent_host::{HostError, HostResult, Lines};
use liftlock_agent_node::packages::checksum::sha256_of;
use liftlock_proto::argv::{self, KUBERNETES_PACKAGES, RpmCommands};
use liftlock_proto::message::without_hints;
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};

use super::manager::{APT_ARCHIVES, DOWNLOAD, Machine};
use super::output::kubernetes_version;
use super::repack::repack;
use crate::system::scratch::{Folder, Scratch};

const RECORD: &str = "kept.json";

#[derive(Serialize, Deserialize)]
struct Record {
    version: String,
    file: Utf8PathBuf,
    sha256: Option<String>,
}

/// The kept packages of a node.
pub(super) struct Earlier<'a>(pub(super) &'a Machine);

impl Earlier<'_> {
    fn folder(&self, name: &str) -> Folder {
        Folder::at(self.0.layout.state_dir.join(format!("earlier-{name}")))
    }

    /// `None` also if the file is damaged. The caller then turns to the repositories.
    async fn file(&self, name: &str, fits: impl Fn(&str) -> bool) -> Option<Utf8PathBuf> {
        let json = self.0.files.read(&self.folder(name).path().join(RECORD)).await.ok()??;
        let Record { version, file, sha256 } = serde_json::from_slice(&json).ok()?;
        (fits(&version) && sha256_of(self.0.files.as_ref(), &file).await.ok()?? == sha256?).then_some(file)
    }

    /// The file of exactly this build.
    pub(super) async fn build(&self, name: &str, version: &str) -> Option<Utf8PathBuf> {
        self.file(name, |kept| kept == version).await
    }

    /// The file of any build of this release.
    pub(super) async fn package(&self, name: &str, version: KubernetesVersion) -> Option<Utf8PathBuf> {
        self.file(name, |kept| kubernetes_version(kept) == Some(version)).await
    }

    /// The files of this release, if each of these packages has one.
    pub(super) async fn release(
        &self,
        names: &[&str],
        version: KubernetesVersion,
    ) -> Option<Vec<Utf8PathBuf>> {
        let mut files = Vec::new();
        for name in names {
            files.push(self.package(name, version).await?);
        }
        Some(files)
    }

    /// Keeps the packages that an upgrade to `target` replaces. The upgrade does not depend on this.
    pub(super) async fn keep_before(
        &self,
        target: KubernetesVersion,
        installed: &BTreeMap<String, String>,
        rpm: Option<&dyn RpmCommands>,
        lines: &dyn Lines,
    ) {
        for (name, version) in KUBERNETES_PACKAGES.iter().filter_map(|name| installed.get_key_value(*name)) {
            if kubernetes_version(version) < Some(target)
                && let Err(error) = self.keep(name, version, rpm, lines).await
            {
                return lines.line(&without_hints(&error.to_string()));
            }
        }
    }

    /// Durably keeps an installed build. `rpm` is `None` for apt. If the build cannot be had, the file
    /// that was kept before stays.
    pub(super) async fn keep(
        &self,
        name: &str,
        version: &str,
        rpm: Option<&dyn RpmCommands>,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        if self.build(name, version).await.is_some() {
            return Ok(());
        }
        // dnf deletes its downloads at its next transaction, so only a copy lasts.
        let scratch = Scratch::new(self.0.layout.state_dir.join(format!("download-{name}")))?;
        let found = self.download(name, version, rpm, &scratch, lines).await?;
        let (files, folder) = (&self.0.files, self.folder(name));
        folder.renew()?;
        let file = folder.path().join(found.file_name().unwrap_or(name));
        let sha256 = files.take(&found, &file).await?.map(|copy| copy.sha256);
        folder.write(
            RECORD,
            &serde_json::json!(Record { version: version.to_owned(), file, sha256 }).to_string(),
        )?;
        files.make_durable(folder.path()).await
    }

    /// Gets the file of an installed build, and returns its path.
    async fn download(
        &self,
        name: &str,
        version: &str,
        rpm: Option<&dyn RpmCommands>,
        into: &Scratch,
        lines: &dyn Lines,
    ) -> HostResult<Utf8PathBuf> {
        let (unit, folder) = (format!("liftlock-keep-{name}"), into.path());
        let save = match rpm {
            Some(rpm) => rpm.downloading(rpm.exact(name, version, true), folder.as_str()),
            None => argv::apt_save(&format!("{name}={version}"), folder.as_str()),
        };
        let ended = self.0.commands.run_undisturbing(&unit, &save, DOWNLOAD, lines).await;
        let found = match ended {
            Ok(()) => self.0.files.files_below(folder).await?.first().map(|file| folder.join(file)),
            Err(_) if rpm.is_some() => None,
            Err(_) => match self.in_apts_cache(name, version).await? {
                None => self.repacked(name, version, into, lines).await,
                cached => cached,
            },
        };
        let cause = ended.map_or_else(|error| error.to_string(), |()| "the download has left no file".into());
        found.ok_or_else(|| HostError::Malformed {
            what: format!("cannot keep {name} {version} for the way back"),
            why: format!("{cause}. Hint: Add a repository that has this build"),
        })
    }

    async fn repacked(
        &self,
        name: &str,
        version: &str,
        into: &Scratch,
        lines: &dyn Lines,
    ) -> Option<Utf8PathBuf> {
        lines.line(&format!("rebuilding the package {name} from its installed files"));
        repack(self.0, (name, version), into, lines)
            .await
            .inspect_err(|error| lines.line(&error.to_string()))
            .ok()
    }

    /// Debian's repositories drop a build as soon as it has a successor, but apt's cache may have it.
    async fn in_apts_cache(&self, name: &str, version: &str) -> HostResult<Option<Utf8PathBuf>> {
        let cache = self.0.layout.at(APT_ARCHIVES);
        // apt writes the epoch into the file's name, and dpkg leaves it out.
        let starts = [&version.replace(':', "%3a"), version.rsplit(':').next().unwrap_or(version)]
            .map(|version| format!("{name}_{version}_"));
        let mut files = self.0.files.list(&cache).await?.into_iter();
        Ok(files.find(|file| starts.iter().any(|start| file.starts_with(start))).map(|file| cache.join(file)))
    }
}
