//! The events in a journal and what they mean. `State::after` computes the next state from a state
//! and an event, or returns why the event is invalid.

use liftlock_proto::plan::Purpose;
use serde::{Deserialize, Serialize};

use crate::context::Captured;
use crate::step::PreState;

/// A change in the progress of a lease. A journal is a list of these events.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Event {
    /// A step is about to run. This event is on the disk before the step changes anything.
    Started {
        /// The step's position in the lease, counted from 0.
        index: usize,
        /// The number of this attempt to run the step. The first attempt under each lease has the
        /// number 1.
        attempt: u32,
        /// The node's state before the step's first run. The step's `undo` needs this state.
        pre: PreState,
    },
    /// The step was already complete, so the engine does not run it.
    Adopted {
        /// The step's position in the lease, counted from 0.
        index: usize,
    },
    /// The step is complete. Usually it has just run successfully. The engine also records this
    /// event if the step failed or was interrupted, and a later check finds that its work is done.
    Succeeded {
        /// The step's position in the lease, counted from 0.
        index: usize,
        /// The time that this run of the step spent on each kind of work.
        spent: Spent,
    },
    /// A run of the step failed.
    Failed {
        /// The step's position in the lease, counted from 0.
        index: usize,
        /// What failed, why, and what to do.
        failure: String,
        /// The time that this run of the step spent on each kind of work.
        spent: Spent,
    },
    /// The agent is about to undo a step.
    UndoStarted {
        /// The step's position in the lease, counted from 0.
        index: usize,
    },
    /// The step was undone.
    Undone {
        /// The step's position in the lease, counted from 0.
        index: usize,
        /// The time spent on undoing the step, split by kind of work.
        spent: Spent,
    },
    /// The lease has ended on this node. This is the last event.
    Ended(End),
}

impl Event {
    /// The event's name in logs and reports.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Started { .. } => "started",
            Self::Adopted { .. } => "adopted",
            Self::Succeeded { .. } => "succeeded",
            Self::Failed { .. } => "failed",
            Self::UndoStarted { .. } => "undo-started",
            Self::Undone { .. } => "undone",
            Self::Ended(_) => "ended",
        }
    }
}

/// How a lease ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct End {
    /// What failed, why, and what to do. `None` if the upgrade or rollback of the node succeeded.
    pub failure: Option<String>,
    /// How long the lease took, from its arrival to its end, in milliseconds.
    pub lease_ms: u64,
    /// How much time each kind of work took during the lease.
    pub spent: Spent,
    /// Whether the drain reached its time limit because evictions were refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocked: bool,
}

/// How much time was spent on each kind of work, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Spent {
    /// Time in child processes: kubeadm, the package manager, systemctl.
    pub child_ms: u64,
    /// The time spent waiting for Kubernetes.
    pub wait_ms: u64,
    /// The time spent on the etcd snapshot.
    pub snapshot_ms: u64,
}

impl Spent {
    /// Adds the times of `self` and `other`, separately for each kind of work.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            child_ms: self.child_ms.saturating_add(other.child_ms),
            wait_ms: self.wait_ms.saturating_add(other.wait_ms),
            snapshot_ms: self.snapshot_ms.saturating_add(other.snapshot_ms),
        }
    }
}

/// The progress of a lease, computed from its journal.
#[derive(Debug, Clone, PartialEq)]
pub struct State {
    purpose: Purpose,
    steps: Vec<Tracked>,
    captured: Captured,
    spent: Spent,
    end: Option<End>,
}

#[derive(Debug, Clone, PartialEq)]
struct Tracked {
    name: String,
    state: StepState,
}

/// The state of one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepState {
    /// The step has not started under this lease.
    Pending,
    /// The step started, and the journal does not say how it ended. Only a check of the host shows
    /// whether the step is complete.
    Started(Runs),
    /// The step's last run failed.
    Failed(Runs),
    /// The step was already complete, so the engine did not run it.
    Adopted,
    /// The step ran and is complete.
    Succeeded,
    /// The engine started to undo the step, but the journal records no result.
    Undoing,
    /// The step was undone.
    Undone,
}

/// How many times a step ran under this lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Runs {
    /// How many times the step was started.
    pub started: u32,
    /// How many times the step failed. An interrupted run counts neither as a failure nor as a
    /// success.
    pub failed: u32,
}

/// The reason why an event is invalid in the current state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Illegal(String);

impl From<&str> for Illegal {
    fn from(why: &str) -> Self {
        Self(why.to_owned())
    }
}

impl State {
    /// Whether the journal has a record about any step.
    pub fn has_begun(&self) -> bool {
        self.steps.iter().any(|step| step.state != StepState::Pending)
    }

    /// Creates the initial state of a lease. `inherited` is the rollback data that steps saved
    /// during earlier leases of the same plan.
    pub fn new<'a>(
        purpose: Purpose,
        steps: impl IntoIterator<Item = &'a str>,
        inherited: Captured,
    ) -> Result<Self, Illegal> {
        let mut tracked: Vec<Tracked> = Vec::new();
        for name in steps {
            // Refuse a lease that contains the same step twice. Each step saves its state under its
            // own name, so the two steps would share one state.
            if tracked.iter().any(|earlier| earlier.name == name) {
                return Err(Illegal(format!("the lease contains the step {name} twice")));
            }
            tracked.push(Tracked { name: name.to_owned(), state: StepState::Pending });
        }
        Ok(Self { purpose, steps: tracked, captured: inherited, spent: Spent::default(), end: None })
    }

    /// The state after an event, or why the event is invalid.
    pub fn after(&self, event: &Event) -> Result<Self, Illegal> {
        if self.end.is_some() {
            return Err("an entry follows the journal's final entry".into());
        }
        let mut next = self.clone();
        let (index, state) = match event {
            Event::Started { index, attempt, pre } => {
                let runs = match self.runnable_state(*index)? {
                    StepState::Pending => Runs::default(),
                    StepState::Started(runs) | StepState::Failed(runs) => runs,
                    _ => return Err(self.refuse(*index, "started, but the step was already done")),
                };
                if runs.started.checked_add(1) != Some(*attempt) {
                    return Err(self.refuse(*index, "started, but the entry has the wrong attempt number"));
                }
                let captured = next.captured.entry(self.step(*index)?.name.clone());
                if captured.or_insert_with(|| pre.clone()) != pre {
                    return Err(self.refuse(
                        *index,
                        "was retried, but the two attempts saved different data for a rollback",
                    ));
                }
                (*index, StepState::Started(Runs { started: *attempt, ..runs }))
            }
            Event::Adopted { index } => match self.runnable_state(*index)? {
                StepState::Pending => (*index, StepState::Adopted),
                _ => {
                    return Err(self.refuse(*index, "was skipped, which contradicts an earlier entry"));
                }
            },
            Event::Succeeded { index, .. } => match self.runnable_state(*index)? {
                StepState::Started(_) | StepState::Failed(_) => (*index, StepState::Succeeded),
                _ => return Err(self.refuse(*index, "succeeded, but the step was not running")),
            },
            Event::Failed { index, .. } => match self.runnable_state(*index)? {
                StepState::Started(Runs { started, failed }) => {
                    (*index, StepState::Failed(Runs { started, failed: failed.saturating_add(1) }))
                }
                _ => {
                    return Err(self.refuse(*index, "failed, but the step was not running"));
                }
            },
            Event::UndoStarted { index } => {
                let undoing = self.step(*index)?.state == StepState::Undoing;
                if self.purpose != Purpose::RollBack || undoing || self.next_to_undo() != Some(*index) {
                    return Err(self.refuse(*index, "is being undone, but it was not the next step to undo"));
                }
                (*index, StepState::Undoing)
            }
            Event::Undone { index, .. } => {
                let step = self.step(*index)?;
                if step.state != StepState::Undoing {
                    return Err(self.refuse(*index, "was undone, but the agent was not undoing this step"));
                }
                next.captured.remove(&step.name);
                (*index, StepState::Undone)
            }
            Event::Ended(end) => {
                match self.purpose {
                    _ if end.failure.is_some() => {}
                    Purpose::Raise if self.next_to_run().is_none() => {}
                    Purpose::Raise => {
                        return Err(
                            "an entry says that all steps succeeded, but some steps are not done".into()
                        );
                    }
                    Purpose::RollBack if self.next_to_undo().is_none() => {}
                    Purpose::RollBack => {
                        return Err(
                            "an entry says that the rollback succeeded, but some steps have not been undone"
                                .into(),
                        );
                    }
                }
                next.end = Some(end.clone());
                return Ok(next);
            }
        };
        if let Some(step) = next.steps.get_mut(index) {
            step.state = state;
        }
        if let Event::Succeeded { spent, .. } | Event::Failed { spent, .. } | Event::Undone { spent, .. } =
            event
        {
            next.spent = self.spent.plus(*spent);
        }
        Ok(next)
    }

    /// The state of the step at this position. `None` past the end of the list.
    pub fn step_state(&self, index: usize) -> Option<StepState> {
        self.steps.get(index).map(|step| step.state)
    }

    /// The position of the first step that is not done.
    pub fn next_to_run(&self) -> Option<usize> {
        self.steps.iter().position(|step| !matches!(step.state, StepState::Adopted | StepState::Succeeded))
    }

    /// The position of the last step that ran and was not undone.
    pub fn next_to_undo(&self) -> Option<usize> {
        self.steps.iter().rposition(|step| self.captured.contains_key(&step.name))
    }

    /// Whether the lease upgrades the node or rolls it back.
    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// The state that each step saved before changing the node. Includes the steps from the plan's
    /// earlier leases, but not the steps that were undone.
    pub fn captured(&self) -> &Captured {
        &self.captured
    }

    /// The time that the steps spent on each kind of work.
    pub fn spent(&self) -> Spent {
        self.spent
    }

    /// How the lease ended. `None` until it ends.
    pub fn end(&self) -> Option<&End> {
        self.end.as_ref()
    }

    /// Returns the state of the step at `index`, or an error if this step must not run now. A step
    /// may run only after all earlier steps are done, and never during a rollback.
    fn runnable_state(&self, index: usize) -> Result<StepState, Illegal> {
        let state = self.step(index)?.state;
        if self.purpose == Purpose::RollBack {
            return Err(self.refuse(index, "ran, but the node was being rolled back"));
        }
        if self.next_to_run().is_some_and(|next| next < index) {
            return Err(self.refuse(index, "ran, but an earlier step was not done yet"));
        }
        Ok(state)
    }

    fn step(&self, index: usize) -> Result<&Tracked, Illegal> {
        let no_such_step = || {
            format!(
                "an entry refers to step number {index} (counted from 0), but there are only {} steps",
                self.steps.len()
            )
        };
        self.steps.get(index).ok_or_else(|| Illegal(no_such_step()))
    }

    fn refuse(&self, index: usize, why: &str) -> Illegal {
        match self.step(index) {
            Ok(step) => Illegal(format!("an entry says that step {} {why}", step.name)),
            Err(no_such_step) => no_such_step,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const STEPS: [&str; 3] = ["first", "second", "third"];

    fn state() -> State {
        State::new(Purpose::Raise, STEPS, Captured::new()).unwrap()
    }

    fn started(index: usize, attempt: u32) -> Event {
        Event::Started { index, attempt, pre: json!({ "of": index }) }
    }

    fn succeeded(index: usize) -> Event {
        Event::Succeeded { index, spent: Spent { child_ms: 5, ..Spent::default() } }
    }

    fn failed(index: usize) -> Event {
        Event::Failed { index, failure: "no".to_owned(), spent: Spent::default() }
    }

    fn ended(failure: Option<&str>) -> Event {
        Event::Ended(End {
            failure: failure.map(str::to_owned),
            lease_ms: 1,
            spent: Spent::default(),
            blocked: false,
        })
    }

    fn undo(index: usize) -> [Event; 2] {
        [Event::UndoStarted { index }, Event::Undone { index, spent: Spent::default() }]
    }

    fn after(events: &[Event]) -> Result<State, Illegal> {
        events.iter().try_fold(state(), |state, event| state.after(event))
    }

    /// A lease that rolls back two steps of an earlier lease.
    fn rolling_back() -> State {
        let captured = ["first", "second"].map(|step| (step.to_owned(), json!("as it was")));
        State::new(Purpose::RollBack, STEPS, captured.into()).unwrap()
    }

    #[test]
    fn journal_accepts_the_events_of_a_successful_lease() {
        let end = after(&[
            started(0, 1),
            succeeded(0),
            Event::Adopted { index: 1 },
            started(2, 1),
            failed(2),
            started(2, 2),
            succeeded(2),
            ended(None),
        ])
        .unwrap();
        assert!(end.end().is_some());
        assert_eq!(end.spent().child_ms, 10);
    }

    #[test]
    fn error_explains_why_a_journal_event_is_invalid() {
        let (adopted, recaptured) = (
            Event::Adopted { index: 1 },
            Event::Started { index: 0, attempt: 2, pre: json!("half changed") },
        );
        let (early, other) = (
            "an entry says that step second ran, but an earlier step was not done yet",
            "an entry says that step first was retried, but the two attempts saved different data for a \
             rollback",
        );
        for (events, why) in [
            (vec![started(1, 1)], early),
            (vec![started(0, 1), started(1, 1)], early),
            (vec![started(0, 1), failed(0), adopted], early),
            (vec![started(0, 1), failed(0), recaptured], other),
            (
                vec![started(0, 1), succeeded(0), ended(None)],
                "an entry says that all steps succeeded, but some steps are not done",
            ),
            (vec![ended(Some("no")), started(0, 1)], "an entry follows the journal's final entry"),
        ] {
            assert_eq!(after(&events).unwrap_err().to_string(), why);
        }
        assert!(after(&[started(0, 1), ended(Some("it broke"))]).is_ok());
        let inherited = Captured::from([("first".to_owned(), json!("as it was"))]);
        let retried = State::new(Purpose::Raise, STEPS, inherited).unwrap();
        assert_eq!(retried.after(&started(0, 1)).unwrap_err().to_string(), other);
    }

    #[test]
    fn rollback_undoes_steps_in_reverse_order() {
        let after =
            |events: &[Event]| events.iter().try_fold(rolling_back(), |state, event| state.after(event));
        assert!(after(&undo(0)).is_err(), "the first step was undone before the second");
        let early = after(&[&undo(1)[..], &[ended(None)]].concat()).unwrap_err().to_string();
        assert_eq!(early, "an entry says that the rollback succeeded, but some steps have not been undone");
        let undone = after(&[undo(1), undo(0)].concat()).unwrap();
        assert_eq!(undone.next_to_undo(), None);
        assert!(undone.after(&started(0, 1)).is_err(), "a step ran after the undo");
        assert!(undone.after(&ended(None)).is_ok());
    }

    #[test]
    fn duplicate_step_names_are_refused() {
        let twice = State::new(Purpose::Raise, ["a", "b", "a"], Captured::new()).unwrap_err().to_string();
        assert_eq!(twice, "the lease contains the step a twice");
    }

    fn any_event() -> impl Strategy<Value = Event> {
        (0..7u8, 0..4usize, 0..4u32, any::<bool>()).prop_map(|(kind, index, attempt, flag)| match kind {
            0 => started(index, attempt),
            1 => Event::Adopted { index },
            2 => succeeded(index),
            3 => failed(index),
            4 => Event::UndoStarted { index },
            5 => Event::Undone { index, spent: Spent::default() },
            _ => ended(flag.then_some("no")),
        })
    }

    proptest! {
        #[test]
        fn steps_run_one_at_a_time_and_in_order(
            events in prop::collection::vec(any_event(), 0..60), back in any::<bool>()
        ) {
            let mut state = if back { rolling_back() } else { state() };
            for event in &events {
                let Ok(next) = state.after(event) else { continue };
                prop_assert!(state.end.is_none());
                prop_assert_ne!(&next, &state, "an event without any effect was accepted: {:?}", event);
                let open = |step: &Tracked| {
                    matches!(step.state, StepState::Started(_) | StepState::Failed(_) | StepState::Undoing)
                };
                prop_assert!(next.steps.iter().filter(|step| open(step)).count() <= 1);
                if !back {
                    let first_open = next.next_to_run().unwrap_or(STEPS.len());
                    for later in next.steps.iter().skip(first_open + 1) {
                        prop_assert_eq!(later.state, StepState::Pending);
                    }
                }
                for step in &next.steps {
                    let ran = matches!(step.state, StepState::Started(_) | StepState::Failed(_) | StepState::Succeeded);
                    prop_assert!(!ran || next.captured.contains_key(&step.name), "{} ran before its state was captured", step.name);
                }
                state = next;
            }
        }
    }
}
