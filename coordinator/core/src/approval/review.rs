//! Checks the plans of an upgrade before the operator signs them. Together, these plans are called
//! a proposal. The check runs on the operator's machine.
//!
//! The coordinator makes the plans. The operator knows only their versions and their policy, and
//! does not read every step. So this module checks that each step matches the versions and the
//! policy.

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::name::NodeName;
use liftlock_proto::node_hooks::NodeMoment;
use liftlock_proto::plan::{Plan, PlanKind, PlannedNode, Policy};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;
use liftlock_trust::encryption::Recipient;

use super::Proposal;
use crate::plan::planning::is_sealed;
use crate::plan::sequence::{API_OUTAGE, DRAIN_ONLY_NODE, reboot};
use crate::plan::undo;

/// The advice if the coordinator has sent an inconsistent plan.
const NOT_TRUSTED: &str = "Hint: Check that this machine and the coordinator run the same version of \
                           Liftlock. If they do, the coordinator is faulty or was tampered with";

impl Proposal {
    /// Returns a reason not to sign this proposal, or `None` if the checks find no problem.
    pub fn flaw(&self) -> Option<String> {
        let (first, last) = self.plans.first().zip(self.plans.last())?;
        for plan in &self.plans {
            if !is_sealed(plan) {
                return Some(format!(
                    "the content of plan {} does not match its hash. {NOT_TRUSTED}",
                    plan.id
                ));
            }
            if plan.policy != first.policy {
                return Some(format!(
                    "the plans {} and {} are parts of the same upgrade, but have different options. \
                     {NOT_TRUSTED}",
                    first.id, plan.id
                ));
            }
            let is_on_the_way = match plan.policy.kind {
                PlanKind::Undo { from } => {
                    plan.to_version == last.to_version && undo::is_possible(from, plan.to_version)
                }
                PlanKind::Upgrade | PlanKind::Maintenance(_) | PlanKind::Replacement(_) => {
                    (plan.from_version..=last.to_version).contains(&plan.to_version)
                }
            };
            if !is_on_the_way {
                return Some(format!(
                    "plan {} would install {}, but the upgrade goes from {} to {}. {NOT_TRUSTED}",
                    plan.id, plan.to_version, plan.from_version, last.to_version
                ));
            }
            for planned in &plan.nodes {
                let mut steps = planned.prepare.iter().chain(&planned.steps);
                if let Some(step) = steps.find(|step| !is_step_allowed(step, planned, plan)) {
                    return Some(format!(
                        "the step {} on {} has a version, an option or a position that plan {} does not \
                         allow. {NOT_TRUSTED}",
                        step.name(),
                        planned.name,
                        plan.id
                    ));
                }
            }
        }
        if self.terms.cluster_ca.is_empty() {
            return Some(
                "the signature needs the cluster's CA, but no agent on a control plane has reported the CA. \
                 Hint: Upgrade the agents first"
                    .to_owned(),
            );
        }
        let has_key = |node: &&NodeName| {
            self.terms.invitation_keys.get(node.as_str()).is_some_and(|key| key.parse::<Recipient>().is_ok())
        };
        let keyless = self.joining().find(|node| !has_key(node))?;
        Some(format!(
            "the signature must include the public key of the new node {keyless}, but its agent has not \
             reported one. Hint: Check that the agent on {keyless} is connected and up to date"
        ))
    }
}

/// Whether the plan's version and policy allow this step on this node.
#[deny(clippy::wildcard_enum_match_arm, reason = "a new step needs a decision here")]
fn is_step_allowed(step: &Step, planned: &PlannedNode, plan: &Plan) -> bool {
    let (policy, node) = (&plan.policy, &planned.name);
    let outage = |allowed: &bool| !allowed || policy.accepts(API_OUTAGE);
    let comes_after =
        |wanted: fn(&Step) -> bool| planned.steps.iter().take_while(|own| *own != step).any(wanted);
    let is_backed_up = || comes_after(|step| matches!(step, Step::BackUpNode { .. }));
    let may_go_back = || policy.kind.is_undo() && is_backed_up();
    // Maintenance installs no Kubernetes, and a kubelet may be older than the cluster.
    let is_target =
        |version: &KubernetesVersion| version == &plan.to_version && !policy.kind.is_maintenance();
    let is_kubelets = |version: &KubernetesVersion| {
        is_target(version) || (policy.kind.is_maintenance() && version.minor <= plan.to_version.minor)
    };
    match step {
        Step::RefreshPackages {}
        | Step::MeasureSpace { .. }
        | Step::EtcdSnapshot {}
        | Step::ExternalEtcdSnapshot {}
        | Step::BackUpNode { .. }
        | Step::SealProtectedPaths {}
        | Step::RestoreSchedulability {}
        | Step::VerifyProtectedPaths {} => true,
        Step::FetchPackages { version }
        | Step::PullImages { version, .. }
        | Step::PullEtcdImage { version, .. }
        | Step::VerifyControlPlane { version }
        | Step::VerifyNode { version }
        | Step::RestartKubelet { version }
        | Step::ApplyAddons { version, .. } => is_target(version),
        Step::SwitchRepository { version }
        | Step::InstallKubeadm { version }
        | Step::InstallKubelet { version }
        | Step::UpgradeEtcd { version, .. } => is_target(version) && is_backed_up(),
        Step::KubeadmUpgradeApply { version, ignore_preflight_errors }
        | Step::KubeadmUpgradeNode { version, ignore_preflight_errors, .. } => {
            is_target(version) && is_backed_up() && *ignore_preflight_errors == policy.ignore_preflight_errors
        }
        Step::KubeadmDowngrade { version, ignore_preflight_errors } => {
            may_go_back() && is_target(version) && *ignore_preflight_errors == policy.ignore_preflight_errors
        }
        Step::DowngradeKubeProxy { version } | Step::DowngradeCoredns { version } => {
            may_go_back() && is_target(version)
        }
        Step::DowngradeEtcd { .. } | Step::RestoreCriSocket {} => may_go_back(),
        Step::VerifyKubelet { version } => is_kubelets(version),
        Step::FetchRuntime { runtime, version } => *runtime == policy.runtime && is_kubelets(version),
        Step::UpgradeRuntime { runtime, version } => {
            *runtime == policy.runtime && is_kubelets(version) && is_backed_up()
        }
        Step::UpdateSystem {} => policy.system_updates && is_backed_up(),
        Step::Reboot { .. } => reboot(policy).as_ref() == Some(step) && is_backed_up(),
        Step::RenewCertificates { allow_api_outage } => {
            policy.renews_certificates() && outage(allow_api_outage) && is_backed_up()
        }
        Step::EtcdQuorumGate { allow_api_outage } => outage(allow_api_outage),
        Step::Drain {
            delete_unmanaged_pods,
            delete_empty_dir_data,
            allow_only_schedulable_node,
            on_blocked,
            ..
        } => {
            (*delete_unmanaged_pods, *delete_empty_dir_data) == (policy.delete_unmanaged_pods, policy.delete_empty_dir_data)
                && (!allow_only_schedulable_node || policy.accepts(DRAIN_ONLY_NODE))
                // For a worker, any value is allowed, because a Node annotation can override the
                // policy with `force`. The operator sees this override in the plan.
                && (!planned.role.is_control_plane()
                    || *on_blocked == OnBlocked::Pause
                    || policy.workers.nodes.iter().any(|one| one.name == node.as_str() && one.on_blocked == *on_blocked))
        }
        Step::Redeploy { version, allow_api_outage, .. } => {
            policy.redeploy && is_target(version) && outage(allow_api_outage)
        }
        Step::RunHooks { moment, hooks, .. } => match moment {
            NodeMoment::BeforeNode => *hooks == policy.node_hooks.before,
            NodeMoment::AfterNode => *hooks == policy.node_hooks.after,
        },
        Step::KubeadmJoin { version, role, ignore_preflight_errors } => {
            let is_named = policy.kind.replacement().is_some_and(|replacement| replacement.with == *node);
            let is_listed =
                policy.control_planes.nodes.iter().any(|name| name.eq_ignore_ascii_case(node.as_str()));
            let by_strategy =
                if role.is_control_plane() { is_listed } else { !policy.workers.strategy.is_in_place() };
            (is_named || by_strategy)
                && is_target(version)
                && *ignore_preflight_errors == policy.ignore_preflight_errors
        }
        Step::KubeadmReset { .. } => may_leave(policy, node),
        Step::RemoveEtcdMember { node } => may_leave(policy, node),
        Step::DeleteNode { node, also } => {
            std::iter::once(node).chain(also).all(|node| may_leave(policy, node))
        }
    }
}

fn may_leave(policy: &Policy, node: &NodeName) -> bool {
    match policy.kind.replacement() {
        Some(replacement) => replacement.old == *node,
        None => !policy.workers.strategy.is_in_place() || !policy.control_planes.strategy.is_in_place(),
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::plan::Role;
    use liftlock_proto::version::KubernetesVersion;
    use liftlock_testing::planned;

    use super::*;
    use crate::approval::Terms;
    use crate::plan::seal::seal;
    use crate::plan::sequence::{join, leave, under_lease};

    const FROM: KubernetesVersion = KubernetesVersion::new(1, 35, 3);
    const TO: KubernetesVersion = KubernetesVersion::new(1, 36, 2);

    fn proposal(steps: Vec<Step>) -> Proposal {
        let plan = seal(FROM, TO, vec![planned("w1", Role::Worker, steps)], &Policy::default(), Vec::new());
        let terms = Terms { cluster_ca: vec!["sha256:00".to_owned()], ..Terms::default() };
        Proposal { plans: vec![plan.unwrap()], terms }
    }

    // Invariant: SIGN-5
    #[test]
    fn plan_review_detects_steps_that_the_operator_did_not_request() {
        let (policy, role) = (Policy::default(), Role::Worker);
        let honest = under_lease(role, TO, &policy, None);
        assert_eq!(proposal(honest.clone()).flaw(), None);
        let deleting = Policy { delete_empty_dir_data: true, ..Policy::default() };
        let with = |step| [honest.clone(), vec![step]].concat();
        for (steps, step) in [
            ([honest.clone(), leave(role, &policy)].concat(), "kubeadm-reset"),
            (join(Role::ControlPlane, TO, &policy), "kubeadm-join"),
            (under_lease(role, FROM, &policy, None), "install-kubeadm"),
            (under_lease(role, TO, &deleting, None), "drain"),
            (under_lease(role, TO, &policy, Some(&[])), "redeploy"),
            (with(Step::UpdateSystem {}), "update-system"),
            (with(Step::Reboot { only_if_needed: true, allow_api_outage: false }), "reboot"),
            (with(Step::RenewCertificates { allow_api_outage: false }), "renew-certificates"),
            (with(Step::UpgradeRuntime { runtime: "2".parse().unwrap(), version: TO }), "upgrade-runtime"),
            (honest[1..].to_vec(), "install-kubeadm"),
        ] {
            let flaw = proposal(steps).flaw().unwrap();
            assert!(flaw.contains(&format!("the step {step} on w1")), "{step}: {flaw}");
        }
        let mut changed = proposal(honest);
        changed.plans[0].nodes[0].steps.pop();
        assert!(changed.flaw().unwrap().contains("does not match its hash"));
    }
}
