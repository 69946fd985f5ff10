//! Says why a plan is refused: each problem once, what goes down, and the next command.

use liftlock_core::lists::{EXAMPLES, LONGEST_LIST};
use liftlock_core::plan::gates::request::DRAIN_WILL_HALT;

use crate::forecast::ForecastView;
use crate::once;
use crate::paint::{Paint, Tone};
use crate::plan::{PlanAnswerView, RefusalView};

pub(crate) const REPAIR_OR_ACCEPT: &str = "Repair these problems, or accept them";

/// What follows if the operator allows everything that refuses a plan.
#[derive(Debug, Default)]
pub struct ConsentView {
    /// The refusals that the first ones have hidden.
    pub refusals: Vec<RefusalView>,
    /// What the drains do then, together with what they refuse now.
    pub forecast: Option<ForecastView>,
}

/// Returns the heading for a refused upgrade to `to_version`.
pub fn upgrade_refused(to_version: &str) -> String {
    format!("the cluster cannot be upgraded to {to_version}")
}

/// The whole answer to a refused request. `what` says what is refused, and `command` accepts it all.
pub fn answer(what: &str, view: &PlanAnswerView, command: Option<&str>, paint: Paint) -> String {
    let forecast = view.consent.forecast.as_ref().or(view.forecast.as_ref());
    let refusals: Vec<_> = view.refusals.iter().chain(&view.consent.refusals).collect();
    let mut text = format!("{} {what}:\n", paint.paint(Tone::Bad, "refused:"));
    text += &problems(&refusals, forecast.filter(|_| !view.with_details), command.is_some(), paint);
    let compatibility = view.compatibility.as_ref();
    if let Some(found) = compatibility {
        text += &(found.way() + &once::section(Tone::Notice, "Warnings", &found.warnings, paint));
    }
    text.extend(forecast.map(|all| once::section(Tone::Notice, "During the drains", &all.effects(), paint)));
    text.extend(compatibility.map(|found| found.table(view.with_details, paint)));
    text.extend(command.map(|command| next_step(REPAIR_OR_ACCEPT, Some(command), paint)));
    text
}

/// Only a first line that says what is refused, and the reasons.
pub fn reasons(
    what: &str,
    refusals: &[RefusalView],
    forecast: Option<&ForecastView>,
    paint: Paint,
) -> String {
    let problems = problems(&refusals.iter().collect::<Vec<_>>(), forecast, false, paint);
    format!("{} {what}:\n{problems}", paint.paint(Tone::Bad, "refused:"))
}

/// The reasons, gate by gate. If there are many, each gate shows only its first ones.
fn problems(
    refusals: &[&RefusalView],
    forecast: Option<&ForecastView>,
    has_command: bool,
    paint: Paint,
) -> String {
    let most = if refusals.len() > LONGEST_LIST { EXAMPLES } else { LONGEST_LIST };
    let mut gates: Vec<&str> = Vec::new();
    for refusal in refusals {
        if !gates.contains(&refusal.rule.as_str()) {
            gates.push(&refusal.rule);
        }
    }
    let of_gate = |gate: &str| {
        let own = || refusals.iter().filter(|refusal| refusal.rule == gate);
        let halts = forecast.filter(|_| gate == DRAIN_WILL_HALT.name).map(ForecastView::halts);
        let all = halts.filter(|halts| !halts.is_empty());
        let all = all.unwrap_or_else(|| own().map(|refusal| refusal.message.clone()).collect());
        let mut lines = once::advised_once(all.get(..most).unwrap_or(&all));
        if let Some(last) = lines.last_mut().filter(|last| !has_command && !last.contains("--accept"))
            && own().all(|refusal| refusal.acceptable)
        {
            *last = format!("{last}. Hint: To continue anyway, use --accept {gate}");
        }
        lines.extend(
            (all.len() > most).then(|| format!("{} more. Hint: `-o json` lists all", all.len() - most)),
        );
        let gate = paint.paint(Tone::Strong, gate);
        lines.into_iter().map(move |line| format!("  {gate}: {line}\n"))
    };
    gates.into_iter().flat_map(of_gate).collect()
}

/// The last lines of an answer: a sentence, and the command that it leads to.
pub(crate) fn next_step(lead: &str, command: Option<&str>, paint: Paint) -> String {
    match command {
        Some(command) => format!("{lead}:\n{}\n", paint.unbreakable(&format!("  {command}"))),
        None => format!("{lead}.\n"),
    }
}
