//! The table of add-ons: `add-ons.toml`, and what operators add to it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use liftlock_proto::secrets::toml_error;
use liftlock_proto::text_file;
use serde::Deserialize;
use toml::value::Datetime;

/// What the makers of add-ons say about Kubernetes.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Table {
    #[serde(rename = "add-on")]
    pub(super) add_ons: Vec<Entry>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Entry {
    pub(super) name: String,
    /// A registry or a tag in these names does not count.
    #[serde(default)]
    pub(super) images: Vec<String>,
    #[serde(default)]
    pub(super) charts: Vec<String>,
    pub(super) source: String,
    pub(super) date: Datetime,
    pub(super) note: Option<String>,
    /// An entry holds for the later patch releases of its series too.
    pub(super) releases: BTreeMap<Release, Minors>,
    #[serde(default)]
    pub(super) broken: Vec<Breakage>,
}

/// The releases before `before` fail from the minor `kubernetes` on.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Breakage {
    pub(super) before: Release,
    pub(super) kubernetes: Minor,
    pub(super) why: String,
    pub(super) source: String,
}

/// A release of an add-on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Release {
    pub(super) series: (u32, u32),
    patch: u32,
}

/// A minor version of Kubernetes, written as `1.33`.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Minor(pub(super) u16);

/// Minor versions of Kubernetes, written as `1.31-1.35`, as `1.34-` or as `1.33`.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Minors(pub(super) RangeInclusive<u16>);

impl Table {
    /// The most bytes of an operator's file.
    pub const LARGEST_FILE: usize = 4 << 20;

    /// The table that comes with Liftlock. A test shows that it can be read.
    pub fn built_in() -> Self {
        toml::from_str(include_str!("add-ons.toml")).unwrap_or_default()
    }

    /// Adds the entries of an operator's file. Each replaces the entry of the same name. The error
    /// says where the file is invalid.
    pub fn with(mut self, file: &[u8]) -> Result<Self, String> {
        if file.len() > Self::LARGEST_FILE {
            return Err(format!("a file of add-ons may have at most {} MiB", Self::LARGEST_FILE >> 20));
        }
        let text = text_file::decode(file).map_err(|error| error.to_string())?;
        for entry in toml::from_str::<Self>(&text).map_err(toml_error)?.add_ons {
            if entry.images.is_empty() && entry.charts.is_empty() {
                return Err(format!("{} has neither `images` nor `charts`", entry.name));
            }
            self.add_ons.retain(|known| !known.name.eq_ignore_ascii_case(&entry.name));
            self.add_ons.push(entry);
        }
        Ok(self)
    }
}

impl Release {
    /// Reads a tag such as `v1.9.6` or `1.22.3-distroless`; `None` for one such as `latest`.
    pub(super) fn of(tag: &str) -> Option<Self> {
        let mut numbers =
            tag.trim_start_matches('v').split(['-', '+', '_']).next()?.split('.').map(str::parse);
        let series = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        Some(Self { series, patch: numbers.next().unwrap_or(Ok(0)).ok()? })
    }
}

impl TryFrom<String> for Release {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::of(&text).ok_or_else(|| format!("{text} is not a release such as 1.9 or 1.9.6"))
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { series: (major, minor), patch } = self;
        if *patch == 0 { write!(f, "{major}.{minor}") } else { write!(f, "{major}.{minor}.{patch}") }
    }
}

fn minor(text: &str) -> Result<u16, String> {
    let number = text.trim().trim_start_matches('v').strip_prefix("1.").and_then(|minor| minor.parse().ok());
    number.ok_or_else(|| format!("{text} is not a minor version of Kubernetes such as 1.33"))
}

impl TryFrom<String> for Minor {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        minor(&text).map(Self)
    }
}

impl TryFrom<String> for Minors {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (oldest, newest) = text.split_once('-').unwrap_or((&text, &text));
        let minors = minor(oldest)?..=if newest.trim().is_empty() { u16::MAX } else { minor(newest)? };
        if minors.is_empty() { Err(format!("{text} ends before it begins")) } else { Ok(Self(minors)) }
    }
}
