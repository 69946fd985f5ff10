//! Finds what an operator would have to allow, so that a refused plan passes.
//!
//! One refusal can hide another. A drain that may not delete an emptyDir hides what it would take down,
//! and what would block it. So the policy is widened step by step.

use liftlock_proto::plan::Policy;
use liftlock_proto::v1::{Forecast, ForecastKind, Undeletable};

use super::gates::request::DRAIN_WILL_HALT;

/// What happens under one policy.
#[derive(Debug, Default)]
pub struct Attempt {
    /// The names of the closed gates.
    pub closed: Vec<String>,
    /// The forecast, if the attempt has come that far.
    pub forecast: Option<Forecast>,
}

/// What follows if the operator allows everything that is in the way.
#[derive(Debug)]
pub struct Consent {
    /// The policy under which no gate is closed; `None` if a gate cannot be accepted.
    pub policy: Option<Policy>,
    /// The last forecast. It also has the findings that have halted the earlier ones.
    pub forecast: Option<Forecast>,
}

/// Widens `policy` until `attempt` finds no closed gate, or until that no longer helps.
pub fn find(policy: &Policy, mut attempt: impl FnMut(&Policy) -> Attempt) -> Consent {
    let (mut policy, mut last) = (policy.clone(), None::<Forecast>);
    loop {
        let Attempt { closed, forecast } = attempt(&policy);
        let wider = widened(&policy, &closed, forecast.as_ref());
        if let Some(mut forecast) = forecast {
            let refused = last.into_iter().flat_map(|earlier| earlier.findings);
            forecast.findings.splice(..0, refused.filter(|finding| finding.kind() == ForecastKind::Refused));
            last = Some(forecast);
        }
        if closed.is_empty() || wider == policy {
            return Consent { policy: closed.is_empty().then_some(policy), forecast: last };
        }
        policy = wider;
    }
}

fn widened(policy: &Policy, closed: &[String], forecast: Option<&Forecast>) -> Policy {
    let mut wider = policy.clone();
    if closed.iter().any(|gate| gate == DRAIN_WILL_HALT.name) {
        let refuses =
            |what| forecast.iter().flat_map(|all| &all.findings).any(|one| one.undeletable() == what);
        wider.delete_empty_dir_data |= refuses(Undeletable::EmptyDirData);
        wider.delete_unmanaged_pods |= refuses(Undeletable::UnmanagedPod);
    }
    // To accept a halt helps nobody while the drain can still be made to pass.
    let may_pass = wider != *policy;
    for gate in closed.iter().filter(|gate| !(may_pass && *gate == DRAIN_WILL_HALT.name)) {
        if !wider.accepts(gate) {
            wider.accepted.push(gate.clone());
        }
    }
    wider
}

/// The command-line options that turn the policy `asked` into `wider`.
pub fn options(asked: &Policy, wider: &Policy) -> Vec<String> {
    let flags = [
        (wider.delete_empty_dir_data && !asked.delete_empty_dir_data, "--delete-empty-dir-data"),
        (wider.delete_unmanaged_pods && !asked.delete_unmanaged_pods, "--delete-unmanaged-pods"),
    ];
    let mut options: Vec<_> =
        flags.into_iter().filter(|(is_new, _)| *is_new).map(|(_, flag)| flag.to_owned()).collect();
    let gates: Vec<_> =
        wider.accepted.iter().filter(|gate| !asked.accepts(gate)).map(String::as_str).collect();
    if !gates.is_empty() {
        options.extend(["--accept".to_owned(), gates.join(",")]);
    }
    options
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::ForecastFinding;

    use super::*;

    /// The gate `first` hides the forecast, in which an emptyDir hides a workload that goes down.
    fn attempt(policy: &Policy, can_accept: bool) -> Attempt {
        if !(can_accept && policy.accepts("first")) {
            return Attempt { closed: vec!["first".to_owned()], forecast: None };
        }
        let (closed, kind, undeletable) = if policy.delete_empty_dir_data {
            (Vec::new(), ForecastKind::Downtime, Undeletable::Unspecified)
        } else {
            (vec![DRAIN_WILL_HALT.name.to_owned()], ForecastKind::Refused, Undeletable::EmptyDirData)
        };
        let finding =
            ForecastFinding { kind: kind.into(), undeletable: undeletable.into(), ..Default::default() };
        Attempt { closed, forecast: Some(Forecast { findings: vec![finding], ..Forecast::default() }) }
    }

    #[test]
    fn one_answer_has_every_option_and_every_hidden_finding() {
        let asked = Policy::default();
        let Consent { policy, forecast } = find(&asked, |policy| attempt(policy, true));
        assert_eq!(options(&asked, &policy.unwrap()), ["--delete-empty-dir-data", "--accept", "first"]);
        let kinds: Vec<_> = forecast.unwrap().findings.iter().map(ForecastFinding::kind).collect();
        assert_eq!(kinds, [ForecastKind::Refused, ForecastKind::Downtime]);
    }

    #[test]
    fn no_policy_helps_against_a_gate_that_cannot_be_accepted() {
        assert_eq!(find(&Policy::default(), |policy| attempt(policy, false)).policy, None);
    }
}
