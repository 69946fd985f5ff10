//! The stages on the way to a plan:
//!
//! 1. [`cluster`] requires a report.
//! 2. [`refusals`] checks the options, and the gates that apply to the plan's kind.
//! 3. [`admit`] lets pass what the operator has accepted.
//! 4. A [`Draft`] fits the steps to each node, adds pools and hooks, and seals the plan.
//!
//! The module of each kind adds only its own rules, nodes and steps. Machines that join or leave have
//! no pools and no hooks, so their plans need no draft.

use liftlock_proto::argv;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode, Policy, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::{AgentReport, ControlPlaneReport};
use crate::plan::gates::{self, Causes, Occasion};
use crate::plan::pools::{self, Arrangement, pool_of};
use crate::plan::refusal::Refusal;
use crate::plan::seal::seal;
use crate::plan::sequence::with_switched_repository;
use crate::plan::situation::{Candidate, Situation};
use crate::plan::{addons, blocked, external_etcd, hook_steps, strategy};

/// The report about the cluster. If there is none, the gates for single machines may say why.
pub(super) fn cluster<'a>(
    situation: &Situation<'a>,
    policy: &Policy,
) -> Result<&'a ControlPlaneReport, Vec<Refusal>> {
    situation.cluster().ok_or_else(|| {
        let mut causes = Causes::new();
        let on_machines = gates::of(policy).flat_map(|gate| gate.on_machines(situation, policy, &mut causes));
        on_machines.chain([Refusal::no_report(situation.unreported())]).collect()
    })
}

/// What the options and the gates say against changing these nodes in place, accepted or not.
pub(super) fn refusals(situation: &Situation<'_>, policy: &Policy) -> Vec<Refusal> {
    let mut refusals = option_rules(situation, policy);
    refusals.extend(gates::maintenance::refusals(situation, policy));
    refusals.extend(hook_steps::refusals(situation, policy));
    refusals.extend(closed_gates(situation, policy));
    refusals
}

/// The part of [`refusals`] that needs only the options and the Nodes, and no agent.
pub(super) fn option_rules(situation: &Situation<'_>, policy: &Policy) -> Vec<Refusal> {
    let mut refusals = shared_option_rules(policy);
    refusals.extend(pools::policy_rules(policy));
    refusals.extend(strategy::policy_rules(policy));
    refusals.extend(pools::cluster_rules(situation, policy));
    refusals.extend(blocked::refusals(situation, policy));
    refusals
}

/// The part of [`refusals`] that comes from the state of the cluster.
pub(super) fn closed_gates(situation: &Situation<'_>, policy: &Policy) -> Vec<Refusal> {
    let mut causes = Causes::new();
    gates::of(policy).flat_map(|gate| gate.refusals(situation, policy, &mut causes)).collect()
}

/// Fails with the refusals that the operator has not accepted, if there are any.
pub(super) fn admit(mut refusals: Vec<Refusal>, policy: &Policy) -> Result<(), Vec<Refusal>> {
    for Refusal { rule, .. } in &refusals {
        debug_assert!(
            gates::listed().any(|gate| gate.name == *rule && gate.applies_to(policy)),
            "add {:?} to the occasions of the gate {rule}",
            Occasion::of(policy)
        );
    }
    refusals.retain(|refusal| !refusal.is_accepted(policy));
    if refusals.is_empty() { Ok(()) } else { Err(refusals) }
}

/// A plan that changes nodes in place, before it is sealed.
pub(super) struct Draft<'a> {
    situation: &'a Situation<'a>,
    policy: &'a Policy,
    arrangement: Arrangement<'a>,
    nodes: Vec<PlannedNode>,
}

impl<'a> Draft<'a> {
    /// A draft without nodes.
    pub(super) fn new(situation: &'a Situation<'a>, policy: &'a Policy) -> Self {
        Self {
            situation,
            policy,
            arrangement: Arrangement::of(situation, &policy.workers),
            nodes: Vec::new(),
        }
    }

    /// The nodes that need a change, with the order and the roles of [`in_order`].
    pub(super) fn nodes_to_change(&self) -> Vec<(&'a Candidate<'a>, Role)> {
        let mut nodes = in_order(self.situation, &self.arrangement);
        nodes.retain(|(node, _)| self.situation.raises(node));
        nodes
    }

    /// Adds the next node. Fits its steps to its own settings for drains, and to an external etcd.
    pub(super) fn push(&mut self, node: &Candidate<'_>, role: Role, prepare: Vec<Step>, steps: Vec<Step>) {
        let on_blocked = blocked::on_blocked(self.policy, self.arrangement.on_blocked(node.name), node);
        let mut steps = blocked::with_on_blocked(steps, on_blocked);
        if self.policy.skips_drain(node.name) {
            steps.retain(|step| !matches!(step, Step::Drain { .. } | Step::RestoreSchedulability {}));
        }
        let steps = external_etcd::fitted(steps, self.situation, self.policy);
        self.nodes.push(PlannedNode {
            // A node that is down already must not wait for its pool's budget, or count as a canary.
            place: self.arrangement.place(node.name).filter(|_| !node.excused),
            ..planned_node(node.name, node.agent(), role, self.situation.target, prepare, steps)
        });
    }

    /// Lets a control plane apply the operator's add-ons. Call this after the last [`Self::push`].
    pub(super) fn apply_addons(&mut self) {
        addons::append(self.situation, &mut self.nodes);
    }

    /// The plan, which starts at the version `from`.
    pub(super) fn seal(self, from: KubernetesVersion) -> Result<Plan, Vec<Refusal>> {
        let (mut nodes, mut pools, to) = (self.nodes, self.arrangement.pools, self.situation.target);
        hook_steps::insert(&mut nodes, self.policy, from, to);
        pools.retain(|pool| nodes.iter().any(|planned| pool_of(planned) == Some(&pool.name)));
        seal(from, to, nodes, self.policy, pools)
    }
}

/// All nodes with their roles, in upgrade order. Control planes come first. Workers follow, grouped
/// by pool. The first control plane gets the role `FirstControlPlane`, even if it is already
/// upgraded.
pub(super) fn in_order<'s, 'a>(
    situation: &'s Situation<'a>,
    arrangement: &Arrangement<'_>,
) -> Vec<(&'s Candidate<'a>, Role)> {
    let mut candidates: Vec<&Candidate<'_>> = situation.nodes().collect();
    candidates.sort_by_key(|candidate| arrangement.rank(candidate.name));
    let role = |(position, node): (usize, &'s Candidate<'a>)| match position {
        _ if !node.control_plane() => (node, Role::Worker),
        0 => (node, Role::FirstControlPlane),
        _ => (node, Role::ControlPlane),
    };
    candidates.into_iter().enumerate().map(role).collect()
}

/// Creates the plan's entry for a node. If the node has one package repository for each minor
/// version, the node's steps include a switch to the repository for `version`.
pub(super) fn planned_node(
    name: &NodeName,
    agent: Option<&AgentReport>,
    role: Role,
    version: KubernetesVersion,
    prepare: Vec<Step>,
    steps: Vec<Step>,
) -> PlannedNode {
    let packages = agent.map_or_default(|agent| agent.packages.clone());
    let steps = if packages.split_by_minor { with_switched_repository(steps, version) } else { steps };
    PlannedNode { name: name.clone(), role, prepare, steps, place: None, packages }
}

/// Refuses invalid values of the options that plans of all kinds have.
pub(super) fn shared_option_rules(policy: &Policy) -> Vec<Refusal> {
    let mut refusals: Vec<Refusal> = policy
        .ignore_preflight_errors
        .iter()
        .filter(|name| !argv::preflight_check_name(name))
        .map(|name| {
            refusal!(
                &gates::request::PREFLIGHT_NAME,
                "\"{name}\" is not the name of a kubeadm preflight check. Hint: Copy the name from \
                 kubeadm's error, such as CoreDNSMigration"
            )
        })
        .collect();
    refusals.extend(blocked::option_rules(policy));
    if policy.drain_timeout_seconds == 0 {
        refusals.push(Refusal::of(
            &gates::request::DRAIN_TIMEOUT,
            "the drain timeout is 0 s, so every drain would time out. Hint: Set --drain-timeout to at least \
             1s",
        ));
    }
    refusals.extend(refuse_unknown_gates(policy));
    refusals
}

/// Returns a refusal for each invalid name in `policy.accepted`. Only the names of gates that an
/// operator may accept are valid.
pub fn refuse_unknown_gates(policy: &Policy) -> impl Iterator<Item = Refusal> {
    let (acceptable, how): (Vec<&str>, _) = match Occasion::of(policy) {
        Occasion::Replacement => (
            gates::acceptable_on(&[Occasion::Replacement]).collect(),
            "you can accept when you replace a node",
        ),
        _ => (gates::acceptable_names().collect(), "can be accepted"),
    };
    let is_known = |name: &str| acceptable.iter().any(|gate| gate.eq_ignore_ascii_case(name));
    let unknown: Vec<&String> = policy.accepted.iter().filter(|name| !is_known(name)).collect();
    unknown.into_iter().map(move |name| {
        refusal!(
            &gates::request::UNKNOWN_CONSENT,
            "\"{name}\" is not a gate that {how}: {}",
            gates::suggestion(name, &acceptable)
        )
    })
}
