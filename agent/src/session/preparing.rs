//! Runs the steps that prepare a node for a plan, and reports their result. These steps need no
//! lease.

use std::sync::Arc;

use liftlock_agent_engine::context::{PrepareContext, Reporter};
use liftlock_agent_steps::signed_packages;
use liftlock_proto::name::{FencingToken, PlanId};
use liftlock_proto::step::Step;
use liftlock_proto::v1::{Approval, PrepareReport};

use crate::session::admission;
use crate::session::duties::AgentContext;
use crate::session::lease_reporter::LeaseReporter;
use crate::session::outbox::Outbox;
use crate::session::tasks::Task;

/// The plan for which this node is being prepared, if any, and the task that prepares it.
#[derive(Default)]
pub(crate) struct Preparing(Option<(PlanId, Task<Result<(), String>>)>);

impl Preparing {
    /// Starts to prepare the node for `plan`, unless this is already in progress. Aborts a running
    /// preparation for another plan. The files that the aborted preparation downloaded stay on the
    /// node and do no harm.
    pub(crate) fn begin(
        &mut self,
        place: &AgentContext,
        outbox: &Arc<Outbox>,
        plan: PlanId,
        steps: Vec<Step>,
        approval: Option<Approval>,
    ) {
        match &self.0 {
            Some((same, _)) if *same == plan => return,
            Some((_, work)) => work.abort(),
            None => {}
        }
        tracing::info!(%plan, steps = steps.len(), "preparing the node for a plan");
        let clock = Arc::clone(&place.host.clock);
        let reporter = LeaseReporter::new(Arc::clone(outbox), clock, plan.clone(), FencingToken::default());
        let reporter = Arc::new(reporter);
        let work = prepare(place.clone(), plan.clone(), steps, approval, reporter);
        self.0 = Some((plan, Task::start(place.tasks.as_ref(), work)));
    }

    /// Waits until the running preparation ends. If no preparation is running, this method never
    /// returns.
    pub(crate) async fn done(&mut self) -> PrepareReport {
        let Some((plan, work)) = &mut self.0 else {
            return std::future::pending().await;
        };
        let result = work.await;
        let result = result.unwrap_or_else(|error| {
            Err(format!(
                "the agent had an internal error while it prepared the node. Cause: {error}. Hint: Please \
                 report this bug"
            ))
        });
        match &result {
            Ok(()) => tracing::info!(%plan, "the node is prepared for the plan"),
            Err(failure) => tracing::warn!(%plan, failure, "could not prepare the node for the plan"),
        }
        let (plan_id, failure) = (plan.to_string(), result.err().unwrap_or_default());
        self.0 = None;
        PrepareReport { plan_id, failure }
    }
}

async fn prepare(
    place: AgentContext,
    plan: PlanId,
    steps: Vec<Step>,
    approval: Option<Approval>,
    reporter: Arc<dyn Reporter>,
) -> Result<(), String> {
    let admitted = admission::preparations(&place, &plan, &steps, approval.as_ref()).await;
    let digests = admitted.map_err(|refused| refused.to_string())?;
    for step in &steps {
        let preparation = (place.preparations)(step).ok_or_else(|| {
            format!(
                "the agent refuses to run the step `{}` while it prepares the node. Cause: this step needs \
                 a lease (permission to change the node)",
                step.name()
            )
        })?;
        let cx = PrepareContext {
            host: place.host.clone(),
            node: place.node.clone(),
            plan: plan.clone(),
            step: step.name(),
            reporter: Arc::clone(&reporter),
        };
        let failed = |failure| format!("step {} did not complete. Cause: {failure}", step.name());
        preparation.run(&cx).await.map_err(failed)?;
        signed_packages::after_preparation(&place.host, step, &steps, &digests).await.map_err(failed)?;
    }
    Ok(())
}
