//! Determines whether a policy upgrades nodes in place or replaces them. Refuses settings that do
//! not fit the chosen strategy.

use std::collections::BTreeSet;

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::plan::Policy;
use liftlock_proto::strategy::Strategy;
use liftlock_proto::version::KubernetesVersion;

use crate::plan::gates;
use crate::plan::refusal::Refusal;

/// Whether workers are replaced instead of upgraded.
pub(super) fn replaces_workers(policy: &Policy) -> bool {
    !policy.workers.strategy.is_in_place()
}

/// Whether the policy says to replace the control planes with new machines. If false, they are
/// upgraded in place.
pub(super) fn replaces_control_planes(policy: &Policy) -> bool {
    !policy.control_planes.strategy.is_in_place()
}

/// Refuses an upgrade in which the workers would skip `version`, although the catalogue requires
/// every node to stop at this version. This happens if the strategy replaces the workers. They are
/// replaced only after the last stop, so they never run the intermediate versions.
pub(super) fn passes_a_required_stop(version: KubernetesVersion, policy: &Policy) -> Refusal {
    refusal!(
        &gates::request::STRATEGY,
        "the workers would skip {version}, but the version catalogue marks it as required. Cause: the \
         strategy `{}` replaces the workers with machines that start at the target version. Hint: Upgrade \
         the cluster to {version} first",
        policy.workers.strategy
    )
}

/// Returns a refusal for each setting that is invalid or does not fit the strategy. For example,
/// `maxSurge` is allowed only with the strategy `surge`.
pub(super) fn policy_rules(policy: &Policy) -> Vec<Refusal> {
    let workers = &policy.workers;
    let strategy = workers.strategy;
    let without = |field: &str, allowed: &str| {
        refusal!(
            &gates::request::STRATEGY,
            "the setting `workers.{field}` has no effect, because `workers.strategy` is `{strategy}`. \
             Hint: Remove `workers.{field}`, or use the {allowed}"
        )
    };
    let mut refusals = control_plane_rules(policy);
    if workers.max_surge.is_some() && strategy != Strategy::Surge {
        refusals.push(without("maxSurge", "strategy `surge`"));
    }
    if let Some(share) = workers.max_surge.filter(|share| !share.is_valid()) {
        refusals.push(refusal!(
            &gates::request::STRATEGY,
            "the setting `maxSurge` cannot be {share}. Hint: Use a positive number, or a percentage from 1% \
             to 100%"
        ));
    }
    if workers.soak_seconds.is_some() && strategy != Strategy::BlueGreen {
        refusals.push(without("soakSeconds", "strategy `blue-green`"));
    }
    if strategy.is_in_place() {
        if !workers.with.is_empty() {
            refusals.push(without("with", "strategy `surge` or `blue-green`"));
        }
        return refusals;
    }
    let in_place = [
        ("maxUnavailable", workers.max_unavailable.is_some()),
        ("failureBudget", workers.failure_budget > 0),
        ("canary", workers.canary.is_some()),
        ("pools[].maxUnavailable", workers.pools.iter().any(|pool| pool.max_unavailable.is_some())),
        ("pools[].canary", workers.pools.iter().any(|pool| pool.canary.is_some())),
        ("pools[].pauseAfter", workers.pools.iter().any(|pool| pool.pause_after)),
    ];
    refusals.extend(
        in_place
            .into_iter()
            .filter(|(_, given)| *given)
            .map(|(field, _)| without(field, "strategy `in-place`")),
    );
    let skips = policy.on_blocked == OnBlocked::Skip
        || workers.nodes.iter().any(|node| node.on_blocked == OnBlocked::Skip)
        || workers.pools.iter().any(|pool| pool.on_blocked == Some(OnBlocked::Skip));
    let redeploys = policy
        .redeploy
        .then_some(("`redeploy`", "keeps a worker in the cluster and replaces its operating system"));
    let skips = skips.then_some(("`onBlocked: skip`", "keeps a worker that cannot be drained"));
    refusals.extend([redeploys, skips].into_iter().flatten().map(|(setting, why)| {
        refusal!(
            &gates::request::STRATEGY,
            "the settings {setting} and `workers.strategy: {strategy}` conflict. Cause: {setting} {why}, \
             but `{strategy}` removes the old workers. Hint: Remove {setting}, or use the strategy \
             `in-place`"
        )
    }));
    let mut named = BTreeSet::new();
    if let Some(twice) = workers.with.iter().find(|name| !named.insert(name.as_str())) {
        refusals.push(refusal!(
            &gates::request::STRATEGY,
            "the setting `workers.with` lists {twice} twice. Hint: List each machine once"
        ));
    }
    refusals
}

fn control_plane_rules(policy: &Policy) -> Vec<Refusal> {
    let (strategy, nodes) = (policy.control_planes.strategy, &policy.control_planes.nodes);
    let mut refusals = Vec::new();
    let mut refuse = |message: &str| refusals.push(Refusal::of(&gates::request::STRATEGY, message));
    match strategy {
        Strategy::InPlace if nodes.is_empty() => {}
        Strategy::InPlace => refuse(
            "the setting `controlPlanes.nodes` has no effect, because `controlPlanes.strategy` is \
             `in-place`. Hint: Remove `controlPlanes.nodes`, or use the strategy `surge`",
        ),
        Strategy::BlueGreen => refuse(
            "the setting `controlPlanes.strategy` cannot be `blue-green`. Cause: this strategy would need \
             two sets of etcd members, and a cluster has only one set. Hint: Use `in-place`. Hint: Or use \
             `surge`, which replaces one control plane at a time",
        ),
        Strategy::Surge if nodes.is_empty() => refuse(
            "the setting `controlPlanes.nodes` is required, because `controlPlanes.strategy` is `surge`. \
             Hint: List all control planes that the cluster should have after the upgrade",
        ),
        Strategy::Surge => {}
    }
    let mut named = BTreeSet::new();
    if let Some(twice) = nodes.iter().find(|name| !named.insert(name.as_str())) {
        refuse(&format!(
            "the setting `controlPlanes.nodes` lists {twice} twice. Hint: List each control plane once"
        ));
    }
    let workers = &policy.workers;
    if let Some(both) = workers.with.iter().find(|name| named.contains(name.as_str())) {
        refuse(&format!(
            "{both} is listed both as a control plane (`controlPlanes.nodes`) and as a new worker \
             (`workers.with`). Hint: Remove {both} from one of the two lists"
        ));
    }
    // The operator must list the machines that will join as workers. Otherwise the machine of an
    // old control plane could rejoin the cluster as a worker.
    if strategy == Strategy::Surge && replaces_workers(policy) && workers.with.is_empty() {
        refuse(
            "you must name the new workers when you replace both control planes and workers. Hint: List the \
             new workers in the option --with or the setting `workers.with`",
        );
    }
    if strategy == Strategy::Surge && policy.redeploy {
        refuse(
            "the settings `redeploy` and `controlPlanes.strategy: surge` conflict. Cause: `redeploy` keeps \
             a control plane in the cluster and replaces its operating system, but `surge` replaces the \
             whole machine. Hint: Remove `redeploy`, or use the strategy `in-place`",
        );
    }
    refusals
}

#[cfg(test)]
mod tests {
    use liftlock_proto::control_planes::ControlPlanes;
    use liftlock_proto::workers::{Share, Workers};

    use super::*;
    use crate::fixtures::owned;

    fn rules(policy: &Policy) -> Vec<String> {
        policy_rules(policy).into_iter().map(|one| one.message).collect()
    }

    fn surge() -> Workers {
        Workers { strategy: Strategy::Surge, ..Workers::default() }
    }

    #[test]
    fn worker_settings_that_contradict_the_strategy_are_refused() {
        let policy = |workers| Policy { workers, ..Policy::default() };
        assert_eq!(rules(&policy(surge())), [""; 0]);
        let blue_green = Workers { strategy: Strategy::BlueGreen, ..Workers::default() };
        let wrong: [(&str, Workers); 6] = [
            ("workers.maxSurge", Workers { max_surge: Some(Share::Nodes(1)), ..Workers::default() }),
            ("workers.with", Workers { with: vec!["n1".to_owned()], ..Workers::default() }),
            ("workers.soakSeconds", Workers { soak_seconds: Some(1), ..surge() }),
            ("workers.maxUnavailable", Workers { max_unavailable: Some(Share::Nodes(2)), ..surge() }),
            ("workers.failureBudget", Workers { failure_budget: 1, ..blue_green }),
            ("n1 twice", Workers { with: owned(&["n1", "n1"]), ..surge() }),
        ];
        for (field, workers) in wrong {
            let found = rules(&policy(workers));
            assert!(found.len() == 1 && found[0].contains(field), "{field}: {found:?}");
        }
        let skips = Policy { on_blocked: OnBlocked::Skip, redeploy: true, ..policy(surge()) };
        assert_eq!(rules(&skips).len(), 2);
    }

    #[test]
    fn contradictory_settings_for_control_planes_are_refused() {
        let policy = |strategy, nodes: &[&str]| {
            let control_planes = ControlPlanes { strategy, nodes: owned(nodes) };
            Policy { control_planes, ..Policy::default() }
        };
        let replaces = |nodes: &[&str]| policy(Strategy::Surge, nodes);
        assert_eq!(rules(&Policy::default()), [""; 0]);
        assert_eq!(rules(&replaces(&["n1"])), [""; 0]);
        let with = Workers { with: vec!["n1".to_owned()], ..surge() };
        let wrong = [
            ("in-place", policy(Strategy::InPlace, &["n1"])),
            ("blue-green", policy(Strategy::BlueGreen, &["n1"])),
            ("`controlPlanes.nodes` is required", replaces(&[])),
            ("n1 twice", replaces(&["n1", "n1"])),
            ("you must name the new workers", Policy { workers: surge(), ..replaces(&["n1"]) }),
            ("and as a new worker (`workers.with`)", Policy { workers: with, ..replaces(&["n1"]) }),
            ("redeploy", Policy { redeploy: true, ..replaces(&["n1"]) }),
        ];
        for (expected, policy) in wrong {
            let found = rules(&policy);
            assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
        }
    }
}
