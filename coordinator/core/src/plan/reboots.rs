//! Tells the operator what the reboots of a path would lose.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_proto::step::Step;

use crate::cluster::ClusterReport;
use crate::lists::listed;
use crate::plan::path::Path;

/// One note for each set of nodes that would lose the same. A network plug-in may well bring these
/// things back, so they refuse no plan.
pub fn notes(path: &Path, report: &ClusterReport) -> Vec<String> {
    let mut losing = BTreeMap::<_, BTreeSet<_>>::new();
    for node in path.plans().flat_map(|plan| &plan.nodes) {
        let agent = report.nodes.get(&node.name).and_then(|reported| reported.agent.as_ref());
        if let Some(lost) = agent.map(|agent| &agent.findings.lost_at_boot).filter(|lost| !lost.is_empty())
            && node.steps.iter().any(|step| matches!(step, Step::Reboot { .. }))
        {
            losing.entry(lost).or_default().insert(&node.name);
        }
    }
    let note = |(lost, nodes)| {
        format!(
            "A reboot of {} can lose {}, because no file in sysctl.d or modules-load.d asks for it.",
            listed(nodes),
            listed(lost)
        )
    };
    losing.into_iter().map(note).collect()
}
