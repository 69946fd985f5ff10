//! Runs the steps that prepare a node for a plan, rehearses the upgrade, and reports the result.
//! None of this needs a lease.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use liftlock_agent_engine::context::{PrepareContext, Reporter, TimeSpent};
use liftlock_agent_rehearsal::rehearse;
use liftlock_agent_steps::signed_packages;
use liftlock_proto::name::{FencingToken, PlanId};
use liftlock_proto::rehearsal::Target;
use liftlock_proto::step::Step;
use liftlock_proto::v1::{Approval, PrepareReport, UpgradeRehearsal};

use crate::session::admission;
use crate::session::duties::AgentContext;
use crate::session::lease_reporter::LeaseReporter;
use crate::session::outbox::Outbox;
use crate::session::tasks::Task;

/// The coordinator's order to prepare this node.
pub(crate) struct Order {
    pub(crate) plan: PlanId,
    pub(crate) steps: Vec<Step>,
    pub(crate) approval: Option<Approval>,
    /// Whether to rehearse the upgrade after the steps.
    pub(crate) rehearse: bool,
}

/// The rehearsal if there was one, or why the preparation has failed.
type Prepared = Result<Option<UpgradeRehearsal>, String>;

/// The plan for which this node is being prepared, if any, and the task that prepares it.
#[derive(Default)]
pub(crate) struct Preparing(Option<(PlanId, Task<Prepared>)>);

impl Preparing {
    /// Starts to prepare the node for a plan, unless this is already in progress. Aborts a running
    /// preparation for another plan. The files that the aborted preparation downloaded stay on the
    /// node and do no harm.
    pub(crate) fn begin(&mut self, place: &AgentContext, outbox: &Arc<Outbox>, order: Order) {
        let plan = order.plan.clone();
        match &self.0 {
            Some((same, _)) if *same == plan => return,
            Some((_, work)) => work.abort(),
            None => {}
        }
        tracing::info!(%plan, steps = order.steps.len(), "preparing the node for a plan");
        let clock = Arc::clone(&place.host.clock);
        let reporter = LeaseReporter::new(Arc::clone(outbox), clock, plan.clone(), FencingToken::default());
        let reporter = Arc::new(reporter);
        let work = prepare(place.clone(), order, reporter);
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
            Ok(_) => tracing::info!(%plan, "the node is prepared for the plan"),
            Err(failure) => tracing::warn!(%plan, failure, "could not prepare the node for the plan"),
        }
        let plan_id = plan.to_string();
        self.0 = None;
        match result {
            Ok(rehearsal) => PrepareReport { plan_id, failure: String::new(), rehearsal },
            Err(failure) => PrepareReport { plan_id, failure, rehearsal: None },
        }
    }
}

/// Carries out an order outside a rollout. The output goes to the agent's log.
pub(crate) async fn alone(place: &AgentContext, order: Order) -> Prepared {
    struct Log;
    impl Reporter for Log {
        fn line(&self, step: &str, line: &str) {
            tracing::info!(step, "{line}");
        }
        fn spent(&self, _: TimeSpent, _: Range<Duration>) {}
    }
    prepare(place.clone(), order, Arc::new(Log)).await
}

async fn prepare(place: AgentContext, order: Order, reporter: Arc<dyn Reporter>) -> Prepared {
    let Order { plan, steps, approval, rehearse: is_rehearsed } = order;
    let context = |step| PrepareContext {
        host: place.host.clone(),
        node: place.node.clone(),
        plan: plan.clone(),
        step,
        reporter: Arc::clone(&reporter),
    };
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
        let failed = |failure| format!("step {} did not complete. Cause: {failure}", step.name());
        preparation.run(&context(step.name())).await.map_err(failed)?;
        signed_packages::after_preparation(&place.host, step, &steps, &digests).await.map_err(failed)?;
    }
    let Some(target) = Target::of(&steps).filter(|_| is_rehearsed) else { return Ok(None) };
    Ok(Some(rehearse(&place.host, &place.node, target, &context("rehearsal")).await))
}
