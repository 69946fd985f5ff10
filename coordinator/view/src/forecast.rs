//! Shows the expected effects of a rollout's drains. Operators read this forecast before they
//! confirm the plan.

use std::fmt::Write as _;

use liftlock_core::lists::{LONGEST_LIST, listed};
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::plan::Role;
use liftlock_proto::v1;
use serde::Serialize;

use super::graceful::GracefulView;
use super::{counted, non_empty, once, value_name};
use crate::paint::{Paint, Tone};
use crate::time::{format_duration, seconds};

/// The `kind` of a finding that reports a blocked drain. The table lists more findings of this
/// kind than of the harmless ones.
const BLOCKED: &str = "blocked";
const REFUSED: &str = "refused";

/// The table lists at most this many `downtime` findings, and at most this many `no-room` findings.
const MAX_FINDINGS_SHOWN: usize = 10;

/// The forecast for all rollouts of a path.
#[derive(Debug, Serialize)]
pub struct ForecastView {
    /// Why the effect of the drains on workloads cannot be predicted; null if it can be predicted.
    pub unknown: Option<String>,
    /// The findings, in the order of the drains.
    pub findings: Vec<FindingView>,
    /// How many findings the coordinator has left out of its answer. It leaves out only findings of
    /// the kinds `downtime` and `no-room`.
    pub left_out: u32,
    /// How many pods have scheduling rules that the forecast ignores, such as pod affinities.
    pub bound_otherwise: u32,
    /// The durations of earlier leases in this cluster, grouped by node role.
    pub leases: Vec<RoleDurationView>,
    /// The expected duration of the whole path, in seconds, including soak times. The duration of
    /// each lease is estimated from similar earlier leases: those with the same node role and the
    /// same kind of work. If leases run in parallel, the shared time is counted only once. Null if
    /// the duration of any lease cannot be estimated this way.
    pub duration_s: Option<f64>,
    /// A sentence that says whether the node upgrades fit into the maintenance windows. Omitted if
    /// there are no windows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub windows: Option<String>,
    /// The API servers that are not stopped early, and why. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub graceful_api_servers: Vec<GracefulView>,
}

/// A problem during a drain.
#[derive(Debug, Serialize)]
pub struct FindingView {
    /// The kind of problem: `blocked`, `refused`, `downtime` or `no-room`.
    pub kind: String,
    /// The node that is drained.
    pub node: String,
    /// The version that the cluster is being upgraded to when this drain happens.
    pub to_version: String,
    /// The affected workload, such as `Deployment shop/cart`.
    pub workload: String,
    /// The number of affected pods.
    pub pods: u32,
    /// The disruption budgets that block the drain.
    pub budgets: Vec<BudgetView>,
    /// What the rollout does about a blocked drain: `pause`, `skip` or `force`. Omitted if the
    /// problem is not a blocked drain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_blocked: Option<OnBlocked>,
    /// What a refused drain may not delete.
    #[serde(skip)]
    pub undeletable: v1::Undeletable,
    /// What will happen, why, and what to do.
    pub message: String,
}

/// A disruption budget at the time of the drain.
#[derive(Debug, Serialize)]
pub struct BudgetView {
    /// The budget's namespace.
    pub namespace: String,
    /// The budget's name.
    pub name: String,
    /// The budget's limit, such as `minAvailable: 2`.
    pub rule: String,
    /// How many of the budget's pods may be evicted.
    pub disruptions_allowed: u32,
    /// How many of the budget's pods are healthy.
    pub current_healthy: u32,
    /// The minimum number of healthy pods that the disruption budget requires.
    pub desired_healthy: u32,
}

/// How long earlier leases took on nodes of one role, such as workers.
#[derive(Debug, Serialize)]
pub struct RoleDurationView {
    /// The role of the nodes: `first-control-plane`, `control-plane` or `worker`.
    pub role: &'static str,
    /// The median duration of the leases, in seconds.
    pub lease_s: f64,
    /// The number of leases from which the median was computed.
    pub leases: u32,
    /// The kind of work that was measured, such as `join`. Omitted if the nodes were upgraded in
    /// place. docs/reference/json.md explains each kind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<String>,
}

impl From<v1::Forecast> for ForecastView {
    fn from(message: v1::Forecast) -> Self {
        Self {
            unknown: non_empty(message.unknown),
            findings: message.findings.into_iter().map(Into::into).collect(),
            left_out: message.left_out,
            bound_otherwise: message.bound_otherwise,
            leases: message.durations.iter().map(Into::into).collect(),
            duration_s: message.duration_ms.map(seconds),
            windows: non_empty(message.windows),
            graceful_api_servers: message.graceful_api_servers.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::ForecastFinding> for FindingView {
    fn from(message: v1::ForecastFinding) -> Self {
        let kind = value_name(message.kind().as_str_name(), "FORECAST_KIND_");
        let on_blocked = (kind == BLOCKED).then(|| message.on_blocked.try_into().unwrap_or_default());
        Self {
            kind,
            undeletable: message.undeletable(),
            node: message.node,
            to_version: message.to_version,
            workload: message.workload,
            pods: message.pods,
            budgets: message.budgets.into_iter().map(Into::into).collect(),
            on_blocked,
            message: message.message,
        }
    }
}

impl FindingView {
    /// Whether the rollout halts because of this finding.
    pub(crate) fn halts(&self) -> bool {
        self.kind == REFUSED || self.on_blocked == Some(OnBlocked::Pause)
    }
}

impl From<v1::DisruptionBudget> for BudgetView {
    fn from(message: v1::DisruptionBudget) -> Self {
        Self {
            namespace: message.namespace,
            name: message.name,
            rule: message.rule,
            disruptions_allowed: message.disruptions_allowed,
            current_healthy: message.current_healthy,
            desired_healthy: message.desired_healthy,
        }
    }
}

impl From<&v1::RoleDuration> for RoleDurationView {
    fn from(message: &v1::RoleDuration) -> Self {
        Self {
            role: Role::try_from(message.role).map_or("worker", Role::name),
            lease_s: seconds(message.lease_ms),
            leases: message.leases,
            part: non_empty(message.part.clone()),
        }
    }
}

impl RoleDurationView {
    fn what(&self) -> String {
        let role = self.role.to_string().replace('-', " ");
        match self.part.as_deref() {
            None => format!("upgrading a {role}"),
            Some("join") => format!("adding a {role}"),
            Some("empty") => format!("draining a {role}"),
            Some("leave") => format!("removing a {role}"),
            Some(_) => "deleting the old Node objects".to_owned(),
        }
    }
}

impl ForecastView {
    /// Formats the forecast as human-readable text: a line with the result, and a list of the
    /// findings.
    pub fn table(&self, paint: Paint) -> String {
        self.with_findings(&self.each_finding(paint), paint)
    }

    /// Like [`Self::table`], but findings with the same remedy are one message.
    pub(crate) fn short_table(&self, paint: Paint) -> String {
        let harms = once::merged(self.findings.iter().filter(|finding| !finding.halts()));
        let lines = self.halts().into_iter().chain(harms).map(|line| ["  ", &line, "\n"].concat());
        self.with_findings(&lines.collect::<String>(), paint)
    }

    /// The findings that halt the rollout, with one message for each remedy.
    pub(crate) fn halts(&self) -> Vec<String> {
        once::merged(self.findings.iter().filter(|finding| finding.halts()))
    }

    /// What happens to workloads if no drain halts, with one message for each remedy.
    pub(crate) fn effects(&self) -> Vec<String> {
        let mut lines = once::merged(self.findings.iter().filter(|finding| !finding.halts()));
        if self.left_out > 0 {
            lines.push(format!("The list omits {}", counted(self.left_out, "more finding")));
        }
        if let Some(why) = &self.unknown {
            lines.push(format!("the effect of the drains is unknown. Cause: {why}"));
        } else if self.findings.is_empty() {
            lines.push("no workload goes down, and evicted pods fit elsewhere".to_owned());
        }
        lines
    }

    fn each_finding(&self, paint: Paint) -> String {
        let mut text = String::new();
        for (kind, most) in [
            (BLOCKED, LONGEST_LIST),
            (REFUSED, LONGEST_LIST),
            ("downtime", MAX_FINDINGS_SHOWN),
            ("no-room", MAX_FINDINGS_SHOWN),
        ] {
            let of_kind = || self.findings.iter().filter(|finding| finding.kind == kind);
            for finding in of_kind().take(most) {
                let tone = if finding.halts() { Tone::Bad } else { Tone::Notice };
                let _ = writeln!(text, "  {} {}", paint.paint(tone, &format!("{kind:<9}")), finding.message);
            }
            let more = of_kind().count().saturating_sub(most);
            if more > 0 {
                let _ = writeln!(text, "  {kind:<9} ({more} more of this kind; `-o json` lists all)");
            }
        }
        text
    }

    fn with_findings(&self, findings: &str, paint: Paint) -> String {
        let halts = self.findings.iter().any(FindingView::halts);
        let (tone, verdict) = match &self.unknown {
            Some(why) => (Tone::Notice, format!("the effect of the drains is unknown. Cause: {why}")),
            None if halts => (Tone::Bad, "the rollout will halt at a drain".to_owned()),
            None if self.findings.is_empty() => (
                Tone::Strong,
                "every drain succeeds, no workload goes down, and evicted pods fit elsewhere".to_owned(),
            ),
            None => (Tone::Notice, self.summary_without_halt()),
        };
        // Only a label may follow a cause.
        let label = if self.unknown.is_some() { "Note: " } else { "" };
        let mut text = format!("{} {verdict}. {label}{}.\n", paint.paint(tone, "Forecast:"), self.how_long());
        if let Some(windows) = &self.windows {
            let _ = writeln!(text, "  Maintenance windows: {windows}");
        }
        text += findings;
        if self.left_out > 0 {
            let _ = writeln!(
                text,
                "  The list omits {} about workloads that go down or pods that fit on no other node",
                counted(self.left_out, "more finding")
            );
        }
        if self.bound_otherwise > 0 {
            let _ = writeln!(
                text,
                "  The forecast may be wrong for {}, because it ignores affinities, spread constraints, \
                 host ports and devices",
                counted(self.bound_otherwise, "pod")
            );
        }
        text
    }

    /// Summarizes the forecast. Call this function only if the forecast predicts no halt of the
    /// rollout.
    fn summary_without_halt(&self) -> String {
        let at = |action: OnBlocked| {
            self.findings.iter().filter(move |finding| finding.on_blocked == Some(action))
        };
        let mut skipped: Vec<&str> = at(OnBlocked::Skip).map(|finding| finding.node.as_str()).collect();
        skipped.dedup();
        let mut will = Vec::new();
        if !skipped.is_empty() {
            will.push(format!("skip {}", listed(skipped)));
        }
        if at(OnBlocked::Force).next().is_some() {
            will.push("delete pods despite their disruption budgets".to_owned());
        }
        match will.as_slice() {
            [] => "every drain succeeds, but workloads are affected".to_owned(),
            will => format!("the rollout will {}", will.join(". It will also ")),
        }
    }

    fn how_long(&self) -> String {
        if let Some(duration) = self.duration_s {
            let leases: u32 = self.leases.iter().map(|role| role.leases).sum();
            let raised = self.leases.iter().all(|role| role.part.is_none());
            let earlier =
                counted(leases, if raised { "earlier node upgrade" } else { "earlier node change" });
            return format!("The estimated duration is {}, based on {earlier}", format_duration(duration));
        }
        let known: Vec<String> = self
            .leases
            .iter()
            .map(|known| format!("{} takes {}", known.what(), format_duration(known.lease_s)))
            .collect();
        if known.is_empty() {
            "The duration is unknown, because Liftlock has no timings from a comparable upgrade".to_owned()
        } else {
            format!("The total duration is unknown. Based on earlier rollouts, {}", known.join(", and "))
        }
    }
}
