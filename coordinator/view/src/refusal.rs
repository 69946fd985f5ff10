//! Says why a plan is refused.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use liftlock_core::lists::{EXAMPLES, LONGEST_LIST};

use crate::paint::{Paint, Tone};
use crate::plan::RefusalView;

/// Returns the heading for a refused upgrade to `to_version`. [`reasons`] puts this heading before
/// the reasons.
pub fn upgrade_refused(to_version: &str) -> String {
    format!("the cluster cannot be upgraded to {to_version}")
}

/// Formats a refusal: a first line that says what is refused, and then one line for each reason.
/// If there are many reasons, each gate shows only its first ones.
pub fn reasons(what: &str, refusals: &[RefusalView], paint: Paint) -> String {
    let mut text = format!("{} {what}:\n", paint.paint(Tone::Bad, "refused:"));
    let most = if refusals.len() > LONGEST_LIST { EXAMPLES } else { LONGEST_LIST };
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for refusal in refusals {
        let count = counts.entry(&refusal.rule).or_default();
        *count += 1;
        if *count > most {
            continue;
        }
        let hint = if refusal.acceptable && !refusal.message.contains("--accept") {
            format!(". Hint: To continue anyway, use --accept {}", refusal.rule)
        } else {
            String::new()
        };
        let rule = paint.paint(Tone::Strong, &refusal.rule);
        let _ = writeln!(text, "  {rule}: {}{hint}", refusal.message);
    }
    for (rule, count) in counts.into_iter().filter(|(_, count)| *count > most) {
        let rule = paint.paint(Tone::Strong, rule);
        let _ = writeln!(text, "  {rule}: {} more. Hint: `-o json` lists all", count - most);
    }
    text
}
