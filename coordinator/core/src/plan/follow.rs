//! Decides what an `UpgradePlan` that follows its minor version does next.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};

use crate::cluster::ClusterReport;
use crate::plan::catalogue::Catalogue;
use crate::plan::path::usable_releases;

const DAY_MS: u64 = 24 * 3600 * 1000;

/// What a document does by itself after its upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follow {
    /// For how long a patch release must have been available. `None` takes no release.
    pub patches_after_days: Option<u32>,
    /// Whether nodes reboot if they ask for it.
    pub reboots: bool,
}

/// What the coordinator remembers of releases. It outlives the rollouts in the store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Releases {
    /// When the coordinator first saw each of the [`patches`], in Unix milliseconds.
    pub available_since_ms: BTreeMap<KubernetesVersion, u64>,
    /// The releases whose undo an operator has started.
    pub undone: BTreeSet<KubernetesVersion>,
}

/// The next rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// An upgrade to this release.
    Patch(KubernetesVersion),
    /// A reboot of the nodes that ask for it.
    Reboots,
}

impl Due {
    /// Tells operators that this waits until a time in Unix milliseconds.
    pub fn announced(self, at_ms: u64) -> String {
        let at = Timestamp::from_second((at_ms / 1000).cast_signed()).unwrap_or(Timestamp::MAX);
        match self {
            Self::Patch(release) => {
                format!("{release} is available, and the UpgradePlan takes it after {at}")
            }
            Self::Reboots => format!("a node needs a reboot, and the UpgradePlan starts it after {at}"),
        }
    }
}

/// What the decision depends on, apart from the [`Releases`]. Times are in Unix milliseconds.
#[derive(Debug, Clone, Default)]
pub struct Circumstances {
    /// The [`patches`].
    pub patches: BTreeSet<KubernetesVersion>,
    /// The releases whose rollout was aborted or rolled back.
    pub abandoned: BTreeSet<KubernetesVersion>,
    /// Whether a node asks for a reboot.
    pub needs_reboot: bool,
    /// When the last rollout ended that rebooted nodes, or that did not complete.
    pub unrest_at_ms: Option<u64>,
    /// The present time.
    pub now_ms: u64,
}

/// The newer releases of the cluster's minor that the catalogue allows and every node can install.
pub fn patches(report: &ClusterReport, catalogue: &Catalogue) -> BTreeSet<KubernetesVersion> {
    let Some(present) = report.cluster.as_ref().map(|cluster| cluster.kubeadm_config_version) else {
        return BTreeSet::new();
    };
    usable_releases(report, present, catalogue).into_iter().filter(|release| *release > present).collect()
}

impl Releases {
    /// Notes these releases, and forgets those that the cluster has passed. A release keeps its time
    /// while it is missing, because a repository may be down for a moment.
    #[must_use]
    pub fn seeing(
        mut self,
        patches: &BTreeSet<KubernetesVersion>,
        present: KubernetesVersion,
        now_ms: u64,
    ) -> Self {
        self.available_since_ms.retain(|release, _| *release > present);
        for release in patches {
            self.available_since_ms.entry(*release).or_insert(now_ms);
        }
        self
    }
}

impl Follow {
    /// What a document that follows `minor` starts next, and when, in Unix milliseconds. That is `now_ms`
    /// if it is due. Reboots wait for a day after others and after an abort, so that a node that always
    /// asks does not reboot without end.
    pub fn next(self, minor: u16, releases: &Releases, now: &Circumstances) -> Option<(Due, u64)> {
        // An older release must not take the place of one that an operator has stopped.
        let stopped = releases.undone.union(&now.abandoned).filter(|release| release.minor == minor).max();
        let patches =
            now.patches.iter().rev().filter(|release| release.minor == minor && Some(*release) > stopped);
        let patches = patches.filter_map(|release| {
            let since_ms = releases.available_since_ms.get(release)?;
            Some((Due::Patch(*release), since_ms + u64::from(self.patches_after_days?) * DAY_MS))
        });
        let reboots = (self.reboots && now.needs_reboot)
            .then(|| (Due::Reboots, now.unrest_at_ms.map_or(0, |at_ms| at_ms + DAY_MS)));
        patches
            .chain(reboots)
            .map(|(due, at_ms)| (due, at_ms.max(now.now_ms)))
            .min_by_key(|(_, at_ms)| *at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOW: Follow = Follow { patches_after_days: Some(7), reboots: true };

    fn patch(number: u16) -> KubernetesVersion {
        KubernetesVersion::new(1, 36, number)
    }

    #[test]
    fn newest_release_that_has_waited_is_taken_unless_it_was_undone_or_withdrawn() {
        let both: BTreeSet<_> = [patch(2), patch(3)].into();
        let mut releases = Releases::default()
            .seeing(&[patch(2)].into(), patch(1), 0)
            .seeing(&BTreeSet::new(), patch(1), DAY_MS)
            .seeing(&both, patch(1), 3 * DAY_MS);
        let on =
            |day| Circumstances { patches: both.clone(), now_ms: day * DAY_MS, ..Circumstances::default() };
        assert_eq!(
            [6, 7, 10].map(|day| FOLLOW.next(36, &releases, &on(day))),
            [(2, 7), (2, 7), (3, 10)].map(|(number, day)| Some((Due::Patch(patch(number)), day * DAY_MS)))
        );
        assert_eq!(FOLLOW.next(37, &releases, &on(10)), None);
        assert_eq!(FOLLOW.next(36, &releases, &Circumstances { patches: BTreeSet::new(), ..on(10) }), None);
        assert_eq!(
            FOLLOW.next(36, &releases, &Circumstances { abandoned: [patch(3)].into(), ..on(10) }),
            None
        );
        releases.undone.insert(patch(2));
        assert_eq!(FOLLOW.next(36, &releases, &on(10)), Some((Due::Patch(patch(3)), 10 * DAY_MS)));
        releases.undone.insert(patch(3));
        assert_eq!(FOLLOW.next(36, &releases, &on(10)), None);
    }

    #[test]
    fn node_that_always_asks_reboots_once_a_day() {
        let at = |now_ms| Circumstances {
            needs_reboot: true,
            unrest_at_ms: Some(0),
            now_ms,
            ..Circumstances::default()
        };
        assert_eq!(
            [DAY_MS - 1, DAY_MS].map(|ms| FOLLOW.next(36, &Releases::default(), &at(ms))),
            [Some((Due::Reboots, DAY_MS)); 2]
        );
        assert_eq!(Follow { reboots: false, ..FOLLOW }.next(36, &Releases::default(), &at(DAY_MS)), None);
    }
}
