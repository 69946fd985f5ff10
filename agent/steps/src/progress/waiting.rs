//! Helps a step to say what it waits for, without flooding the output.

use std::time::Duration;

/// How often a step repeats what it waits for.
pub(crate) const LOG_INTERVAL: Duration = Duration::from_secs(15);

/// The maximum number of entries in one message.
pub(crate) const NAMES: usize = 10;

/// What a step has said last about its wait, and when.
#[derive(Default)]
pub(crate) struct Progress(Option<(Duration, Vec<String>)>);

impl Progress {
    /// Whether the step should report its wait now: at once if one of the `reasons` is new, and
    /// otherwise once per [`LOG_INTERVAL`]. `now` is a time on the monotonic clock.
    pub(crate) fn is_due(&mut self, now: Duration, reasons: &[String]) -> bool {
        let is_known = |(at, known): &(Duration, Vec<String>)| {
            now < *at + LOG_INTERVAL && reasons.iter().all(|reason| known.contains(reason))
        };
        let is_due = !self.0.as_ref().is_some_and(is_known);
        if is_due {
            self.0 = Some((now, reasons.to_vec()));
        }
        is_due
    }
}

/// Lists the first entries, and counts the others.
pub(crate) fn some_of(names: &[String]) -> String {
    let shown: Vec<&str> = names.iter().take(NAMES).map(String::as_str).collect();
    match names.len().saturating_sub(NAMES) {
        0 => shown.join("; "),
        more => format!("{}; and {more} more", shown.join("; ")),
    }
}
