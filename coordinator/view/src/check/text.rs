//! The text of a check: the verdict, the problems, what goes down, and the next command.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use liftlock_core::plan::gates::request::DRAIN_WILL_HALT;

use super::{CheckView, Outcome};
use crate::forecast::ForecastView;
use crate::gates::GateView;
use crate::paint::{Paint, Tone};
use crate::refusal::{REPAIR_OR_ACCEPT, next_step};
use crate::{View, counted, once};

impl View for CheckView {
    fn table(&self, paint: Paint) -> String {
        let mut text = self.verdict(paint);
        let sections = [
            (Tone::Bad, "Problems", self.findings("refused", paint)),
            (Tone::Notice, "Accepted", self.findings("accepted", paint)),
            (Tone::Notice, "Could not be seen", self.unseen(paint)),
            (Tone::Notice, "Warnings", self.compatibility.warnings.clone()),
            (Tone::Notice, "During the drains", self.drains().map_or_default(ForecastView::effects)),
        ];
        text.extend(sections.map(|(tone, heading, lines)| once::section(tone, heading, &lines, paint)));
        text += &self.compatibility.table(self.has_details, paint);
        if self.has_details {
            text += &self.details(paint);
        }
        text + &self.next(paint)
    }
}

impl CheckView {
    fn with_state<'a>(&'a self, state: &'a str) -> impl Iterator<Item = &'a GateView> {
        self.gates.iter().filter(move |gate| gate.state == state)
    }

    fn verdict(&self, paint: Paint) -> String {
        let gates = |state| counted(self.with_state(state).count(), "gate");
        let (tone, verdict) = match self.result {
            Outcome::Passed => (Tone::Good, "The API shows nothing that prevents this upgrade".to_owned()),
            Outcome::Incomplete => {
                (Tone::Notice, format!("No problem was found, but {} could not run", gates("unknown")))
            }
            Outcome::Refused => (Tone::Bad, format!("{} would refuse this upgrade", gates("refused"))),
        };
        let Self { server, from_version, to_version, compatibility, .. } = self;
        format!(
            "{}: {from_version} → {to_version} at {server}
{}",
            paint.paint(tone, &verdict),
            compatibility.way()
        )
    }

    fn drains(&self) -> Option<&ForecastView> {
        self.eventual.as_ref().or(self.forecast.as_ref())
    }

    fn findings(&self, state: &str, paint: Paint) -> Vec<String> {
        let of_gate = |gate: &GateView| {
            let messages = match self.drains() {
                Some(forecast) if gate.name == DRAIN_WILL_HALT.name => forecast.halts(),
                _ => once::advised_once(&gate.findings),
            };
            let name = paint.paint(Tone::Strong, &gate.name);
            messages.into_iter().map(|message| format!("{name}: {message}")).collect::<Vec<_>>()
        };
        self.with_state(state).flat_map(of_gate).collect()
    }

    /// One missing right can blind many gates, so each cause is shown once, with its gates.
    fn unseen(&self, paint: Paint) -> Vec<String> {
        let mut causes = BTreeMap::<&str, BTreeSet<&str>>::new();
        for gate in self.with_state("unknown") {
            for finding in &gate.findings {
                let cause = finding.split_once(". Cause: ").map_or(finding.as_str(), |(_, cause)| cause);
                causes.entry(cause).or_default().insert(&gate.name);
            }
        }
        let rights = causes.keys().any(|cause| cause.contains("(403 ")).then(|| {
            "The roles in /usr/share/doc/liftlock/kubernetes/check.yaml have the missing rights.".to_owned()
        });
        let line = |(cause, gates)| {
            format!("{}: {cause}", paint.paint(Tone::Strong, &Vec::from_iter(gates).join(", ")))
        };
        causes.into_iter().map(line).chain(rights).collect()
    }

    fn details(&self, paint: Paint) -> String {
        let mut text = String::new();
        if let Some(forecast) = &self.forecast {
            let _ = write!(text, "\n{}", forecast.table(paint));
        }
        let passed: Vec<_> = self.with_state("passed").map(|gate| gate.name.as_str()).collect();
        let _ = writeln!(text, "\nPassed: {}", passed.join(", "));
        let _ = writeln!(text, "Not checked: {}", self.not_checked.join(", "));
        text.push('\n');
        text
    }

    fn next(&self, paint: Paint) -> String {
        let more = counted(self.not_checked.len(), "more gate");
        let lead = match (self.result, &self.next_command) {
            (Outcome::Refused, None) => "Repair these problems, and check again".to_owned(),
            (Outcome::Refused, Some(_)) => REPAIR_OR_ACCEPT.to_owned(),
            _ if self.compatibility.is_supported() => {
                format!("After `liftlock install`, this checks {more} on the nodes, and asks")
            }
            _ => format!(
                "Look at the add-ons. After `liftlock install`, this checks {more} on the nodes, and asks"
            ),
        };
        next_step(&lead, self.next_command.as_deref(), paint)
    }
}
