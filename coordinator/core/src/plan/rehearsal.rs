//! Decides which nodes rehearse their upgrade, and what follows from a node's rehearsal.

use liftlock_proto::message;
use liftlock_proto::plan::{Plan, PlannedNode, Role};
use liftlock_proto::rehearsal::{ALL, API_SERVER, KUBELET, STORED_OBJECTS, Target};
use liftlock_proto::v1::{RehearsalCheck, RehearsalVerdict, SettingChange, UpgradeRehearsal};
use liftlock_proto::version::KubernetesVersion;

use crate::lists::{listed, listed_if_any};
use crate::plan::gates::request::{DATA_LOSS, REHEARSAL};
use crate::plan::gates::{DRIFT, Gate, UNKNOWN_MINOR, unknown_minor_note};
use crate::plan::minors::minors;
use crate::plan::refusal::Refusal;
use crate::plan::stop_kind::StopKind;
use crate::plan::undo::Stage;

/// Whether the node rehearses as part of its preparation.
pub fn is_due(plan: &Plan, planned: &PlannedNode) -> bool {
    !plan.policy.accepts(REHEARSAL.name) && Target::of(&planned.prepare).is_some()
}

/// The note for a plan whose gate `unknown-minor` opens only if the rehearsal passes.
pub fn opens_unknown_minor(plan: &Plan) -> Option<String> {
    let minor = plan.to_version.minor;
    let is_first = |planned: &PlannedNode| planned.role == Role::FirstControlPlane && is_due(plan, planned);
    let is_unknown =
        minor > plan.from_version.minor && minors().of(minor).is_none_or(|row| row.unread.is_some());
    (is_unknown && !plan.policy.accepts(UNKNOWN_MINOR.name) && plan.nodes.iter().any(is_first))
        .then(|| unknown_minor_note(plan.to_version))
}

/// Why the plan must not start after this rehearsal of one of its nodes. Empty if it may.
pub fn refusals(plan: &Plan, planned: &PlannedNode, rehearsal: &UpgradeRehearsal) -> Vec<Refusal> {
    let (node, version) = (&planned.name, plan.to_version);
    let mut found: Vec<(&Gate, String)> = Vec::new();
    let is_undo = plan.policy.kind.is_undo();
    found.extend(data_loss(version, rehearsal).filter(|_| is_undo).map(|why| (&DATA_LOSS, why)));
    for check in &rehearsal.checks {
        let RehearsalCheck { subject, text, setting, file, changes, .. } = check;
        if check.verdict() == RehearsalVerdict::Refused && !(is_undo && subject == STORED_OBJECTS) {
            let hint = if setting.is_empty() {
                String::new()
            } else {
                format!(". Hint: Change {setting} in {file}")
            };
            let what = format!("the check {subject} has failed in the rehearsal of {version} on {node}");
            found.push((&REHEARSAL, format!("{what}. Cause: {text}{hint}")));
        }
        if let Some(lost) = listed_if_any(changes.iter().filter(|change| change.lost).map(describe)) {
            let hint = "Hint: Undo these edits, and make them again after the upgrade";
            found.push((
                &DRIFT,
                format!("the upgrade would undo your edits of {subject} on {node}: {lost}. {hint}"),
            ));
        }
    }
    let has_passed = |subject: &&str| {
        rehearsal
            .checks
            .iter()
            .any(|check| check.subject == *subject && check.verdict() == RehearsalVerdict::Passed)
    };
    let must_read = version.minor < plan.from_version.minor
        && planned.role == Role::FirstControlPlane
        && StopKind::of(plan) != StopKind::Undo(Stage::Etcd);
    if must_read && found.is_empty() && !has_passed(&STORED_OBJECTS) {
        let why = message::joined(&gaps(rehearsal));
        found.push((
            &DATA_LOSS,
            format!("it is unknown whether {version} can read today's data. Cause: {why}"),
        ));
    }
    let again = if is_undo { "run `liftlock undo`" } else { "start a new upgrade" };
    let needed = if planned.role.is_control_plane() { &[KUBELET, API_SERVER][..] } else { &[KUBELET] };
    let missing = listed_if_any(needed.iter().filter(|subject| !has_passed(subject)));
    if let Some(missing) = missing.filter(|_| found.is_empty() && opens_unknown_minor(plan).is_some()) {
        let (minor, why) = (version.minor_name(), message::joined(&gaps(rehearsal)));
        let what =
            format!("Liftlock does not know all changes of {minor}, and {node} has not rehearsed {missing}");
        found.push((&UNKNOWN_MINOR, format!("{what}. Cause: {why}")));
    }
    found.retain(|(gate, _)| !plan.policy.accepts(gate.name));
    let refusal = |(gate, text): (&Gate, String)| {
        Refusal::of(gate, format!("{text}. Hint: To continue anyway, {again} with --accept {}", gate.name))
            .acceptable_if(true)
    };
    found.into_iter().map(refusal).collect()
}

/// What the API server of the earlier `version` has failed to read in this rehearsal, if anything.
pub fn data_loss(version: KubernetesVersion, rehearsal: &UpgradeRehearsal) -> Option<String> {
    let check = rehearsal
        .checks
        .iter()
        .find(|check| check.subject == STORED_OBJECTS && check.verdict() == RehearsalVerdict::Refused)?;
    Some(format!(
        "{version} cannot keep all of today's data. Cause: {}. Hint: Delete these objects, or remove these \
         fields",
        check.text
    ))
}

/// One message for each check that was not rehearsed.
pub fn gaps(rehearsal: &UpgradeRehearsal) -> Vec<String> {
    let is_gap = |check: &&RehearsalCheck| {
        !matches!(check.verdict(), RehearsalVerdict::Passed | RehearsalVerdict::Refused)
    };
    let gap = |RehearsalCheck { subject, text, .. }: &RehearsalCheck| match subject.as_str() {
        ALL => format!("not rehearsed: the upgrade. Cause: {text}"),
        _ => format!("not rehearsed: {subject}. Cause: {text}"),
    };
    rehearsal.checks.iter().filter(is_gap).map(gap).collect()
}

/// The checks that have passed, and the settings that change. `None` if none has passed.
pub fn summary(rehearsal: &UpgradeRehearsal) -> Option<String> {
    let passed = rehearsal.checks.iter().filter(|check| check.verdict() == RehearsalVerdict::Passed);
    let subjects = listed_if_any(passed.clone().map(|check| &check.subject))?;
    let changed = passed.filter(|check| !check.changes.is_empty());
    let notes = changed
        .map(|check| format!(". Note: In {}, {}", check.subject, listed(check.changes.iter().map(describe))));
    let seconds = rehearsal.duration_ms.div_ceil(1000);
    Some(format!("took {seconds} s, and these checks have passed: {subjects}{}", notes.collect::<String>()))
}

/// A change in words, such as `--v=2 arrives`.
pub fn describe(SettingChange { setting, before, after, .. }: &SettingChange) -> String {
    match (before.is_empty(), after.is_empty()) {
        (true, _) => format!("{setting}={after} arrives"),
        (false, true) => format!("{setting}={before} leaves"),
        (false, false) => format!("{setting} changes from {before} to {after}"),
    }
}

#[cfg(test)]
mod tests;
