//! Turns the engine's reports into messages for the coordinator.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use liftlock_agent_engine::context::{Reporter, TimeSpent};
use liftlock_agent_engine::journal::Header;
use liftlock_agent_engine::runner::Observer;
use liftlock_agent_engine::transition::Event;
use liftlock_agent_host::Clock;
use liftlock_proto::name::{FencingToken, PlanId};
use liftlock_proto::v1::agent_message::Message;
use liftlock_proto::v1::{OutputKind, OutputLine, Remark, StepReport, StepState};

use crate::session::outbox::Outbox;

/// Queues a lease's step reports and output, to be sent to the coordinator. Also handles steps that
/// need no lease, such as downloads. For these steps, `token` is 0.
pub(crate) struct LeaseReporter {
    outbox: Arc<Outbox>,
    clock: Arc<dyn Clock>,
    plan: PlanId,
    token: FencingToken,
}

impl LeaseReporter {
    pub(crate) fn new(outbox: Arc<Outbox>, clock: Arc<dyn Clock>, plan: PlanId, token: FencingToken) -> Self {
        Self { outbox, clock, plan, token }
    }

    fn push_line(&self, step: &str, line: &str, kind: OutputKind) {
        self.outbox.push(Message::OutputLine(OutputLine {
            plan_id: self.plan.to_string(),
            step: step.to_owned(),
            line: line.to_owned(),
            kind: kind.into(),
        }));
    }

    fn push_remark(&self, step: &str, text: &str, warning: bool) {
        self.line(step, text);
        self.outbox.push(Message::Remark(Remark {
            plan_id: self.plan.to_string(),
            fencing_token: self.token.0,
            step: step.to_owned(),
            text: text.to_owned(),
            at_ms: self.clock.unix_ms(),
            sent_at_ms: 0,
            warning,
        }));
    }
}

impl Reporter for LeaseReporter {
    fn line(&self, step: &str, line: &str) {
        self.push_line(step, line, OutputKind::Text);
    }

    fn drain_blocked(&self, step: &str, line: &str) {
        self.push_line(step, line, OutputKind::DrainBlocked);
    }

    fn waiting(&self, step: &str, line: &str) {
        self.push_line(step, line, OutputKind::Waiting);
    }

    fn not_starting(&self, step: &str, line: &str) {
        self.push_line(step, line, OutputKind::NotStarting);
    }

    fn remark(&self, step: &str, text: &str) {
        self.push_remark(step, text, false);
    }

    fn warn(&self, step: &str, text: &str) {
        self.push_remark(step, text, true);
    }

    fn spent(&self, _on: TimeSpent, _during: Range<Duration>) {
        // Nothing to do here: the engine adds up the time that the steps spend, and reports it at
        // the end of the lease.
    }
}

impl Observer for LeaseReporter {
    fn journalled(&self, step: &str, attempt: u32, event: &Event) {
        if let Some(report) = report(&self.plan, self.token, attempt, event) {
            let (step, at_ms) = (step.to_owned(), self.clock.unix_ms());
            self.outbox.push(Message::StepReport(StepReport { step, at_ms, ..report }));
        }
    }
}

/// Converts a step's event to a report for the coordinator. The caller adds the step's name and its
/// timings to the report. Returns `None` for `UndoStarted`. Also returns `None` for `Ended`,
/// because a separate message reports the end of a lease.
fn report(plan: &PlanId, token: FencingToken, attempt: u32, event: &Event) -> Option<StepReport> {
    let (index, state, failure) = match event {
        Event::Started { index, .. } => (index, StepState::Started, ""),
        Event::Adopted { index } => (index, StepState::Adopted, ""),
        Event::Succeeded { index, .. } => (index, StepState::Succeeded, ""),
        Event::Failed { index, failure, .. } => (index, StepState::Failed, failure.as_str()),
        Event::Undone { index, .. } => (index, StepState::Undone, ""),
        Event::UndoStarted { .. } | Event::Ended(_) => return None,
    };
    Some(StepReport {
        plan_id: plan.to_string(),
        fencing_token: token.0,
        index: u32::try_from(*index).unwrap_or(u32::MAX),
        state: state.into(),
        attempt,
        failure: failure.to_owned(),
        ..StepReport::default()
    })
}

/// Creates the reports about all steps in a journal, oldest first. `events` contains each event
/// with its time in milliseconds since the Unix epoch.
pub(crate) fn reports(header: &Header, events: &[(u64, Event)]) -> Vec<StepReport> {
    let mut reports = Vec::new();
    let mut started = 0;
    for (at_ms, event) in events {
        let attempt = match event {
            Event::Started { attempt, .. } => {
                started = *attempt;
                started
            }
            // These events report that the step was already complete, or that it was undone.
            // Neither event is an attempt to run the step, so the attempt number is 0.
            Event::Adopted { .. } | Event::Undone { .. } => 0,
            _ => started,
        };
        if let Some(report) = report(&header.plan, header.token, attempt, event)
            && let Some(step) = usize::try_from(report.index).ok().and_then(|index| header.steps.get(index))
        {
            reports.push(StepReport { step: step.name().to_owned(), at_ms: *at_ms, ..report });
        }
    }
    reports
}
