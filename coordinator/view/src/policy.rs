//! Shows the options of a plan.

use liftlock_core::lists::listed_if_any;
use liftlock_core::plan::blocked::{drains, on_blocked_of};
use liftlock_core::plan::maintenance;
use liftlock_core::rollout::sparing::JOB_TIMEOUT_S;
use liftlock_proto::blocked::{NodePolicy, OnBlocked};
use liftlock_proto::convert::is_default;
use liftlock_proto::general_options;
use liftlock_proto::maintenance::{RebootPolicy, WantedRuntime};
use liftlock_proto::plan::{OnFailure, Plan, PlannedNode, Policy, Replacement};
use liftlock_proto::step::Step;
use liftlock_proto::strategy::Strategy;
use serde::Serialize;

/// Defines [`PolicyView`], with a field for each option in `proto/src/options.rs`.
macro_rules! define_policy_view {
    ($(#[$about:meta] $Group:ident {$(
        $(#[$doc:meta])+
        $name:ident: $Type:ty = $default:expr,
            stored $stored:tt, document $document:tt, flag $flag:tt $(, output $output:tt)?;
    )+})+) => {
        /// The options of an upgrade.
        #[derive(Debug, Serialize)]
        pub struct PolicyView {
            $($($(#[$doc])+ $(#[serde $output])? pub $name: $Type,)+)+
            /// How many workers may fail without stopping the upgrade of the other nodes; omitted
            /// if 0.
            #[serde(skip_serializing_if = "is_default")]
            pub failure_budget: u32,
            /// The node that is replaced, and the machine that replaces it. Omitted if the plan is
            /// an upgrade.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub replacement: Option<Replacement>,
            /// The nodes that will be the control planes after the upgrade; omitted if the current
            /// control planes stay.
            #[serde(skip_serializing_if = "Vec::is_empty")]
            pub control_planes: Vec<String>,
            /// How the workers are upgraded; omitted if they are upgraded in place.
            #[serde(skip_serializing_if = "Strategy::is_in_place")]
            pub strategy: Strategy,
            /// What to do when a worker cannot be drained; omitted if it is `pause`.
            #[serde(skip_serializing_if = "OnBlocked::is_pause")]
            pub on_blocked: OnBlocked,
            /// Settings for individual workers; omitted if there are none.
            #[serde(skip_serializing_if = "Vec::is_empty")]
            pub nodes: Vec<NodePolicy>,
        }

        impl From<Policy> for PolicyView {
            fn from(policy: Policy) -> Self {
                Self {
                    $($($name: policy.$name,)+)+
                    failure_budget: policy.workers.failure_budget,
                    replacement: policy.kind.replacement().cloned(),
                    control_planes: policy.control_planes.nodes,
                    strategy: policy.workers.strategy,
                    on_blocked: policy.on_blocked,
                    nodes: policy.workers.nodes,
                }
            }
        }
    };
}
general_options!(define_policy_view);

impl PolicyView {
    /// Says what happens after a node has failed.
    pub(super) fn when_a_node_fails(&self) -> &'static str {
        match self.on_failure {
            // `liftlock replace` has no option `--on-failure`.
            OnFailure::Halt if self.replacement.is_some() => {
                "the replacement halts, and you decide how to continue"
            }
            OnFailure::Halt => "no other node is upgraded, and you decide how to continue (--on-failure)",
            OnFailure::RollBackNode => "it is rolled back, and you decide how to continue",
            OnFailure::RollBackCluster => "every changed node is rolled back, in reverse order",
        }
    }
}

/// Returns one line for each setting that can lose data, turns off a check or prolongs a drain.
/// Operators must see these settings before they confirm or sign the plan.
pub(super) fn risks(plan: &Plan) -> Vec<String> {
    let policy = &plan.policy;
    // Read the steps and not the policy, because a Node's annotation can also force a drain.
    let forced = plan.nodes.iter().filter(|node| on_blocked_of(node) == OnBlocked::Force);
    let restarts = |node: &&PlannedNode| {
        node.steps.iter().any(|step| {
            matches!(
                step,
                Step::RestartKubelet { .. }
                    | Step::UpgradeRuntime { .. }
                    | Step::UpdateSystem {}
                    | Step::Reboot { .. }
            )
        })
    };
    let undrained = plan.nodes.iter().filter(restarts).filter(|node| !drains(node));
    let job_limit_s = policy.job_timeout_seconds.unwrap_or(JOB_TIMEOUT_S);
    let lines = [
        maintenance::described(policy)
            .filter(|_| !policy.kind.is_maintenance())
            .map(|work| format!("Each upgraded node also gets: {work}")),
        policy.system_updates.then(|| "System updates cannot be undone, not even by a rollback".to_owned()),
        listed_if_any(policy.wait_for_jobs.iter().map(|selector| format!("\"{selector}\"")))
            .map(|labels| format!("Drains wait up to {job_limit_s} s for Jobs with the labels {labels}"))
            .or(policy
                .job_timeout_seconds
                .map(|seconds| format!("Drains wait up to {seconds} s for annotated Jobs"))),
        policy
            .delete_unmanaged_pods
            .then(|| "Drains delete pods that no controller would recreate".to_owned()),
        policy.delete_empty_dir_data.then(|| "Drains delete the data in emptyDir volumes".to_owned()),
        listed_if_any(forced.map(|node| &node.name)).map(|nodes| {
            let seconds = policy.drain_timeout_seconds;
            format!("Drains of {nodes} override disruption budgets after {seconds} s")
        }),
        policy.plain_drain.then(|| "Drains evict all pods of a workload at once".to_owned()),
        policy.new_pod_first.then(|| "A Deployment with one replica gets its new pod first".to_owned()),
        listed_if_any(undrained.map(|node| &node.name)).map(|nodes| {
            if policy.kind.is_undo() {
                format!("Downgraded without a drain, also if not Ready: {nodes}")
            } else {
                format!("Upgraded without a drain: {nodes}")
            }
        }),
        in_full(&policy.ignore_preflight_errors).map(|checks| format!("Ignored preflight checks: {checks}")),
        in_full(&policy.accepted).map(|gates| format!("Accepted gates: {gates}")),
    ];
    lines.into_iter().flatten().collect()
}

/// An operator signs these options, so a long list must not hide one.
fn in_full(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| names.join(", "))
}
