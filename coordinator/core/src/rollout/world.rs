//! A test model that applies random events to a rollout. Tests check the rollout's invariants after
//! every event.

use liftlock_proto::name::FencingToken;
use liftlock_proto::plan::Purpose;

use super::{Event, Lease, Rollout};
use crate::cluster::edits::RewrittenFiles;
use crate::fixtures::{blocked, ended_at};

/// A random event in a rollout. Nodes are identified by their position in the plan.
#[derive(Debug, Clone, Copy)]
pub(super) enum RandomEvent {
    /// The preparation of a node ends. The fields are the node's index in the plan, and whether the
    /// preparation failed.
    Prepared(usize, bool),
    /// The coordinator grants a lease to the node that is next.
    Granted,
    /// The coordinator tries to grant a lease with this `Purpose` to a node. The number is the
    /// node's position in the plan.
    Tried(usize, Purpose),
    /// A node's lease ends. The number is the node's position in the plan. The flag is true if the
    /// lease fails.
    Ended(usize, bool),
    Blocked(usize),
    Dismissed(usize),
    Found(usize),
    Paused,
    Resumed,
    Aborted,
    Retried(usize),
    RollBack(Option<usize>),
    /// The clock advances by this number of milliseconds.
    Later(u64),
}

/// A rollout and a simulated clock. The clock's value, `now_ms`, also serves as the fencing token
/// of the next lease.
#[derive(Debug, Clone)]
pub(super) struct World {
    pub(super) rollout: Rollout,
    pub(super) now_ms: u64,
}

impl World {
    /// Applies the event to the rollout and returns the event. Returns `None` if the event is not
    /// possible in the rollout's current state.
    pub(super) fn apply(&mut self, happens: RandomEvent) -> Option<Event> {
        self.now_ms += 1;
        let event = self.event(happens)?;
        let next = self.rollout.after(&event);
        assert!(next.is_ok() || !matches!(happens, RandomEvent::Granted), "a due lease can be granted");
        self.rollout = next.ok()?;
        Some(event)
    }

    fn event(&mut self, happens: RandomEvent) -> Option<Event> {
        let at_ms = self.now_ms;
        let name = |index: usize| self.rollout.plan.nodes[index].name.clone();
        let token =
            |index: usize| self.rollout.nodes[index].lease().map_or(FencingToken(0), |lease| lease.token);
        let lease = Lease { token: FencingToken(at_ms), granted_at_ms: at_ms };
        let grant = |node, purpose| {
            let files = RewrittenFiles::new();
            Event::LeaseGranted { node, lease, purpose, soak_time_ms: at_ms, files }
        };
        Some(match happens {
            RandomEvent::Prepared(index, fails) => {
                Event::PrepareReported { node: name(index), failure: fails.then(|| "no space".to_owned()) }
            }
            RandomEvent::Granted => {
                let due = self.rollout.due(at_ms).ok()?;
                due.first().map(|(planned, purpose)| grant(planned.name.clone(), *purpose))?
            }
            RandomEvent::Tried(index, purpose) => grant(name(index), purpose),
            RandomEvent::Ended(index, fails) => {
                ended_at(name(index).as_str(), token(index).0, fails.then_some("it broke"), at_ms)
            }
            RandomEvent::Blocked(index) => blocked(name(index).as_str(), token(index).0),
            RandomEvent::Dismissed(index) => {
                Event::HolderDismissed { node: name(index), token: token(index), at_ms }
            }
            RandomEvent::Found(index) => Event::LeaseFound { node: name(index), lease },
            RandomEvent::Paused => Event::Paused,
            RandomEvent::Resumed => Event::Resumed,
            RandomEvent::Aborted => Event::Aborted { at_ms },
            RandomEvent::Retried(index) => Event::Retried { node: name(index) },
            RandomEvent::RollBack(index) => Event::RollbackOrdered { node: index.map(name) },
            RandomEvent::Later(ms) => {
                self.now_ms += ms;
                return None;
            }
        })
    }
}

impl Rollout {
    /// Changes the plan, which only tests may do.
    pub(super) fn change_plan(&mut self, change: impl FnOnce(&mut liftlock_proto::plan::Plan)) {
        let mut plan = (**self.plan).clone();
        change(&mut plan);
        self.plan = std::sync::Arc::new(plan.into());
    }
}
