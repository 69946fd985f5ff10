//! Recognises the add-ons of a cluster, and says whether their makers support the stops of a path.
//!
//! Makers mostly list what they have tested, and their lists lag. So only known breakage closes a gate.

use std::collections::BTreeMap;

use liftlock_proto::installed::Installed;
use liftlock_proto::v1::{InstalledWorkload, ManifestFacts, Support};
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::{image, printable};

use super::{hazards, minors};
use crate::cluster::Fact;

mod table;
#[cfg(test)]
mod tests;

pub use table::Table;
use table::{Breakage, Entry, Release};

/// Whether what a cluster runs fits an upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compatibility {
    /// The cluster's version and the target.
    pub versions: (KubernetesVersion, KubernetesVersion),
    /// The add-ons that the table knows.
    pub add_ons: Fact<Vec<AddOn>>,
    /// What may hurt, but closes no gate, as messages.
    pub warnings: Vec<String>,
}

impl Compatibility {
    /// Judges an upgrade from the first of `versions` to the second.
    pub fn of(
        table: &Table,
        installed: &Installed,
        manifests: &ManifestFacts,
        versions @ (from, to): (KubernetesVersion, KubernetesVersion),
    ) -> Self {
        let stops: Vec<u16> = minors::stops(from, to).map(|stop| stop.minor).collect();
        let workloads = installed.workloads.as_ref().map_err(String::clone);
        Self {
            versions,
            add_ons: workloads.map(|all| add_ons(table, all, from.minor, &stops)),
            warnings: hazards::warnings(installed, manifests, from.minor, to.minor),
        }
    }

    /// For a cluster that no agent has described. This only warns, so that old agents can still upgrade.
    pub fn unknown(versions: (KubernetesVersion, KubernetesVersion), why: &str) -> Self {
        let warning = format!("it is unknown which add-ons the cluster runs. Cause: {why}");
        Self { versions, add_ons: Ok(Vec::new()), warnings: vec![warning] }
    }
}

/// One version of an add-on that the cluster runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddOn {
    /// The name in the table.
    pub name: String,
    /// The image's tag, or else the version in the chart's labels; empty if there is neither.
    pub version: String,
    /// The first workload that runs this version.
    pub workload: String,
    /// The makers' page.
    pub source: String,
    /// The day of that page's facts.
    pub date: String,
    /// Such as the news that the add-on is retired.
    pub note: Option<String>,
    /// One entry for each stop.
    pub stops: Vec<AtStop>,
    /// Why this upgrade is known to break the add-on, as a message.
    pub breakage: Option<String>,
}

/// What the makers say about one stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AtStop {
    /// The stop's minor version.
    pub minor: u16,
    /// What they say about the version that runs.
    pub support: Support,
    /// Unless that version is supported: the first later release that is.
    pub first_release: Option<String>,
}

/// The add-ons among `workloads`, for an upgrade from the minor `from` through the minors `stops`.
fn add_ons(table: &Table, workloads: &[InstalledWorkload], from: u16, stops: &[u16]) -> Vec<AddOn> {
    let of_entry = |entry: &Entry| {
        let versions = entry.versions(workloads).into_iter();
        versions.map(|(version, workload)| entry.judge(version, workload, from, stops)).collect::<Vec<_>>()
    };
    table.add_ons.iter().flat_map(of_entry).collect()
}

/// Only a registry's name has a dot or a port before the first slash.
fn without_registry(repository: &str) -> &str {
    repository
        .split_once('/')
        .filter(|(first, _)| first.contains(['.', ':']))
        .map_or(repository, |(_, rest)| rest)
}

impl Entry {
    /// Each version that runs, with its first workload. Labels count only if no tag is a release.
    fn versions<'a>(&self, workloads: &'a [InstalledWorkload]) -> BTreeMap<&'a str, &'a str> {
        let (mut tags, mut labels) = (BTreeMap::new(), BTreeMap::new());
        for InstalledWorkload { name, images, chart, app_version, .. } in workloads {
            for own in images.iter().filter(|one| self.has_image(image::repository(one))) {
                tags.entry(image::tag(own).unwrap_or_default()).or_insert(name.as_str());
            }
            if self.has_chart(chart) {
                labels.entry(app_version.as_str()).or_insert(name.as_str());
            }
        }
        if labels.is_empty() || tags.keys().any(|tag| Release::of(tag).is_some()) { tags } else { labels }
    }

    /// A mirror may put folders before the makers' path, or join its parts with dashes. It may also keep
    /// only the last part, which counts if it has the add-on's name.
    fn has_image(&self, repository: &str) -> bool {
        let letters = |text: &str| text.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
        let (last, joined) = (repository.rsplit('/').next(), repository.replace('/', "-"));
        self.images.iter().map(|own| without_registry(image::repository(own))).any(|own| {
            let folders = joined.strip_suffix(&own.replace('/', "-"));
            folders.is_some_and(|folders| folders.is_empty() || folders.ends_with('-'))
                || (own.rsplit('/').next() == last
                    && last.is_some_and(|last| letters(last).contains(&letters(&self.name))))
        })
    }

    /// `label` is a chart's name and version, such as `cert-manager-v1.14.4`.
    fn has_chart(&self, label: &str) -> bool {
        self.charts
            .iter()
            .any(|own| label.strip_prefix(own).and_then(|end| Release::of(end.strip_prefix('-')?)).is_some())
    }

    fn judge(&self, version: &str, workload: &str, from: u16, stops: &[u16]) -> AddOn {
        // The API server takes any text as an image.
        let (name, release, version) = (&self.name, Release::of(version), printable::line(version));
        let at_stop = |&minor: &u16| {
            let support = release.map_or(Support::Unspecified, |release| self.support(release, minor));
            let first = release.filter(|_| support != Support::Supported).and_then(|release| {
                let fixes = self.broken.iter().map(|breakage| breakage.before);
                let later = self.releases.keys().copied().chain(fixes).filter(|other| *other > release);
                later.filter(|other| self.support(*other, minor) == Support::Supported).min()
            });
            AtStop { minor, support, first_release: first.map(|first| first.to_string()) }
        };
        // An upgrade is not to blame for what was broken before.
        let breakage = self.broken.iter().find(|Breakage { before, kubernetes, .. }| {
            release.is_some_and(|release| release < *before)
                && stops.iter().any(|stop| (from + 1..=*stop).contains(&kubernetes.0))
        });
        AddOn {
            name: name.clone(),
            version: version.to_string(),
            workload: workload.to_owned(),
            source: self.source.clone(),
            date: self.date.to_string(),
            note: self.note.clone(),
            stops: stops.iter().map(at_stop).collect(),
            breakage: breakage.map(|Breakage { before, kubernetes, why, source }| {
                let minor = kubernetes.0;
                format!(
                    "{name} {version} fails on Kubernetes 1.{minor}. Cause: {why}. Note: See {source}. Hint: Before the stop \
                     1.{minor}, upgrade it to {before} or later"
                )
            }),
        }
    }

    fn support(&self, release: Release, minor: u16) -> Support {
        if self.broken.iter().any(|breakage| release < breakage.before && breakage.kubernetes.0 <= minor) {
            return Support::Broken;
        }
        match self.releases.range(..=release).next_back().filter(|(known, _)| known.series == release.series)
        {
            Some((_, minors)) if minors.0.contains(&minor) => Support::Supported,
            Some(_) => Support::Untested,
            None => Support::Unspecified,
        }
    }
}
