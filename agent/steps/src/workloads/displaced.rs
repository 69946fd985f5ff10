//! The workloads that a drain displaces: asks what they need, and waits until they have recovered.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{PreState, StepFailure};
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::advice::Adviser;
use liftlock_proto::v1::{Advice, AskForAdvice, DrainPhase};
use liftlock_proto::workload::WorkloadHealth;

use crate::progress::api::retry_transient;
use crate::progress::earlier_steps::DRAIN;
use crate::progress::waiting::{Progress, some_of};

/// The pause between two questions. Each one makes a control plane read the workloads' pods.
const PAUSE: Duration = Duration::from_secs(1);

/// How long a node waits for pods that cannot start. Its uncordon may have made room for them, and
/// the scheduler needs a moment to notice.
const SCHEDULING: Duration = Duration::from_secs(30);

/// A step's access to the advice about its node's workloads.
pub(crate) struct Displaced {
    adviser: Arc<dyn Adviser>,
    /// The warnings that this step has reported.
    warned: Mutex<BTreeSet<String>>,
}

impl Displaced {
    pub(crate) fn new(adviser: &Arc<dyn Adviser>) -> Self {
        Self { adviser: Arc::clone(adviser), warned: Mutex::default() }
    }

    /// The workloads that the drain has recorded. Empty after a plain drain, and without a drain.
    pub(crate) fn recorded(cx: &Context) -> Result<Vec<WorkloadHealth>, StepFailure> {
        Ok(DRAIN.state(cx)?.flatten().unwrap_or_default())
    }

    /// Reads what [`Self::record`] has returned. Earlier versions of the agent recorded null.
    pub(crate) fn read(pre: &PreState) -> Result<Vec<WorkloadHealth>, StepFailure> {
        Ok(serde_json::from_value::<Option<_>>(pre.clone())?.unwrap_or_default())
    }

    /// The workloads that have a ready pod on this node, for the journal. Null for a plain drain.
    pub(crate) async fn record(&self, cx: &Context) -> Result<PreState, StepFailure> {
        let Advice { plain, displaced, .. } = self.ask(cx, &asking(DrainPhase::Before)).await?;
        let displaced: Vec<WorkloadHealth> = displaced.into_iter().map(Into::into).collect();
        Ok(serde_json::to_value((!plain).then_some(displaced))?)
    }

    /// Why this node must stay in external load balancers; `None` if it may leave them.
    pub(crate) async fn needed_by_balancers(
        &self,
        cx: &Context,
        local_traffic: Vec<String>,
    ) -> HostResult<Option<String>> {
        let advice = self.ask(cx, &AskForAdvice { local_traffic, ..asking(DrainPhase::Before) }).await?;
        let why =
            if advice.plain { "the drain is a plain one".to_owned() } else { advice.needed_by_balancers };
        Ok(Some(why).filter(|why| !why.is_empty()))
    }

    /// Which pods must stay for now. `drained` is how long the drain has run.
    pub(crate) async fn turns(&self, cx: &Context, drained: Duration) -> HostResult<Advice> {
        let drain_s = drained.as_secs().try_into().unwrap_or(u32::MAX);
        self.ask(cx, &AskForAdvice { drain_s, ..asking(DrainPhase::Evicting) }).await
    }

    /// Waits until each of these workloads has recovered once. Warns about those that cannot.
    pub(crate) async fn wait_for_recovery(
        &self,
        cx: &Context,
        phase: DrainPhase,
        displaced: Vec<WorkloadHealth>,
    ) -> HostResult<()> {
        if displaced.is_empty() {
            return Ok(());
        }
        let cordoned = retry_transient(cx, || cx.host.kube.node()).await?.unschedulable;
        let displaced = displaced.into_iter().map(Into::into).collect();
        let mut asked = AskForAdvice { displaced, cordoned, ..asking(phase) };
        let (began, mut progress) = (cx.host.clock.monotonic(), Progress::default());
        let waiting = async {
            loop {
                let Advice { unrecovered, recovery_limit_s, .. } = self.ask(cx, &asked).await?;
                if unrecovered.is_empty() {
                    return Ok(());
                }
                asked.displaced.retain(|one| unrecovered.iter().any(|left| left.workload == one.workload));
                let is_futile = unrecovered.iter().all(|left| left.hindered);
                let lacking: Vec<String> = unrecovered.into_iter().map(|left| left.why).collect();
                let (now, limit) = (cx.host.clock.monotonic(), Duration::from_secs(recovery_limit_s.into()));
                if is_futile && now >= began + SCHEDULING {
                    cx.reporter.warn(cx.step, &format!("some pods cannot come back: {}", some_of(&lacking)));
                    return Ok(());
                }
                if now >= began + limit {
                    return Err(unrecovered_error(cx, limit, &lacking));
                }
                if progress.is_due(now, &lacking) {
                    cx.reporter.waiting(
                        cx.step,
                        &format!("waiting for workloads to recover: {}", some_of(&lacking)),
                    );
                }
                cx.host.clock.sleep(PAUSE).await;
            }
        };
        cx.timed(TimeSpent::Wait, waiting).await
    }

    /// Reports the warnings that come at the end of an upgrade. The node does not fail without them.
    pub(crate) async fn report_last_warnings(&self, cx: &Context) -> HostResult<()> {
        match self.ask_once(cx, asking(DrainPhase::Recovered)).await {
            Err(error @ HostError::Api { .. }) => {
                cx.reporter
                    .line(cx.step, &format!("cannot tell whether replicas now share a node. Cause: {error}"));
                Ok(())
            }
            other => other.map(drop),
        }
    }

    async fn ask(&self, cx: &Context, asked: &AskForAdvice) -> HostResult<Advice> {
        retry_transient(cx, || self.ask_once(cx, asked.clone())).await
    }

    async fn ask_once(&self, cx: &Context, asked: AskForAdvice) -> HostResult<Advice> {
        let advice = self.adviser.advise(&cx.permit()?, asked).await?;
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        for warning in advice.warnings.iter().filter(|warning| warned.insert((*warning).clone())) {
            cx.reporter.warn(cx.step, warning);
        }
        Ok(advice)
    }
}

fn asking(phase: DrainPhase) -> AskForAdvice {
    AskForAdvice { phase: phase.into(), ..AskForAdvice::default() }
}

fn unrecovered_error(cx: &Context, limit: Duration, lacking: &[String]) -> HostError {
    let node = &cx.node;
    let seen = format!(
        "{}. Note: The node is cordoned. Hint: Repair these workloads, then run `liftlock retry {node}`. Hint: To \
         continue without waiting for them, add --plain-drain",
        some_of(lacking)
    );
    HostError::Timeout { what: format!("the workloads of {node} to recover"), limit, seen }
}
