//! The gates and their states.

use std::fmt::Write as _;

use liftlock_core::plan::gates::NOTHING_TO_DO;
use liftlock_proto::v1;
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::table::{Cell, Table};
use crate::{View, value_name};

/// All gates for one target version.
#[derive(Debug, Serialize)]
pub struct GatesView {
    /// The target version.
    pub to_version: String,
    /// The gates, in the order in which they are checked.
    pub gates: Vec<GateView>,
}

/// One gate.
#[derive(Debug, Serialize)]
pub struct GateView {
    /// The gate's name, for `--accept`.
    pub name: String,
    /// The condition that the gate checks.
    pub about: String,
    /// When an operator can accept this gate with `--accept`. The value is `always`, `never` or
    /// `unknown`. `unknown` means: only if Liftlock could not check the gate's condition.
    pub consent: &'static str,
    /// Whether the gate is checked again before the upgrade of each node.
    pub between_nodes: bool,
    /// The result of the check: `passed`, `accepted`, `unknown` or `refused`.
    pub state: String,
    /// The problems that the check has found. Each text says what is wrong, why, and what to do.
    pub findings: Vec<String>,
}

impl From<v1::ListGatesResponse> for GatesView {
    fn from(v1::ListGatesResponse { to_version, gates }: v1::ListGatesResponse) -> Self {
        Self { to_version, gates: gates.into_iter().map(Into::into).collect() }
    }
}

impl From<v1::Gate> for GateView {
    fn from(message: v1::Gate) -> Self {
        let consent = match message.consent() {
            v1::GateConsent::Always => "always",
            v1::GateConsent::ToTheUnknown => "unknown",
            v1::GateConsent::Never | v1::GateConsent::Unspecified => "never",
        };
        let state = value_name(message.verdict().as_str_name(), "GATE_VERDICT_");
        let v1::Gate { name, about, between_nodes, findings, .. } = message;
        Self { name, about, consent, between_nodes, state, findings }
    }
}

impl GatesView {
    /// Whether every gate has passed or was accepted.
    pub fn open(&self) -> bool {
        self.gates.iter().all(|gate| gate.rank() != Rank::Closed)
    }

    /// Returns true if every node already runs the target version, so that there is nothing to
    /// upgrade.
    pub fn nothing_to_do(&self) -> bool {
        self.gates.iter().any(|gate| gate.name == NOTHING_TO_DO.name && !gate.findings.is_empty())
    }
}

/// The order of the gates in the table. Closed gates come first, then accepted gates, then gates
/// that have passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Closed,
    Accepted,
    Passed,
}

impl GateView {
    fn rank(&self) -> Rank {
        match self.state.as_str() {
            "passed" => Rank::Passed,
            "accepted" => Rank::Accepted,
            _ => Rank::Closed,
        }
    }

    fn tone(&self) -> Tone {
        match self.rank() {
            Rank::Passed => Tone::Good,
            Rank::Accepted => Tone::Notice,
            Rank::Closed => Tone::Bad,
        }
    }
}

impl View for GatesView {
    fn table(&self, paint: Paint) -> String {
        let mut gates: Vec<&GateView> = self.gates.iter().collect();
        gates.sort_by_key(|gate| gate.rank());
        // Leave out closed gates without findings. These gates were not checked, because another
        // gate was closed.
        let closed = gates.iter().filter(|gate| gate.rank() == Rank::Closed && !gate.findings.is_empty());
        let closed: Vec<&str> = closed.map(|gate| gate.name.as_str()).collect();
        let closed = if closed.is_empty() { "none".to_owned() } else { closed.join(", ") };
        let mut text = format!("Closed gates for an upgrade to {}: {closed}\n\n", self.to_version);
        for gate in &gates {
            for finding in &gate.findings {
                let name = paint.paint(gate.tone(), &format!("{}:", gate.name));
                let _ = writeln!(text, "{name} {finding}\n");
            }
        }
        let mut table = Table::new(&["GATE", "STATE", "CAN USE --accept", "CHECKED", "CONDITION"])
            .optional_columns(&["CHECKED", "CAN USE --accept"]);
        for gate in gates {
            table.row(vec![
                Cell::plain(&gate.name).full(),
                Cell::new(gate.tone(), &gate.state),
                Cell::plain(match gate.consent {
                    "always" => "yes",
                    "unknown" => "only if the check cannot run",
                    _ => "no",
                }),
                Cell::plain(if gate.between_nodes {
                    "at the start and between nodes"
                } else {
                    "at the start"
                }),
                Cell::plain(&gate.about).full(),
            ]);
        }
        text + &table.render(paint)
    }
}
