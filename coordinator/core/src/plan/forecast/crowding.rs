//! Finds the workloads whose replicas share one node. Drains cause this, and nothing undoes it.

use std::collections::BTreeMap;

use super::{PodGroup, Workloads};
use crate::lists::listed_if_any;

/// The warning names at most this many workloads.
const NAMED: usize = 20;

impl Workloads {
    /// A warning about the workloads that have several pods, all on one node, although another node
    /// suits them. `None` if there are none.
    pub fn crowded(&self) -> Option<String> {
        let mut workloads: BTreeMap<&str, Vec<&PodGroup>> = BTreeMap::new();
        for group in self.pods.iter().filter(|group| !group.workload.starts_with("Job ")) {
            workloads.entry(&group.workload).or_default().push(group);
        }
        let mut crowded = workloads.into_iter().filter_map(|(workload, groups)| {
            let mut pods = groups.iter().flat_map(|group| &group.on);
            let (node, second) = (pods.next()?, pods.next()?);
            let could_move = || {
                let mut others = self.nodes.iter().filter(|(name, room)| *name != node && room.schedulable);
                others.any(|(name, room)| groups.iter().any(|group| group.suits(name, room)))
            };
            (second == node && pods.all(|on| on == node) && could_move())
                .then(|| format!("{workload} on {node}"))
        });
        let named = listed_if_any(crowded.by_ref().take(NAMED))?;
        let more = Some(crowded.count()).filter(|more| *more > 0).map(|more| format!(", and {more} more"));
        Some(format!(
            "all replicas of these workloads now share one node: {named}{}. Hint: To spread them, use `kubectl \
             rollout restart`",
            more.unwrap_or_default()
        ))
    }
}
