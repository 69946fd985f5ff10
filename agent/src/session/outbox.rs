//! The queue of messages for the coordinator. If the coordinator is slow or unavailable, the queue
//! drops the oldest lines of command output. This way, command output never blocks a step, and
//! never pushes a report out of the queue.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use liftlock_proto::v1::agent_message::Message;
use liftlock_proto::v1::{OutputLine, StepReport};
use tokio::sync::Notify;

/// The maximum number of output lines in the queue. There is no limit on other messages, such as
/// step reports, because there are only a few.
const LINES: usize = 512;

/// The longest line that is sent, in bytes. The rest is cut off.
const LINE_BYTES: usize = 4096;

/// The queue of messages that wait to be sent to the coordinator.
#[derive(Default)]
pub(crate) struct Outbox {
    waiting: Mutex<Waiting>,
    more: Notify,
}

#[derive(Default)]
struct Waiting {
    messages: VecDeque<Message>,
    lines: usize,
    dropped: usize,
}

impl Outbox {
    /// Appends a message. Never blocks.
    pub(crate) fn push(&self, mut message: Message) {
        let mut waiting = self.lock();
        if let Message::OutputLine(OutputLine { line, .. }) = &mut message {
            if waiting.lines == LINES {
                waiting.drop_oldest_line();
            }
            waiting.lines += 1;
            line.truncate(line.floor_char_boundary(LINE_BYTES));
            line.shrink_to_fit();
        }
        waiting.messages.push_back(message);
        drop(waiting);
        self.more.notify_one();
    }

    /// Puts the step reports into the queue again, in case the coordinator has missed them. They
    /// are placed in front of all waiting messages. `reports` contains all reports of the current
    /// lease, oldest first. A report that is still in the queue is not added a second time.
    pub(crate) fn repeat(&self, reports: Vec<StepReport>) {
        let key = |report: &StepReport| (report.fencing_token, report.index, report.attempt, report.state);
        let mut waiting = self.lock();
        let first = waiting.messages.iter().find_map(|message| match message {
            Message::StepReport(report) => Some(key(report)),
            _ => None,
        });
        let sent: Vec<StepReport> =
            reports.into_iter().take_while(|report| Some(key(report)) != first).collect();
        for report in sent.into_iter().rev() {
            waiting.messages.push_front(Message::StepReport(report));
        }
        drop(waiting);
        self.more.notify_one();
    }

    /// Clears the request number in every queued `Facts` message. These messages answer requests of
    /// the previous session. The agent still sends them, but the coordinator must not mistake them
    /// for answers to new requests.
    pub(crate) fn clear_facts_request_numbers(&self) {
        for message in &mut self.lock().messages {
            if let Message::Facts(facts) = message {
                facts.answers = 0;
            }
        }
    }

    /// Takes the oldest message, or waits for one. This call may be cancelled without losing a
    /// message.
    pub(crate) async fn next(&self) -> Message {
        loop {
            let more = self.more.notified();
            if let Some(message) = self.lock().take() {
                return message;
            }
            more.await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting {
    fn drop_oldest_line(&mut self) {
        let oldest = self.messages.iter().position(|message| matches!(message, Message::OutputLine(_)));
        if let Some(oldest) = oldest {
            self.messages.remove(oldest);
            self.lines -= 1;
            self.dropped += 1;
        }
    }

    fn take(&mut self) -> Option<Message> {
        let mut message = self.messages.pop_front()?;
        if let Message::OutputLine(line) = &mut message {
            self.lines -= 1;
            let dropped = std::mem::take(&mut self.dropped);
            if dropped > 0 {
                line.line = format!("(lines dropped before this line: {dropped}) {}", line.line);
            }
        }
        Some(message)
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::PrepareReport;

    use super::*;

    fn line(text: &str) -> Message {
        let text = text.to_owned();
        Message::OutputLine(OutputLine { line: text, ..OutputLine::default() })
    }

    fn drain(outbox: &Outbox) -> Vec<Message> {
        let mut waiting = outbox.lock();
        std::iter::from_fn(|| waiting.take()).collect()
    }

    #[test]
    fn output_lines_are_dropped_but_reports_are_kept_when_the_outbox_is_full() {
        let outbox = Outbox::default();
        outbox.push(line("first"));
        outbox.push(Message::StepReport(StepReport::default()));
        for number in 0..LINES {
            outbox.push(line(&number.to_string()));
        }
        let drained = drain(&outbox);
        assert_eq!(drained.len(), LINES + 1);
        assert!(
            matches!(drained[0], Message::StepReport(_)),
            "the report was dropped, or the first line was not"
        );
        assert_eq!(drained[1], line("(lines dropped before this line: 1) 0"));
        assert_eq!(drained[LINES], line(&(LINES - 1).to_string()));
    }

    #[test]
    fn long_output_line_is_cut_without_splitting_a_character() {
        let outbox = Outbox::default();
        outbox.push(line(&"é".repeat(LINE_BYTES)));
        assert_eq!(drain(&outbox), [line(&"é".repeat(LINE_BYTES / 2))]);
    }

    #[test]
    fn resent_step_reports_go_to_the_front_of_the_outbox() {
        let report = |index| StepReport { index, ..StepReport::default() };
        let outbox = Outbox::default();
        outbox.push(line("from the second step"));
        outbox.push(Message::StepReport(report(2)));
        for _ in 0..2 {
            outbox.repeat(vec![report(0), report(1), report(2)]);
        }
        let [first, second, last] = [0, 1, 2].map(|index| Message::StepReport(report(index)));
        assert_eq!(drain(&outbox), [first, second, line("from the second step"), last]);
    }

    #[tokio::test]
    async fn reading_from_an_empty_outbox_waits_for_a_message() {
        let outbox = Outbox::default();
        let report = Message::PrepareReport(PrepareReport::default());
        let (got, ()) = tokio::join!(outbox.next(), async {
            tokio::task::yield_now().await;
            outbox.push(report.clone());
        });
        assert_eq!(got, report);
    }
}
