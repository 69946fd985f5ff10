//! Gates for the operator's catalogue of versions.

use super::Occasion::{Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, Situation, When};
use crate::plan::catalogue::Entry;

/// Refuses a target version that the catalogue lists as bad.
pub(super) static KNOWN_BAD: Gate = Gate {
    name: "known-bad",
    about: "the version catalogue does not list the target version as bad",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Machines(|situation| {
        let target = situation.target;
        let found = match situation.catalogue().entry(target) {
            Some(Entry::KnownBad { why }) if needs_upgrade(situation) => {
                let why = why.trim().trim_end_matches('.');
                Some(format!(
                    "the version catalogue lists {target} as bad. Cause: {why}. {}",
                    allowed(situation)
                ))
            }
            _ => None,
        };
        found.map(Finding::closed).into_iter().collect()
    }),
};

/// Refuses a target version that the operator has not approved in the catalogue.
pub(in crate::plan) static OFF_CATALOGUE: Gate = Gate {
    name: "off-catalogue",
    about: "the version catalogue lists the target version as approved (not checked without a catalogue)",
    occasions: &[Upgrade],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Machines(|situation| {
        let (target, catalogue) = (situation.target, situation.catalogue());
        let off = !catalogue.is_open() && catalogue.entry(target).is_none() && needs_upgrade(situation);
        let found =
            off.then(|| format!("{target} is not approved in the version catalogue. {}", allowed(situation)));
        found.map(Finding::closed).into_iter().collect()
    }),
};

/// The catalogue can mark a version as a required stop. This gate refuses an upgrade that would
/// skip such a version.
pub(super) static REQUIRED_STOP: Gate = Gate {
    name: "required-stop",
    about: "the upgrade skips no version that the version catalogue requires",
    occasions: &[Upgrade, Undo],
    acceptable: Acceptable::Never,
    when: When::Before,
    check: GateCheck::Cluster(|situation, cluster| {
        let (present, target) = (cluster.kubeadm_config_version, situation.target);
        let passed = situation.catalogue().required_between(present, target);
        let found = passed.map(|stop| {
            Finding::closed(format!(
                "the upgrade from {present} to {target} must not skip {stop}. Cause: the version catalogue \
                 marks {stop} as required. Hint: Upgrade every node to {stop} first"
            ))
        });
        found.collect()
    }),
};

/// Whether anything is left to upgrade. If the whole cluster already runs the target version, the
/// catalogue's gates do not refuse this version.
fn needs_upgrade(situation: &Situation<'_>) -> bool {
    let present = situation.cluster().map(|cluster| cluster.kubeadm_config_version);
    present != Some(situation.target) || situation.to_raise().next().is_some()
}

/// Returns a hint for a refused target version. The hint names the nearest versions that the
/// catalogue approves.
fn allowed(situation: &Situation<'_>) -> String {
    let present = situation.cluster().map(|cluster| cluster.kubeadm_config_version);
    match (situation.catalogue().nearest(situation.target, present).as_slice(), present) {
        ([before, after], _) => {
            format!("Hint: Use an approved version. The nearest are {before} and {after}")
        }
        ([one], _) => format!("Hint: Use an approved version. The nearest is {one}"),
        (_, Some(present)) => format!("Note: The catalogue approves no version newer than {present}"),
        (_, None) => "Note: The catalogue approves no version at all".to_owned(),
    }
}
