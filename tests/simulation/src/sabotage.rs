//! Deliberate bugs that the simulation must detect. Liftlock's own code does not contain these
//! bugs. Instead, a part of the simulation behaves as if Liftlock had the bug.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use clap::ValueEnum;
use liftlock_agent::session::LeasedSteps;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{Limits, NodeCondition};
use liftlock_agent_node::advice::PlainDrains;
use liftlock_agent_node::resources::Resources;
use liftlock_agent_steps as steps;
use liftlock_proto::argv::{self, Argv};
use liftlock_proto::step::Step;

/// A deliberate bug that the simulation puts into Liftlock's code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Sabotage {
    /// The node forgets the fencing tokens that it has seen, and does not report them.
    NoTokenCheck,
    /// A write to the journal returns before the data is on disk.
    NoFsync,
    /// The coordinator gives the next node a lease while the current node still holds its lease.
    TwoLeases,
    /// The node is uncordoned even if an operator had cordoned it.
    UnconditionalUncordon,
    /// Liftlock's taint is set and never removed.
    MarksStay,
    /// After an interruption, the agent runs kubeadm again without restoring missing manifests.
    ManifestLeftMissing,
    /// A node stays cordoned after its rollback.
    CordonStays,
    /// A drain evicts all pods at once.
    NoTurns,
    /// The coordinator never gets the message that a lease has ended.
    EndsAreLost,
    /// The coordinator loses the plan that the operator applies.
    PlansAreLost,
    /// The results of hooks are ignored.
    HooksUnread,
    /// The alerts of Prometheus are ignored.
    AlertsUnread,
    /// The maintenance windows end 29 minutes too late.
    LongWindows,
    /// The coordinator loses a change that an operator made with `liftlock edit`.
    EditsAreLost,
    /// `liftlock edit` aborts the rollout instead of changing it.
    EditsAbort,
    /// In a replacement, the old node gets its lease to leave the cluster before the new machine
    /// has joined.
    OldFirst,
}

/// Returns the function that creates the runner for each step. `sabotage` selects a deliberate bug.
/// If this bug belongs to a step, it is injected into that step's runner.
pub(super) fn step_table(sabotage: Option<Sabotage>) -> Arc<LeasedSteps> {
    Arc::new(move |step, resources| {
        let plain = (sabotage == Some(Sabotage::NoTurns))
            .then(|| Resources { adviser: Arc::new(PlainDrains), ..resources.clone() });
        let runner = steps::runner(step, plain.as_ref().unwrap_or(resources))?;
        let fault = match (sabotage, step) {
            (Some(Sabotage::UnconditionalUncordon), Step::RestoreSchedulability {}) => StepFault::Uncordons,
            (Some(Sabotage::CordonStays), Step::Drain { .. }) => StepFault::NeverUndone,
            (Some(Sabotage::ManifestLeftMissing), Step::KubeadmUpgradeApply { version, .. }) => {
                StepFault::BareKubeadm(argv::kubeadm_upgrade_apply(*version, &[]))
            }
            (Some(Sabotage::ManifestLeftMissing), Step::KubeadmUpgradeNode { .. }) => {
                StepFault::BareKubeadm(argv::kubeadm_upgrade_node(&[]))
            }
            _ => return Some(runner),
        };
        Some(Box::new(FaultyStep { runner, fault }))
    })
}

enum StepFault {
    /// The step uncordons the node even if an operator has cordoned it.
    Uncordons,
    NeverUndone,
    /// The step runs this kubeadm command without first checking the static pod manifests.
    BareKubeadm(Argv),
}

struct FaultyStep {
    runner: Box<dyn StepRunner>,
    fault: StepFault,
}

#[async_trait]
impl StepRunner for FaultyStep {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        if !matches!(self.fault, StepFault::Uncordons) {
            return self.runner.check(cx).await;
        }
        let node = cx.host.kube.node().await?;
        Ok(if node.unschedulable { Observed::Absent } else { Observed::Done })
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        self.runner.capture(cx).await
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        if matches!(self.fault, StepFault::Uncordons) {
            cx.host.kube.uncordon(&cx.permit()?).await?;
        }
        let StepFault::BareKubeadm(argv) = &self.fault else { return self.runner.run(cx, pre).await };
        let bounds = Limits { time: Duration::from_mins(30), silence: Duration::from_mins(6) }.into();
        let any = NodeCondition { kubelet_version: None };
        cx.host.kube.wait_for_node(any, Duration::from_mins(5)).await?;
        let (permit, unit) = (cx.permit()?, cx.unit("kubeadm"));
        let child = cx.host.commands.run(&permit, &unit, argv, &bounds, cx);
        Ok(cx.timed(TimeSpent::Child, child).await?)
    }

    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        if matches!(self.fault, StepFault::NeverUndone) { Ok(()) } else { self.runner.undo(cx, pre).await }
    }

    fn policy(&self) -> StepPolicy {
        match self.fault {
            // Allow many attempts. This step is faulty on purpose, and its `check` fails at once if
            // the API is unavailable.
            StepFault::Uncordons => StepPolicy { attempts: 20, ..StepPolicy::default() },
            _ => self.runner.policy(),
        }
    }
}
