//! The result of `liftlock check`.

use liftlock_proto::v1::{self, GateVerdict};
use liftlock_proto::version::KubernetesVersion;
use serde::Serialize;

use crate::compatibility::CompatibilityView;
use crate::forecast::ForecastView;
use crate::gates::GateView;

mod text;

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
    /// The stops, the add-ons and the warnings.
    #[serde(flatten)]
    pub compatibility: CompatibilityView,
    /// What the drains do once they may delete what they refuse now, together with these refusals.
    #[serde(skip)]
    pub eventual: Option<ForecastView>,
    /// The command that accepts the problems, or that upgrades if there are none.
    #[serde(skip)]
    pub next_command: Option<String>,
    /// Whether the text also lists each drain, each gate and the sources.
    #[serde(skip)]
    pub has_details: bool,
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
        compatibility: v1::Compatibility,
    ) -> Self {
        let has = |verdict| gates.iter().any(|gate| gate.verdict() == verdict);
        let result = match (has(GateVerdict::Refused), has(GateVerdict::Unknown)) {
            (true, _) => Outcome::Refused,
            (false, true) => Outcome::Incomplete,
            (false, false) => Outcome::Passed,
        };
        Self {
            server,
            from_version,
            to_version,
            result,
            gates: gates.into_iter().map(Into::into).collect(),
            not_checked,
            forecast: forecast.map(Into::into),
            compatibility: compatibility.into(),
            eventual: None,
            next_command: None,
            has_details: false,
        }
    }
}
