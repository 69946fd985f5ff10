//! The result of `liftlock check`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use liftlock_proto::v1::{self, GateVerdict};
use liftlock_proto::version::KubernetesVersion;
use serde::Serialize;

use crate::forecast::ForecastView;
use crate::gates::GateView;
use crate::paint::{Paint, Tone};
use crate::{View, counted};

/// What the Kubernetes API alone says about an upgrade.
#[derive(Debug, Serialize)]
pub struct CheckView {
    /// The URL of the API server.
    pub server: String,
    /// The cluster's version.
    pub from_version: KubernetesVersion,
    /// The version that was checked.
    pub to_version: KubernetesVersion,
    /// The worst result of any gate.
    pub result: Outcome,
    /// The gates that the API can answer.
    pub gates: Vec<GateView>,
    /// The names of the gates that need the agents or the coordinator.
    pub not_checked: Vec<&'static str>,
    /// What the drains would do; null if that is unknown.
    pub forecast: Option<ForecastView>,
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// Every gate that the API can answer has passed, or was accepted.
    Passed,
    /// No gate has found a problem, but some could not run.
    Incomplete,
    /// A gate has found a problem.
    Refused,
}

impl CheckView {
    /// Creates the view of a check from one version to another.
    pub fn new(
        server: String,
        (from_version, to_version): (KubernetesVersion, KubernetesVersion),
        gates: Vec<v1::Gate>,
        not_checked: Vec<&'static str>,
        forecast: Option<v1::Forecast>,
    ) -> Self {
        let has = |verdict| gates.iter().any(|gate| gate.verdict() == verdict);
        let result = match (has(GateVerdict::Refused), has(GateVerdict::Unknown)) {
            (true, _) => Outcome::Refused,
            (false, true) => Outcome::Incomplete,
            (false, false) => Outcome::Passed,
        };
        let (gates, forecast) = (gates.into_iter().map(Into::into).collect(), forecast.map(Into::into));
        Self { server, from_version, to_version, result, gates, not_checked, forecast }
    }

    fn with_state<'a>(&'a self, state: &'a str) -> impl Iterator<Item = &'a GateView> {
        self.gates.iter().filter(move |gate| gate.state == state)
    }

    /// One missing right can blind many gates, so each cause is shown once, with its gates.
    fn unseen(&self, paint: Paint) -> String {
        let mut causes = BTreeMap::<&str, BTreeSet<&str>>::new();
        for gate in self.with_state("unknown") {
            for finding in &gate.findings {
                let cause = finding.split_once(". Cause: ").map_or(finding.as_str(), |(_, cause)| cause);
                causes.entry(cause).or_default().insert(&gate.name);
            }
        }
        let mut text = String::new();
        for (cause, gates) in &causes {
            let _ = writeln!(
                text,
                "  {}: {cause}",
                paint.paint(Tone::Strong, &Vec::from_iter(gates.clone()).join(", "))
            );
        }
        if causes.keys().any(|cause| cause.contains("(403 ")) {
            text.push_str(
                "  The roles in /usr/share/doc/liftlock/kubernetes/check.yaml have the missing rights.\n",
            );
        }
        text
    }

    fn summary(&self, paint: Paint) -> String {
        let gates = |state| counted(self.with_state(state).count(), "gate");
        let (tone, text) = match self.result {
            Outcome::Passed => (Tone::Good, "The API shows nothing that prevents this upgrade".to_owned()),
            Outcome::Incomplete => {
                (Tone::Notice, format!("No problem was found, but {} could not run", gates("unknown")))
            }
            Outcome::Refused => (Tone::Bad, format!("{} would refuse this upgrade", gates("refused"))),
        };
        format!("{}. {} passed.\n", paint.paint(tone, &text), gates("passed"))
    }
}

impl View for CheckView {
    fn table(&self, paint: Paint) -> String {
        let mut text = format!("Check of {}: {} → {}\n", self.server, self.from_version, self.to_version);
        let sections = [
            ("refused", Tone::Bad, "Problems"),
            ("accepted", Tone::Notice, "Accepted"),
            ("unknown", Tone::Notice, "Could not be seen"),
        ];
        for (state, tone, heading) in
            sections.into_iter().filter(|(state, ..)| self.with_state(state).count() > 0)
        {
            let _ = writeln!(text, "\n{}", paint.paint(tone, &format!("{heading}:")));
            if state == "unknown" {
                text.push_str(&self.unseen(paint));
                continue;
            }
            for gate in self.with_state(state) {
                let may_accept = state == "refused" && gate.consent == "always";
                for finding in &gate.findings {
                    let hint = (may_accept && !finding.contains("--accept"))
                        .then(|| format!(". Hint: To continue anyway, use --accept {}", gate.name));
                    let name = paint.paint(Tone::Strong, &gate.name);
                    let _ = writeln!(text, "  {name}: {finding}{}", hint.unwrap_or_default());
                }
            }
        }
        if let Some(forecast) = &self.forecast {
            let _ = write!(text, "\n{}", forecast.table(paint));
        }
        let _ = writeln!(
            text,
            "\nThe API does not show etcd's state, certificates, disks, packages, or the settings in the nodes' \
             files. `liftlock plan` checks these after `liftlock install`, with {}.\n",
            counted(self.not_checked.len(), "more gate")
        );
        text + &self.summary(paint)
    }
}
