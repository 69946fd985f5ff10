//! The catalogue: the versions that an operator approves, versions that are known to be bad, and
//! required stops.
//!
//! ```toml
//! [[approved]]
//! version = "v1.20.5"
//! notes = "passed the tests of March"   # optional
//! required-stop = true                  # optional
//!
//! [[known-bad]]
//! version = "v1.20.6"
//! why = "kube-proxy loses UDP connections"
//!
//! [[etcd]]
//! release = "3.5.28"
//! ```
//!
//! Some minor versions of etcd have a prerequisite: every member must already run a recent patch
//! release of the previous minor version. If a member is too old, Liftlock first installs such a
//! patch release. An `[[etcd]]` entry selects this release, so you can choose one that your image
//! mirror has. A catalogue that has only `[[etcd]]` entries allows every Kubernetes version.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::lists::list;
use liftlock_proto::printable;
use liftlock_proto::version::{KubernetesVersion, LenientVersion};
use serde::{Deserialize, Deserializer};
use sha2::{Digest, Sha256};
use toml::Spanned;

use crate::plan::etcd_minors::EtcdMinor;

/// The default catalogue, used if the operator has not provided one. It allows every version that
/// the package repositories offer.
pub static OPEN: Catalogue = Catalogue { entries: None, etcd: Vec::new() };

/// An operator's catalogue of versions. Only the versions that it approves can be installed. There
/// is one exception: if the catalogue contains only `[[etcd]]` entries, every Kubernetes version is
/// allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalogue {
    entries: Option<BTreeMap<KubernetesVersion, Entry>>,
    /// If an etcd member is too old to upgrade directly to etcd's next minor version, Liftlock
    /// first installs an intermediate etcd release. This field lists the intermediate releases from
    /// the operator's catalogue. They override Liftlock's defaults.
    etcd: Vec<EtcdRelease>,
}

/// The catalogue's entry for one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// The version is approved.
    Approved {
        /// The operator's notes; empty if there are none.
        notes: String,
        /// Whether every path must stop at this version.
        required_stop: bool,
    },
    /// Liftlock must not install this version.
    KnownBad {
        /// Why the version is bad. This text is never empty.
        why: String,
    },
}

/// Why a text cannot be parsed as a catalogue.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {why}")]
pub struct CatalogueError {
    /// The line with the mistake, counted from 1.
    pub line: usize,
    /// The column at which the mistake starts, in characters, counted from 1.
    pub column: usize,
    /// Describes the mistake, and says what is allowed instead.
    pub why: String,
}

/// The expected SHA-256 of a downloaded catalogue, in lower-case hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Checksum(String);

/// The error for a text that is not a SHA-256.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{text}\" is not a SHA-256 checksum. Hint: Use the 64 hexadecimal digits that `sha256sum` prints")]
pub struct ChecksumError {
    text: String,
}

impl Checksum {
    /// Computes the checksum of a file's content.
    pub fn of(content: &[u8]) -> Self {
        Self(hex::encode(Sha256::digest(content)))
    }
}

impl FromStr for Checksum {
    type Err = ChecksumError;

    fn from_str(text: &str) -> Result<Self, ChecksumError> {
        if text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            Ok(Self(text.to_ascii_lowercase()))
        } else {
            Err(ChecksumError { text: text.to_owned() })
        }
    }
}

impl TryFrom<String> for Checksum {
    type Error = ChecksumError;

    fn try_from(text: String) -> Result<Self, ChecksumError> {
        text.parse()
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct File {
    #[serde(deserialize_with = "sections")]
    approved: Vec<Approved>,
    #[serde(deserialize_with = "sections")]
    known_bad: Vec<KnownBad>,
    #[serde(deserialize_with = "sections")]
    etcd: Vec<Etcd>,
}

fn sections<'de, D: Deserializer<'de>, T: Deserialize<'de>>(sections: D) -> Result<Vec<T>, D::Error> {
    list(
        sections,
        "a list of sections. Hint: Write one section per version, and put the section's name in double \
         brackets, such as [[approved]]",
    )
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Etcd {
    release: Spanned<EtcdRelease>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Approved {
    version: Spanned<LenientVersion>,
    #[serde(default)]
    notes: String,
    #[serde(default)]
    required_stop: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct KnownBad {
    version: Spanned<LenientVersion>,
    why: Spanned<String>,
}

impl Catalogue {
    /// Parses the text of a catalogue file.
    ///
    /// # Errors
    ///
    /// Returns the first error and its position in the text. Possible errors include an unknown
    /// field, an invalid version, a version that is listed twice, and a known-bad version without a
    /// reason.
    pub fn parse(text: &str) -> Result<Self, CatalogueError> {
        let file: File = toml::from_str(text)
            .map_err(|error| error_at(text, error.span().unwrap_or_default(), error.message()))?;
        let etcd = file.etcd.into_iter().map(|Etcd { release }| {
            let chosen = *release.get_ref();
            match EtcdMinor::after(chosen) {
                Some(minor) if minor.wants.has_same_minor(chosen) && chosen >= minor.wants => Ok(chosen),
                Some(minor) => {
                    let message = format!(
                        "etcd {chosen} is too old to be upgraded to etcd {}. Hint: Set the field `release` \
                         to {} or a later patch release",
                        minor.name(),
                        minor.wants
                    );
                    Err(error_at(text, release.span(), &message))
                }
                None => Err(error_at(
                    text,
                    release.span(),
                    &format!(
                        "this [[etcd]] section is invalid. Cause: Liftlock knows no upgrade that needs \
                         etcd {chosen} as an intermediate release. Hint: Remove the section"
                    ),
                )),
            }
        });
        let etcd = etcd.collect::<Result<Vec<_>, _>>()?;
        let chooses_etcd_alone = !etcd.is_empty() && file.approved.is_empty() && file.known_bad.is_empty();
        let approved = file.approved.into_iter().map(|Approved { version, notes, required_stop }| {
            Ok((version, Entry::Approved { notes: shown(&notes), required_stop }))
        });
        let known_bad = file.known_bad.into_iter().map(|KnownBad { version, why }| {
            if why.get_ref().trim().is_empty() {
                let message = format!(
                    "the field `why` is empty. Hint: Write why {} is bad. Liftlock shows this text when it \
                     refuses a plan",
                    version.get_ref().0
                );
                return Err(error_at(text, why.span(), &message));
            }
            Ok((version, Entry::KnownBad { why: shown(why.get_ref()) }))
        });
        let mut entries = BTreeMap::new();
        for entry in approved.chain(known_bad) {
            let (typed, entry) = entry?;
            let LenientVersion(version) = *typed.get_ref();
            if entries.insert(version, entry).is_some() {
                let message = format!("{version} is listed twice. Hint: Remove one of the entries");
                return Err(error_at(text, typed.span(), &message));
            }
        }
        Ok(Self { entries: (!chooses_etcd_alone).then_some(entries), etcd })
    }

    /// Returns the intermediate etcd release for an upgrade to the etcd minor `next`. Liftlock
    /// installs this release first if a member is too old to be upgraded directly.
    pub fn etcd_before(&self, next: &EtcdMinor) -> EtcdRelease {
        let chosen = self.etcd.iter().filter(|release| EtcdMinor::after(**release) == Some(next));
        chosen.max().copied().unwrap_or(next.before)
    }

    /// Whether every version is allowed. This is the case if the catalogue has no list of versions.
    pub fn is_open(&self) -> bool {
        self.entries.is_none()
    }

    /// The entry for a version.
    pub fn entry(&self, version: KubernetesVersion) -> Option<&Entry> {
        self.entries.as_ref()?.get(&version)
    }

    /// All entries, the oldest version first.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = (KubernetesVersion, &Entry)> {
        self.entries.iter().flatten().map(|(version, entry)| (*version, entry))
    }

    /// Whether a version may be installed.
    pub fn allows(&self, version: KubernetesVersion) -> bool {
        self.is_open() || self.entry(version).is_some_and(Entry::is_approved)
    }

    /// Whether every path must stop at this version.
    pub fn requires(&self, version: KubernetesVersion) -> bool {
        self.entry(version).is_some_and(Entry::is_required_stop)
    }

    /// Returns the versions between `from` and `to` that the catalogue marks as required stops. The
    /// oldest version comes first.
    pub fn required_between(
        &self,
        from: KubernetesVersion,
        to: KubernetesVersion,
    ) -> impl Iterator<Item = KubernetesVersion> {
        let required = self.entries().filter(|(_, entry)| entry.is_required_stop());
        required.map(|(version, _)| version).filter(move |version| from < *version && *version < to)
    }

    /// The approved versions, the oldest first.
    pub fn approved(&self) -> impl DoubleEndedIterator<Item = KubernetesVersion> {
        self.entries().filter(|(_, entry)| entry.is_approved()).map(|(version, _)| version)
    }

    /// Returns the closest approved version below `version` and the closest approved version above
    /// it. Only versions that are newer than `present`, the cluster's current version, count.
    pub fn nearest(
        &self,
        version: KubernetesVersion,
        present: Option<KubernetesVersion>,
    ) -> Vec<KubernetesVersion> {
        let newer = |version: &KubernetesVersion| present.is_none_or(|present| *version > present);
        let before = self.approved().rfind(|approved| *approved < version && newer(approved));
        let after = self.approved().find(|approved| *approved > version && newer(approved));
        before.into_iter().chain(after).collect()
    }
}

impl Entry {
    fn is_approved(&self) -> bool {
        matches!(self, Self::Approved { .. })
    }

    fn is_required_stop(&self) -> bool {
        matches!(self, Self::Approved { required_stop: true, .. })
    }
}

/// Output lets colour codes through, because it has its own. So those of a catalogue are escaped here.
fn shown(text: &str) -> String {
    printable::escape_except(text, &["\n"]).into_owned()
}

/// Creates an error with the line and column at which `place` starts. `place` is a range of bytes
/// in `text`.
fn error_at(text: &str, place: Range<usize>, why: &str) -> CatalogueError {
    let before = text.get(..place.start).unwrap_or(text);
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    CatalogueError { line: before.matches('\n').count() + 1, column, why: why.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = include_str!("../../../../deploy/config/catalogue.toml");

    fn version(text: &str) -> KubernetesVersion {
        text.parse().unwrap()
    }

    #[test]
    fn packaged_catalogue_and_its_examples_can_be_parsed() {
        assert_eq!(Catalogue::parse(TEXT).unwrap().entries().count(), 0);
        let examples: Vec<&str> = TEXT.lines().filter_map(|line| line.strip_prefix('#')).collect();
        let examples: Vec<&str> = examples.into_iter().filter(|line| !line.starts_with(' ')).collect();
        let catalogue = Catalogue::parse(&examples.join("\n")).unwrap();
        assert_eq!(catalogue.entries().count(), 3);
        assert!(catalogue.allows(version("v1.36.2")) && catalogue.requires(version("v1.35.3")));
        assert!(!catalogue.allows(version("v1.36.0")) && !catalogue.allows(version("v1.36.1")));
    }

    // Invariant: PATH-6
    #[test]
    fn mistake_in_a_catalogue_is_reported_with_line_and_column() {
        for (text, place, parts) in [
            ("# mine\n[[aproved]]", (2, 3), "`aproved` … `approved`, `known-bad`, `etcd`"),
            ("[[approved]]\n  required_stop = true", (2, 3), "`required_stop` … `required-stop`"),
            ("[[approved]]\nversion = 'v1.20.2'\nrequired-stop = 'yes'", (3, 17), "boolean"),
            ("[[known-bad]]\nversion = '1.20'\nwhy = 'slow'", (2, 11), "\"1.20\" … v1.MINOR.PATCH"),
            ("[[known-bad]]\nversion = 'v1.20.2'\nwhy = ' '", (3, 7), "v1.20.2"),
            (
                "[[known-bad]]\nversion = 'v1.20.2'\nwhy = 'slow'\n[[approved]]\nversion = '1.20.2'",
                (2, 11),
                "v1.20.2 is listed twice",
            ),
            ("[[approved]]\nversion = 'v1.20.2'\n[[approved]]\nversion = 'v1.20.2'", (4, 11), "listed twice"),
            ("[[etcd]]\nrelease = '3.5.25'", (2, 11), "etcd 3.6 … 3.5.26"),
        ] {
            let CatalogueError { line, column, why } = Catalogue::parse(text).unwrap_err();
            assert_eq!((line, column), place, "{text}: {why}");
            assert!(parts.split(" … ").all(|part| why.contains(part)), "{text}: {why}");
        }
        let CatalogueError { line, why, .. } =
            Catalogue::parse("[[known-bad]]\nversion = 'v1.20.2'").unwrap_err();
        assert!(line == 1 && why.contains("`why`"), "{line}: {why}");
        let CatalogueError { line, why, .. } = Catalogue::parse("[[approved]").unwrap_err();
        assert!(line == 1 && !why.is_empty(), "{line}: {why}");
        let CatalogueError { line, why, .. } =
            Catalogue::parse("[approved]\nversion = 'v1.20.2'").unwrap_err();
        assert!(line == 1 && why.contains("such as [[approved]]"), "{line}: {why}");
    }

    #[test]
    fn catalogue_accepts_a_version_with_an_uppercase_v_and_surrounding_spaces() {
        let catalogue = Catalogue::parse("[[approved]]\nversion = ' V1.20.2 '").unwrap();
        assert!(catalogue.allows(version("v1.20.2")));
    }

    /// An empty catalogue differs from a missing one: without a catalogue, every version is
    /// allowed.
    #[test]
    fn empty_catalogue_allows_no_version() {
        let nothing = Catalogue::parse("").unwrap();
        assert!(!nothing.is_open() && !nothing.allows(version("v1.20.2")));
        assert!(OPEN.is_open() && OPEN.allows(version("v1.20.2")));
        assert_eq!(nothing.nearest(version("v1.20.2"), None), []);
    }

    #[test]
    fn catalogue_can_override_the_default_etcd_release() {
        let next = EtcdMinor::after(EtcdRelease::new(3, 5, 28)).unwrap();
        assert_eq!(OPEN.etcd_before(next), next.before);
        let catalogue = Catalogue::parse("[[etcd]]\nrelease = \"3.5.28\"\n").unwrap();
        assert_eq!(catalogue.etcd_before(next), EtcdRelease::new(3, 5, 28));
        assert!(catalogue.is_open());
    }

    #[test]
    fn only_versions_newer_than_the_current_version_are_suggested() {
        let approved = |patch| format!("[[approved]]\nversion = \"v1.20.{patch}\"\n");
        let bad = "[[known-bad]]\nversion = \"v1.20.4\"\nwhy = \"slow\"\n".to_owned();
        let catalogue = Catalogue::parse(&[approved(2), approved(3), bad, approved(9)].concat()).unwrap();
        let nearest = |present: Option<&str>| catalogue.nearest(version("v1.20.4"), present.map(version));
        assert_eq!(nearest(None), [version("v1.20.3"), version("v1.20.9")]);
        assert_eq!(nearest(Some("v1.20.3")), [version("v1.20.9")]);
        assert_eq!(nearest(Some("v1.20.9")), []);
        let older = catalogue.nearest(version("v1.20.1"), Some(version("v1.20.3")));
        assert_eq!(older, [version("v1.20.9")]);
    }
}
