//! Parses the alerts that Prometheus reports, and selects those that delay a rollout.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::lists::{listed, listed_if_any};
use crate::plan::gates::alerts::ALERTS_GATE;

/// The value of the label `severity` in alerts that fire permanently by design, to prove that
/// alerting works. An example is `Watchdog` of kube-prometheus
/// (<https://runbooks.prometheus-operator.dev/runbooks/general/watchdog/>).
const SEVERITY_NONE: &str = "none";

/// The value of the label `component` in alerts about Liftlock itself (deploy/prometheus). These
/// alerts never delay a rollout. Otherwise an alert about a stuck rollout could keep the rollout
/// stuck forever.
const LIFTLOCK_COMPONENT: &str = "liftlock";

/// The maximum number of alerts that are listed in one message.
const MAX_LISTED_ALERTS: usize = 3;

/// The maximum number of characters to show for one label.
const SHOWN: usize = 80;

/// Decides which firing alerts delay the rollout. By default, every alert delays the rollout unless
/// it has the severity `none` or is about Liftlock itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AlertFilter {
    /// Names of alerts to ignore.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
    /// Maps label names to lists of values. An alert delays the rollout only if each of these
    /// labels has one of the listed values. An empty map matches every alert.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub only_matching: BTreeMap<String, Vec<String>>,
}

/// A firing alert.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alert {
    /// The alert's labels, including its name (`alertname`).
    pub labels: BTreeMap<String, String>,
}

/// The alerts that currently delay a rollout, or the reason why Prometheus could not be queried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Alarm {
    /// At least one alert fires.
    Firing {
        /// The first few of the firing alerts.
        named: Vec<Alert>,
        /// The number of firing alerts that are not listed in `named`.
        more: usize,
    },
    /// Prometheus could not be queried. The text gives the reason.
    Unknown(String),
}

/// The reason why an answer from Prometheus cannot be read as a list of alerts.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    /// The answer does not have the format of `/api/v1/alerts`.
    #[error("the response from /api/v1/alerts is not a list of Prometheus alerts. Cause: {0}")]
    Form(#[from] serde_json::Error),
    /// Prometheus reports an error.
    #[error("Prometheus answered with the status {0:?} instead of \"success\"")]
    Status(String),
    /// Prometheus' response has the status "success" but contains no data.
    #[error("the response from /api/v1/alerts contains no data")]
    NoData,
}

/// The body of Prometheus' answer to a query for alerts:
/// <https://prometheus.io/docs/prometheus/latest/querying/api/#alerts>
#[derive(Deserialize)]
struct Answer {
    status: String,
    data: Option<Data>,
}

#[derive(Deserialize)]
struct Data {
    alerts: Vec<RawAlert>,
}

#[derive(Deserialize)]
struct RawAlert {
    labels: BTreeMap<String, String>,
    /// `firing`, or `pending` if the alert's condition has not lasted long enough yet.
    state: String,
}

impl AlertFilter {
    /// Whether no filter is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether this alert delays the rollout.
    fn counts(&self, alert: &Alert) -> bool {
        let label = |name: &str| alert.labels.get(name).map_or_default(String::as_str);
        label("severity") != SEVERITY_NONE
            && label("component") != LIFTLOCK_COMPONENT
            && !self.ignore.iter().any(|name| name == label("alertname"))
            && self.only_matching.iter().all(|(name, values)| values.iter().any(|value| value == label(name)))
    }

    /// Returns the firing alerts in `answer` that delay the rollout, or `None` if there are none.
    /// If the query to Prometheus failed, returns [`Alarm::Unknown`].
    pub fn alarm(&self, answer: &Result<Vec<Alert>, String>) -> Option<Alarm> {
        match answer {
            Ok(alerts) => {
                let mut firing = alerts.iter().filter(|alert| self.counts(alert));
                let named: Vec<Alert> = firing.by_ref().take(MAX_LISTED_ALERTS).cloned().collect();
                (!named.is_empty()).then(|| Alarm::Firing { named, more: firing.count() })
            }
            Err(why) => Some(Alarm::Unknown(why.clone())),
        }
    }
}

/// Returns the firing alerts from the body of Prometheus' answer.
///
/// # Errors
/// If the body is not a successful answer with a list of alerts.
pub fn firing(body: &[u8]) -> Result<Vec<Alert>, AnswerError> {
    let Answer { status, data } = serde_json::from_slice(body)?;
    if status != "success" {
        return Err(AnswerError::Status(shown(&status)));
    }
    let firing = data.ok_or(AnswerError::NoData)?.alerts.into_iter().filter(|alert| alert.state == "firing");
    Ok(firing.map(|RawAlert { labels, .. }| Alert { labels }).collect())
}

/// Describes the alert: `KubeNodeNotReady (severity warning, node w1)`
impl fmt::Display for Alert {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = |name: &str| self.labels.get(name).map(|value| shown(value));
        f.write_str(&label("alertname").unwrap_or_else(|| "unnamed alert".to_owned()))?;
        let names = ["severity", "namespace", "node", "instance"];
        let details = names.iter().filter_map(|name| Some(format!("{name} {}", label(name)?)));
        listed_if_any(details).map_or(Ok(()), |details| write!(f, " ({details})"))
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Firing { named: alerts, more } => {
                let more = if *more > 0 { format!(" and {more} more") } else { String::new() };
                let verb = if alerts.len() == 1 { "an alert fires" } else { "alerts fire" };
                write!(
                    f,
                    "the rollout waits while {verb}: {}{more}. Hint: To ignore some alerts, add them to \
                     `spec.alerts.ignore` with `liftlock edit`. Note: A rollout ignores all alerts if you \
                     start it with --accept {ALERTS_GATE}",
                    listed(alerts)
                )
            }
            Self::Unknown(why) => write!(
                f,
                "no node upgrade starts until the coordinator can check for alerts. Cause: {why}. Hint: Fix \
                 Prometheus, or correct the section [alerts] in the coordinator's configuration"
            ),
        }
    }
}

/// Shortens an alert's label and replaces control characters with spaces. The label comes from
/// another system, so it may contain anything.
fn shown(text: &str) -> String {
    text.chars().take(SHOWN).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests;
