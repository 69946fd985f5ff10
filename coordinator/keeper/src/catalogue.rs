//! Reads the catalogue, in which an operator lists approved and bad versions. Also provides the
//! data for `liftlock versions`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use http::Uri;
use liftlock_core::cluster::ClusterReport;
use liftlock_core::plan::catalogue::{Catalogue, Checksum, Entry, OPEN};
use liftlock_core::plan::gates;
use liftlock_core::plan::refusal::Refusal;
use liftlock_identity::files::{self, FileError};
use liftlock_proto::name::NodeName;
use liftlock_proto::secrets::shown_url;
use liftlock_proto::text_file;
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;

use super::{Keeper, KeeperError};

/// The maximum size of a catalogue in bytes. A catalogue has a few lines for each version.
const LARGEST: u64 = 1024 * 1024;

/// The source of the catalogue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatalogueSource {
    /// The catalogue is a local file. Changes of the file take effect at once.
    File(PathBuf),
    /// The catalogue is downloaded from a URL and kept as a local copy.
    Fetched(Fetched),
}

/// A catalogue from a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    /// The address of the catalogue: `https://…`
    pub url: Uri,
    /// The checksum of the catalogue. If the catalogue changes, an operator must configure the new
    /// checksum.
    pub sha256: Checksum,
    /// The path of the catalogue's local copy.
    pub copy: PathBuf,
}

impl fmt::Display for CatalogueSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Fetched(fetched) => f.write_str(&shown_url(&fetched.url.to_string())),
        }
    }
}

impl CatalogueSource {
    fn read(&self) -> Result<Catalogue, String> {
        let text = match self {
            Self::File(path) => text_of(path),
            Self::Fetched(fetched) => {
                let copy = fetched.read().map_err(|error| error.to_string())?;
                copy.ok_or_else(|| {
                    "it has not been fetched yet. Hint: `journalctl -u liftlock` shows why".to_owned()
                })
            }
        };
        Catalogue::parse(&text?).map_err(|error| error.to_string())
    }
}

/// Reads the catalogue from a local file. The catalogue decides which versions are installed, so
/// the file is refused if every user can write to it.
fn text_of(path: &Path) -> Result<String, String> {
    let failed = |error: FileError| error.source.to_string();
    let missing = || "there is no such file".to_owned();
    let found = files::metadata(path).map_err(failed)?.ok_or_else(missing)?;
    if !found.is_file() {
        return Err("the path is not a regular file".to_owned());
    }
    if found.mode() & 0o002 != 0 {
        return Err(format!(
            "Liftlock does not trust the file, because every user on this machine can write to it. \
             Hint: Run `chmod o-w {}`",
            path.display()
        ));
    }
    let content = files::first_bytes(path, LARGEST + 1).map_err(failed)?.ok_or_else(missing)?;
    if u64::try_from(content.len()).is_ok_and(|length| length > LARGEST) {
        return Err(format!("the file has more than {LARGEST} bytes"));
    }
    text_file::decode(&content).map(Cow::into_owned).map_err(|error| error.to_string())
}

impl Fetched {
    /// Reads the catalogue's local copy, if the copy exists and has the right checksum.
    pub fn read(&self) -> Result<Option<String>, FileError> {
        let content = files::first_bytes(&self.copy, LARGEST + 1)?;
        // Compute the checksum from the raw bytes, not from the decoded text.
        let content = content.filter(|content| Checksum::of(content) == self.sha256);
        Ok(content.and_then(|content| text_file::decode(&content).map(Cow::into_owned).ok()))
    }
}

/// The reason why the catalogue cannot be read. While it cannot be read, every plan is refused,
/// because the catalogue might list the target version as bad.
#[derive(Debug, thiserror::Error)]
#[error(
    "the version catalogue ({source_name}) cannot be read. Cause: {why}. Note: Every plan is refused until \
     the catalogue can be read. Hint: To plan without a catalogue, remove the setting `catalogue` from the \
     coordinator's configuration"
)]
pub(super) struct CatalogueUnread {
    source_name: String,
    why: String,
}

impl From<CatalogueUnread> for Refusal {
    fn from(unread: CatalogueUnread) -> Self {
        Self::of(&gates::request::CATALOGUE_UNREAD, unread.to_string())
    }
}

impl From<CatalogueUnread> for KeeperError {
    fn from(unread: CatalogueUnread) -> Self {
        Self::NotNow(unread.to_string())
    }
}

impl Keeper {
    pub(super) fn catalogue(&self) -> Result<Catalogue, CatalogueUnread> {
        let Some(source) = &self.catalogue else { return Ok(OPEN.clone()) };
        source.read().map_err(|why| CatalogueUnread { source_name: source.to_string(), why })
    }

    /// Lists every version that is installed on a node, offered by a package repository or listed
    /// in the catalogue. `silent` names the nodes that did not answer the request for facts.
    pub fn versions(&self, silent: Vec<NodeName>) -> v1::ListVersionsResponse {
        let report = self.report();
        let (catalogue, flaw) = match self.catalogue() {
            Ok(catalogue) => (catalogue, String::new()),
            Err(CatalogueUnread { why, .. }) => (OPEN.clone(), why),
        };
        let connected = |name: &NodeName| {
            let agent = report.nodes.get(name).and_then(|node| node.agent.as_ref());
            agent.is_some_and(|agent| agent.connected)
        };
        let mut silent: BTreeSet<NodeName> = silent.into_iter().collect();
        silent.extend(report.nodes.keys().filter(|name| !connected(name)).cloned());
        v1::ListVersionsResponse {
            catalogue: self.catalogue.as_ref().map_or_default(ToString::to_string),
            catalogue_flaw: flaw,
            nodes: report.nodes.len().try_into().unwrap_or(u32::MAX),
            silent: silent.into_iter().map(Into::into).collect(),
            versions: entries(&report, &catalogue),
        }
    }
}

/// An entry for each known version, oldest first.
fn entries(report: &ClusterReport, catalogue: &Catalogue) -> Vec<v1::VersionEntry> {
    let mut entries: BTreeMap<KubernetesVersion, v1::VersionEntry> =
        catalogue.entries().map(|(version, _)| (version, v1::VersionEntry::default())).collect();
    for (name, node) in &report.nodes {
        if let Some(version) = node.kubelet_version() {
            entries.entry(version).or_default().kubelets.push(name.to_string());
        }
        let Some(agent) = &node.agent else { continue };
        if let Some(version) = agent.control_plane_version {
            entries.entry(version).or_default().control_planes.push(name.to_string());
        }
        for version in agent.offered.iter().copied().collect::<BTreeSet<_>>() {
            entries.entry(version).or_default().offered_by += 1;
        }
    }
    let complete_entry = |(version, mut entry): (KubernetesVersion, v1::VersionEntry)| {
        entry.version = version.to_string();
        match catalogue.entry(version) {
            Some(Entry::Approved { notes, required_stop }) => {
                entry.set_standing(v1::VersionStanding::Approved);
                entry.text.clone_from(notes);
                entry.required_stop = *required_stop;
            }
            Some(Entry::KnownBad { why }) => {
                entry.set_standing(v1::VersionStanding::KnownBad);
                entry.text.clone_from(why);
            }
            None if catalogue.is_open() => {}
            None => entry.set_standing(v1::VersionStanding::OffCatalogue),
        }
        entry
    };
    entries.into_iter().map(complete_entry).collect()
}
