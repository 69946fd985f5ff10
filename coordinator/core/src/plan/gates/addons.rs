//! Gates for the add-ons that are stored on the control planes.

use std::collections::BTreeMap;

use liftlock_proto::name::NodeName;

use super::Occasion::{Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, When};
use crate::cluster::Addons;
use crate::lists::listed;
use crate::plan::addons::{addons, set_of};
use crate::plan::situation::{Candidate, Situation};

/// Refuses an upgrade if the add-ons cannot be read, or if a user other than root can change them.
/// Without this gate, the upgrade could apply only some of the add-ons, or apply files that such a
/// user has written.
pub(super) static UNREADABLE: Gate = Gate {
    name: "addons-unreadable",
    about: "the add-on manifests for the target version are readable by the agents and writable only by root",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Machines(|situation| {
        if situation.to_raise().all(|node| !node.control_plane()) {
            return Vec::new();
        }
        let name = set_of(situation);
        situation.control_planes().filter_map(|node| unreadable(node, name.as_deref())).collect()
    }),
};

/// Refuses an upgrade if the control planes have different add-ons. Liftlock applies the add-ons
/// from the control plane that it upgrades last. If the add-ons differed, the result would depend
/// on the order of the control planes.
pub(super) static DIFFER: Gate = Gate {
    name: "addons-differ",
    about: "every control plane has the same add-on manifests for the target version",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Machines(differ),
};

fn unreadable(node: &Candidate<'_>, name: Option<&str>) -> Option<Finding> {
    let unread = node.agent()?.findings.addons.as_ref().err();
    let unread =
        unread.map(|why| format!("the add-on manifests on {} cannot be read. Cause: {why}", node.name));
    let refused = || match addons(node, name?)? {
        Addons::Refused { why } => {
            Some(format!("the add-on manifests on {} cannot be applied. Cause: {why}", node.name))
        }
        Addons::Whole { .. } => None,
    };
    unread.or_else(refused).map(|why| Finding::closed(why).on(node.name))
}

fn differ(situation: &Situation<'_>) -> Vec<Finding> {
    let Some(name) = set_of(situation) else { return Vec::new() };
    let mut by_digest: BTreeMap<Option<&str>, Vec<&NodeName>> = BTreeMap::new();
    for node in situation.control_planes().filter(|node| node.agent().is_some()) {
        let digest = match addons(node, &name) {
            Some(Addons::Whole { digest }) => Some(digest.as_str()),
            None => None,
            // Skip add-ons that cannot be used, because the gate `addons-unreadable` reports them.
            Some(Addons::Refused { .. }) => continue,
        };
        by_digest.entry(digest).or_default().push(node.name);
    }
    if by_digest.len() < 2 {
        return Vec::new();
    }
    let descriptions = by_digest.into_iter().map(|(digest, nodes)| {
        let nodes = listed(nodes);
        match digest.map(|digest| digest.get(..12).unwrap_or(digest)) {
            Some(digest) => format!("Note: The manifests on {nodes} have the SHA-256 {digest}…"),
            None => format!("Note: There are no manifests on {nodes}"),
        }
    });
    vec![Finding::closed(format!(
        "the add-on manifests for {name} differ between the control planes. {}. Hint: Make these files and \
         the section [addons] of agent.toml the same on every control plane",
        descriptions.collect::<Vec<_>>().join(". ")
    ))]
}

#[cfg(test)]
mod tests {
    use liftlock_proto::plan::Policy;
    use liftlock_proto::step::Step;

    use super::*;
    use crate::cluster::ClusterReport;
    use crate::fixtures::{cluster_at, version};
    use crate::plan::planning::make_plan;

    fn with(sets: &[(&str, &str, &str)]) -> ClusterReport {
        let mut report = cluster_at(30);
        for (node, name, digit) in sets {
            let addons = match *digit {
                "!" => Addons::Refused { why: "it is writable by users other than root".to_owned() },
                digit => Addons::Whole { digest: digit.repeat(64) },
            };
            report.agent_mut(node).findings.addons.as_mut().unwrap().insert((*name).to_owned(), addons);
        }
        report
    }

    /// Lists the nodes that apply add-ons in a plan. Each entry has the node's name and the first
    /// character of the add-ons' digest, such as `cp3: a`.
    fn applying(sets: &[(&str, &str, &str)]) -> Vec<String> {
        let plan = make_plan(&with(sets), version(31), &Policy::default()).unwrap();
        let steps = plan.nodes.iter().flat_map(|node| node.steps.iter().map(move |step| (node, step)));
        let applying = steps.filter_map(|(node, step)| match step {
            Step::ApplyAddons { digest, .. } => Some(format!("{}: {}", node.name, &digest[..1])),
            _ => None,
        });
        applying.collect()
    }

    /// If there are add-ons for both v1.31.2 and v1.31, those for the exact version take
    /// precedence.
    #[test]
    fn last_control_plane_applies_the_addons_of_the_target_version() {
        let on_all = |name, digit| ["cp1", "cp2", "cp3"].map(|node| (node, name, digit)).to_vec();
        assert_eq!(applying(&[]), [""; 0]);
        assert_eq!(applying(&on_all("v1.30", "a")), [""; 0], "the add-ons are for another version");
        assert_eq!(applying(&on_all("v1.31", "a")), ["cp3: a"]);
        assert_eq!(applying(&[on_all("v1.31", "a"), on_all("v1.31.2", "b")].concat()), ["cp3: b"]);
    }

    // Invariant: ADDON-2
    /// The plan is refused if the control planes have different add-ons, or if a control plane
    /// cannot read its add-ons.
    #[test]
    fn plan_is_refused_unless_all_control_planes_have_the_same_addons() {
        let refusals = |on_cp3: &[(&str, &str, &str)]| {
            let report = with(&[&[("cp1", "v1.31", "a"), ("cp2", "v1.31", "a")], on_cp3].concat());
            make_plan(&report, version(31), &Policy::default()).unwrap_err()
        };
        for (on_cp3, rule, expected) in [
            (
                &[("cp3", "v1.31", "b")][..],
                "addons-differ",
                "on cp1, cp2 have the SHA-256 aaaaaaaaaaaa…. Note: The manifests on cp3 have the SHA-256 \
                 bbbbbbbbbbbb…",
            ),
            (&[], "addons-differ", "no manifests on cp3"),
            (&[("cp3", "v1.31", "!")], "addons-unreadable", "on cp3"),
        ] {
            let refusals = refusals(on_cp3);
            assert_eq!((refusals.len(), refusals[0].rule), (1, rule), "{refusals:?}");
            assert!(refusals[0].message.contains(expected), "{refusals:?}");
        }
    }
}
