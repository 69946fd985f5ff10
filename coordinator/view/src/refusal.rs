//! Says why a plan is refused.

use std::fmt::Write as _;

use crate::paint::{Paint, Tone};
use crate::plan::RefusalView;

/// Returns the heading for a refused upgrade to `to_version`. [`reasons`] puts this heading before
/// the reasons.
pub fn upgrade_refused(to_version: &str) -> String {
    format!("the cluster cannot be upgraded to {to_version}")
}

/// Formats a refusal: a first line that says what is refused, and then one line for each reason.
pub fn reasons(what: &str, refusals: &[RefusalView], paint: Paint) -> String {
    let mut text = format!("{} {what}:\n", paint.paint(Tone::Bad, "refused:"));
    for refusal in refusals {
        let hint = if refusal.acceptable && !refusal.message.contains("--accept") {
            format!(". Hint: To continue anyway, use --accept {}", refusal.rule)
        } else {
            String::new()
        };
        let rule = paint.paint(Tone::Strong, &refusal.rule);
        let _ = writeln!(text, "  {rule}: {}{hint}", refusal.message);
    }
    text
}
