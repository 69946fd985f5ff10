//! Sends a client each new state of a rollout.

use std::sync::Arc;
use std::time::Duration;

use liftlock_core::messages::with_plan;
use liftlock_core::rollout::IndexedPlan;
use liftlock_keeper::Keeper;
use liftlock_proto::name::PlanId;
use liftlock_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::with_keeper;

/// The minimum time between two updates. A command can print a thousand lines a second, which would
/// otherwise flood the client.
const LEAST_PAUSE: Duration = Duration::from_millis(100);

/// The pause grows with the work for an update, to one second for 5,000 nodes.
const PAUSE_PER_NODE: Duration = Duration::from_micros(200);

type Update = Result<v1::Rollout, Status>;

/// The updates of the newest rollout of the plan `id`, or of any plan, and those of its later stops.
/// `changes_only` is as in [`v1::GetRequest`].
pub(super) fn updates(keeper: Arc<Keeper>, id: Option<PlanId>, changes_only: bool) -> ReceiverStream<Update> {
    let mut changes = keeper.changes();
    changes.mark_changed();
    let (sender, updates) = mpsc::channel(1);
    tokio::spawn(async move {
        let watch = async {
            let mut watched = Watched { id, changes_only, last: None };
            while changes.changed().await.is_ok() && watched.send_changes(&keeper, &sender).await.is_some() {
                tokio::time::sleep(watched.pause()).await;
            }
        };
        tokio::select! {
            () = watch => {}
            () = sender.closed() => {}
        }
    });
    ReceiverStream::new(updates)
}

struct Watched {
    /// `None` until the newest rollout is known. The id changes whenever the next stop begins.
    id: Option<PlanId>,
    changes_only: bool,
    /// What the client knows.
    last: Option<(v1::Rollout, Arc<IndexedPlan>)>,
}

impl Watched {
    /// Sends the rollout's state to the client if the state has changed. If the rollout is complete
    /// and the upgrade path has another stop, also sends the state of that stop's rollout. Returns
    /// `None` if the client will get no more updates.
    async fn send_changes(&mut self, keeper: &Arc<Keeper>, to: &mpsc::Sender<Update>) -> Option<()> {
        loop {
            if keeper.stopping() {
                let _ = to.send(Err(Status::unavailable("the coordinator is stopping"))).await;
                return None;
            }
            let id = self.id.clone();
            let (rollout, plan) = match with_keeper(keeper, move |keeper| keeper.progress(id.as_ref())).await
            {
                Ok(found) => found,
                Err(status) => {
                    let _ = to.send(Err(status)).await;
                    return None;
                }
            };
            let update = match self.last.as_ref().filter(|(_, known)| Arc::ptr_eq(known, &plan)) {
                Some((last, _)) if *last == rollout => return Some(()),
                Some((last, _)) if self.changes_only => rollout.clone().changes_since(last),
                _ => with_plan(rollout.clone(), &plan),
            };
            let (ended, next) = (rollout.ended_at_ms != 0, next_plan_id(&rollout));
            self.id = Some(plan.id.clone());
            self.last = Some((rollout, plan));
            to.send(Ok(update)).await.ok()?;
            match next {
                Some(next) => self.id = Some(next),
                None => return (!ended).then_some(()),
            }
        }
    }

    fn pause(&self) -> Duration {
        let nodes = self.last.as_ref().map_or(0, |(last, _)| last.nodes.len());
        PAUSE_PER_NODE.saturating_mul(nodes.try_into().unwrap_or(u32::MAX)).max(LEAST_PAUSE)
    }
}

/// The id of the next plan in the upgrade. `None` if there is no next plan, or if this rollout has
/// not completed successfully.
fn next_plan_id(rollout: &v1::Rollout) -> Option<PlanId> {
    let reached = rollout.phase() == v1::RolloutPhase::Raised;
    rollout.onward.first().filter(|_| reached)?.plan_id.parse().ok()
}
