//! Shows the progress of a rollout as timestamped lines, or in a machine-readable format. The
//! full-screen view is in `screen/`.

use jiff::Timestamp;
use liftlock_proto::v1::RolloutPhase;
use liftlock_view::changes::changes;
use liftlock_view::format::{Format, render_one_of_many};
use liftlock_view::paint::{Paint, Tone};
use liftlock_view::rollout::RolloutView;
use liftlock_view::time::format_timestamp;

use crate::cli::CliContext;
use crate::cli::error::CliError;
use crate::cli::output::{self};

/// Shows a rollout as it changes.
pub(crate) trait Display {
    /// Shows the rollout's latest state.
    fn show(&mut self, rollout: &RolloutView) -> Result<(), CliError>;
    /// Shows a message if the rollout is stuck. Call this when the rollout has not changed for some
    /// time.
    fn look_again(&mut self) -> Result<(), CliError> {
        Ok(())
    }
    /// Shows a message about the connection to the coordinator.
    fn note(&mut self, text: &str) -> Result<(), CliError>;
    /// Whether the display should stop updating when the rollout reaches this state.
    fn ends_with(&self, rollout: &RolloutView) -> bool {
        rollout.is_at_rest()
    }
    /// Whether this display prints JSON or YAML documents to standard output. Such a display prints
    /// every state of the rollout, including the last one.
    fn shows_documents(&self) -> bool {
        false
    }
}

/// Creates a display that prints a line for each change of the rollout. If the output format is a
/// table, the lines go to standard output. If it is JSON or YAML, they go to standard error.
pub(crate) fn lines(format: Format, context: &CliContext) -> Box<dyn Display> {
    let to_stdout = format == Format::Table;
    let paint = if to_stdout { context.paint } else { context.error_paint };
    Box::new(Lines { to_stdout, paint, shown: None, alarm: StuckWarning::default() })
}

/// Prints the rollout as a JSON or YAML document after each change, for `status --watch` with
/// `-o json` or `-o yaml`.
pub(crate) struct Documents(pub(crate) Format);

impl Display for Documents {
    fn show(&mut self, rollout: &RolloutView) -> Result<(), CliError> {
        output::write(&render_one_of_many(rollout, self.0, Paint::OFF)?)
    }

    fn note(&mut self, text: &str) -> Result<(), CliError> {
        output::note(text);
        Ok(())
    }

    fn shows_documents(&self) -> bool {
        true
    }
}

/// Warns when a rollout becomes stuck. Does not repeat the warning while the rollout stays stuck at
/// the same point.
#[derive(Default)]
struct StuckWarning {
    /// The node at which the rollout was stuck, and the time at which it became stuck. `None` if
    /// the last check found that the rollout was not stuck.
    reported: Option<(Option<String>, Option<Timestamp>)>,
}

impl StuckWarning {
    /// Returns a warning if the rollout has become stuck since the last call. A halted rollout
    /// causes no warning, because the display already shows its failure.
    fn check(&mut self, rollout: &RolloutView, now: Timestamp) -> Option<String> {
        let standstill = rollout.standstill(now).filter(|standstill| standstill.stuck);
        let standstill = standstill.filter(|_| rollout.phase != RolloutPhase::Halted);
        let found = standstill.as_ref().map(|standstill| (standstill.node.clone(), standstill.since));
        let is_new = self.reported != found;
        self.reported = found;
        standstill.filter(|_| is_new).map(|standstill| standstill.line(now, Paint::OFF))
    }
}

/// Prints one line for each change of the rollout, with the time in UTC.
struct Lines {
    to_stdout: bool,
    paint: Paint,
    shown: Option<RolloutView>,
    alarm: StuckWarning,
}

impl Lines {
    /// Prints a line that starts with the time `at`. `None` means the current time.
    fn print(&self, at: Option<Timestamp>, tone: Tone, text: &str) -> Result<(), CliError> {
        let at = at.unwrap_or_else(Timestamp::now);
        let line = format!("{} {}", format_timestamp(Some(at)), self.paint.paint(tone, text));
        if self.to_stdout {
            output::write_wrapped(&format!("{line}\n"))
        } else {
            output::note(&line);
            Ok(())
        }
    }
}

impl Display for Lines {
    fn show(&mut self, rollout: &RolloutView) -> Result<(), CliError> {
        for change in changes(self.shown.as_ref(), rollout) {
            self.print(change.at, change.tone, &change.text)?;
        }
        self.shown = Some(rollout.clone());
        self.look_again()
    }

    fn look_again(&mut self) -> Result<(), CliError> {
        let now = Timestamp::now();
        let stuck = self.shown.as_ref().and_then(|rollout| self.alarm.check(rollout, now));
        stuck.map_or(Ok(()), |line| self.print(None, Tone::Bad, &line))
    }

    fn note(&mut self, text: &str) -> Result<(), CliError> {
        self.print(None, Tone::Notice, text)
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1;
    use liftlock_proto::v1::NodePhase;

    use super::*;

    #[test]
    fn stuck_rollout_is_reported_once() {
        let node = v1::RolloutNode {
            name: "w1".to_owned(),
            phase: NodePhase::Leased.into(),
            absent_since_ms: 1,
            ..v1::RolloutNode::default()
        };
        let phase = RolloutPhase::Running.into();
        let rollout = RolloutView::from(v1::Rollout { phase, nodes: vec![node], ..v1::Rollout::default() });
        let mut alarm = StuckWarning::default();
        let mut after = |minutes: i64| {
            alarm.check(&rollout, Timestamp::from_second(minutes * 60).unwrap()).unwrap_or_default()
        };
        assert_eq!(after(4), "");
        assert!(after(6).starts_with("STUCK for 5 min"));
        assert_eq!(after(7), "");
    }
}
