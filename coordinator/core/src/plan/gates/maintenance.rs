//! Refuses work beneath Kubernetes that does not fit the other settings, or the nodes.

use liftlock_proto::maintenance::RebootPolicy;
use liftlock_proto::plan::Policy;

use super::refusal::Refusal;
use super::request::{AGENT_TOO_OLD, MAINTENANCE};
use crate::plan::situation::{Candidate, Situation};

pub(in crate::plan) fn refusals(situation: &Situation<'_>, policy: &Policy) -> Vec<Refusal> {
    if !policy.changes_systems() && !policy.kind.is_maintenance() {
        return Vec::new();
    }
    if !policy.is_in_place() || policy.kind.is_undo() {
        return vec![refusal!(
            &MAINTENANCE,
            "a plan that replaces machines or systems, or undoes an upgrade, cannot also maintain the nodes. Hint: \
             Run `liftlock maintain` before or after it, without `redeploy` and strategies"
        )];
    }
    Refusal::joined(situation.to_raise().filter_map(|node| Some((node.name, refusal_of(node, policy)?))))
}

fn refusal_of(node: &Candidate<'_>, policy: &Policy) -> Option<Refusal> {
    let (name, installed) = (node.name, node.agent()?.findings.installed_kubelet);
    match (node.needs_reboot(), installed.zip(node.kubelet_version())) {
        (None, _) => Some(refusal!(
            &AGENT_TOO_OLD,
            "{name}'s agent is too old for maintenance. Hint: Run `liftlock upgrade-agents`"
        )),
        (Some(Err(why)), _) if policy.reboot == RebootPolicy::IfNeeded => Some(refusal!(
            &MAINTENANCE,
            "it is unknown whether {name} needs a reboot. Cause: {why}. Hint: With dnf, install its plug-in \
             needs-restarting. Hint: Or use --reboot always"
        )),
        (_, Some((installed, running))) if installed != running && policy.kind.is_maintenance() => {
            Some(refusal!(
                &MAINTENANCE,
                "{name} runs the kubelet {running}, but a restart would start {installed}. Hint: First finish or undo \
             this upgrade"
            ))
        }
        _ => None,
    }
}
