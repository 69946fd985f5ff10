//! Finds what keeps the cluster current: patch releases, reboots and certificates that expire.

use std::collections::BTreeMap;

use liftlock_core::plan::follow::{Circumstances, Due, patches};
use liftlock_core::rollout::undo_offer::{Standing, UndoOffer};
use liftlock_core::rollout::{Phase, Rollout};
use liftlock_document::UpgradePlan;
use liftlock_proto::maintenance::{Maintenance, RebootPolicy};
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlanKind, Policy};
use liftlock_proto::v1::MaintenanceFacts;
use liftlock_proto::version::KubernetesVersion;
use liftlock_store::records::Change;

use super::{Keeper, Result, State};

/// What the cluster needs, by the agents' last reports.
#[derive(Debug, Clone)]
pub struct Needs {
    /// The newest usable patch release of the cluster's minor that nobody has undone.
    pub patch: Option<KubernetesVersion>,
    /// What each node of the cluster reports.
    pub nodes: BTreeMap<NodeName, MaintenanceFacts>,
}

/// What the watched documents will start later. Each look at them finds this anew.
#[derive(Default)]
pub(super) struct Announcements {
    /// What the last complete look has found.
    pub(super) shown: Vec<String>,
    coming: Vec<String>,
}

impl Announcements {
    /// Ends a look at the documents.
    pub(super) fn publish(&mut self) {
        for new in self.coming.iter().filter(|new| !self.shown.contains(new)) {
            tracing::info!("{new}");
        }
        self.shown = std::mem::take(&mut self.coming);
    }
}

impl Keeper {
    /// What the cluster needs. No release counts while the catalogue cannot be read.
    pub fn needs(&self) -> Needs {
        let (catalogue, state) = (self.catalogue().ok(), self.lock());
        let patches = catalogue.map_or_default(|catalogue| patches(state.facts.report(), &catalogue));
        Needs {
            patch: patches.difference(&state.saved.releases.undone).last().copied(),
            nodes: state.maintenance_facts().map(|(node, facts)| (node.clone(), facts.clone())).collect(),
        }
    }

    /// Whether a document that follows its minor must skip its own version, because the cluster has
    /// passed it or an operator has undone it.
    pub fn has_outlived(&self, document: &UpgradePlan) -> bool {
        let (own, state) = (document.spec.to_version, self.lock());
        let has_passed =
            state.cluster_version().is_some_and(|present| present.minor == own.minor && present > own);
        document.spec.follow.is_some() && (has_passed || state.saved.releases.undone.contains(&own))
    }

    /// The version and the policy of the rollout that `spec.follow` asks for now. Stores when each
    /// release was first seen, and fails if the store or the catalogue does.
    pub fn follow_up(&self, document: &UpgradePlan) -> Result<Option<(KubernetesVersion, Policy)>> {
        let (catalogue, mut state, now_ms) = (self.catalogue()?, self.lock(), self.clock.unix_ms());
        let Some((follow, present)) = document.follow().zip(state.cluster_version()) else { return Ok(None) };
        let patches = patches(state.facts.report(), &catalogue);
        let releases = state.saved.releases.clone().seeing(&patches, present, now_ms);
        if releases != state.saved.releases {
            self.commit(&mut state, Change { releases: Some(releases), ..Change::default() })?;
        }
        if let Some(UndoOffer { from, standing: Standing::HalfUndone, .. }) = state.undo_offer() {
            state.announcements.coming.push(format!(
                "the undo of {from} is half done, so an UpgradePlan with `spec.follow` starts nothing. Hint: \
                 Finish it with `liftlock undo`. Hint: Or upgrade again with `liftlock apply VERSION`"
            ));
            return Ok(None);
        }
        let rollouts = || state.saved.rollouts.values();
        let is_abandoned = |rollout: &&Rollout| matches!(rollout.phase(), Phase::Aborted | Phase::RolledBack);
        let unrest = rollouts()
            .rfind(|rollout| is_abandoned(rollout) || rollout.plan.policy.reboot != RebootPolicy::Never);
        let now = Circumstances {
            patches,
            abandoned: rollouts().filter(is_abandoned).map(Rollout::target).collect(),
            needs_reboot: state.maintenance_facts().any(|(_, facts)| facts.needs_reboot),
            unrest_at_ms: unrest.and_then(|rollout| rollout.ended_at_ms),
            now_ms,
        };
        let (own, policy) = document.clone().wanted();
        if present < own && state.saved.releases.undone.contains(&own) {
            state.announcements.coming.push(format!(
                "{own} was undone, so an UpgradePlan with `spec.follow` does not take it again. Hint: Set a \
                 later `toVersion`. Hint: Or run `liftlock apply {own}`"
            ));
        }
        let next = follow.next(own.minor, &state.saved.releases, &now);
        if let Some((due, at_ms)) = next.filter(|(_, at_ms)| *at_ms > now_ms) {
            state.announcements.coming.push(due.announced(at_ms));
            return Ok(None);
        }
        Ok(next.map(|(due, _)| match due {
            Due::Patch(release) => (release, policy),
            Due::Reboots => {
                let reboots = Policy { reboot: RebootPolicy::IfNeeded, ..Policy::default() };
                (
                    present,
                    Policy {
                        kind: PlanKind::Maintenance(Maintenance::default()),
                        ..policy.changing_systems_like(&reboots)
                    },
                )
            }
        }))
    }
}

impl State {
    fn cluster_version(&self) -> Option<KubernetesVersion> {
        Some(self.facts.report().cluster.as_ref()?.kubeadm_config_version)
    }

    fn maintenance_facts(&self) -> impl Iterator<Item = (&NodeName, &MaintenanceFacts)> {
        let members = self.facts.report().nodes.iter().filter(|(_, node)| node.object.is_some());
        members.filter_map(|(name, _)| Some((name, self.facts.get(name)?.maintenance.as_ref()?)))
    }
}
