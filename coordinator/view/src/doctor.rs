//! The checks of `liftlock doctor`.

use std::fmt;
use std::fmt::Write as _;

use liftlock_proto::v1::{Check, CheckResult};
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::rollout::sentence;
use crate::{View, counted, non_empty};

/// All checks, in the order in which problems should be solved.
#[derive(Debug, Serialize)]
pub struct DoctorView {
    /// The results of the checks.
    pub checks: Vec<CheckView>,
}

/// The result of one check of `liftlock doctor`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CheckView {
    /// What was checked: `here` (the machine that runs `liftlock doctor`), `coordinator` or `node`.
    /// For `node`, the node's name is included.
    #[serde(flatten)]
    pub place: Component,
    /// The check's name, such as `disk`.
    pub check: String,
    /// Whether there is a problem.
    pub state: State,
    /// What the check has found.
    pub finding: String,
    /// How to solve the problem; null if there is nothing to do, or if `finding` already says what
    /// to do.
    pub fix: Option<String>,
}

/// The part of the system that a check examines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "place", content = "node", rename_all = "kebab-case")]
pub enum Component {
    /// The machine on which `liftlock doctor` runs, and its connection to the coordinator.
    Here,
    /// The coordinator.
    Coordinator,
    /// The check examines the node with this name.
    Node(String),
}

/// The result of a check. The variants are ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// There is no problem.
    #[serde(rename = "ok")]
    Fine,
    /// There is a problem, but Liftlock works nevertheless.
    Warning,
    /// Liftlock does not work, or the next upgrade will fail.
    Failed,
}

impl State {
    fn label(self) -> (Tone, &'static str) {
        match self {
            Self::Fine => (Tone::Good, "ok"),
            Self::Warning => (Tone::Notice, "warning"),
            Self::Failed => (Tone::Bad, "failed"),
        }
    }
}

impl fmt::Display for Component {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Here => f.write_str("this machine"),
            Self::Coordinator => f.write_str("coordinator"),
            Self::Node(name) => f.write_str(name),
        }
    }
}

impl Component {
    /// Converts the result of a check to a [`CheckView`] for output. `self` says where the check
    /// was made.
    pub fn checked(self, check: Check) -> CheckView {
        let state = match check.result() {
            CheckResult::Passed => State::Fine,
            // A newer version of Liftlock may send a result that this version does not know.
            CheckResult::Warning | CheckResult::Unspecified => State::Warning,
            CheckResult::Failed => State::Failed,
        };
        let Check { name, finding, fix, .. } = check;
        CheckView { place: self, check: name, state, finding, fix: non_empty(fix) }
    }
}

impl CheckView {
    /// The check's finding, followed by the suggested fix if there is one. Line breaks in the
    /// finding are replaced with spaces.
    fn text(&self) -> String {
        let finding = self.finding.replace('\n', " ");
        match &self.fix {
            Some(fix) => format!("{finding}. Hint: {}", sentence(fix)),
            None => finding,
        }
    }
}

impl DoctorView {
    /// The first check that failed.
    pub fn first_failure(&self) -> Option<&CheckView> {
        self.checks.iter().find(|check| check.state == State::Failed)
    }

    /// Returns the last lines of the output. They give the number of problems, and name the problem
    /// to solve first.
    fn summary(&self, paint: Paint) -> String {
        let count = |state| self.checks.iter().filter(|check| check.state == state).count();
        let warnings = counted(count(State::Warning), "warning");
        match self.first_failure() {
            None if count(State::Warning) == 0 => {
                format!("All {} passed.\n", counted(self.checks.len(), "check"))
            }
            None => format!("No check failed, but the checks reported {warnings}.\n"),
            Some(first) => format!(
                "{} failed, {warnings}. {} {}\n",
                counted(count(State::Failed), "check"),
                paint.paint(Tone::Bad, &format!("Solve this first ({}):", first.place)),
                first.text()
            ),
        }
    }
}

/// Prints the problems last, so that they are still visible in a terminal after a long output.
/// A [`DoctorView`] whose text leaves out the checks that have passed.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Problems<'a>(pub &'a DoctorView);

impl View for Problems<'_> {
    fn table(&self, paint: Paint) -> String {
        self.0.text(State::Warning, paint).trim_start().to_owned()
    }
}

impl View for DoctorView {
    fn table(&self, paint: Paint) -> String {
        self.text(State::Fine, paint)
    }
}

impl DoctorView {
    /// Lists the checks whose state is `least` or worse. Which coordinator leads is always listed.
    fn text(&self, least: State, paint: Paint) -> String {
        let mut checks: Vec<&CheckView> =
            self.checks.iter().filter(|check| check.state >= least || check.check == "leader").collect();
        checks.sort_by_key(|check| check.state);
        let mut text = String::new();
        for check in checks {
            let (tone, label) = check.state.label();
            let space = " ".repeat("warning  ".len() - label.len());
            let _ = writeln!(text, "{}{space}{}: {}", paint.paint(tone, label), check.place, check.text());
        }
        text + "\n" + &self.summary(paint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{Format, render};

    fn view(checks: Vec<(Component, Check)>) -> DoctorView {
        DoctorView { checks: checks.into_iter().map(|(place, check)| place.checked(check)).collect() }
    }

    /// The last line names the problem to solve first.
    #[test]
    fn doctor_lists_problems_after_the_passed_checks() {
        let w1 = || Component::Node("w1".to_owned());
        let view = view(vec![
            (w1(), Check::failed("agent", "the agent is not connected", "start it")),
            (w1(), Check::warning("clock", "its clock is 20 s behind", "set it")),
            (Component::Here, Check::passed("identity", "the identity is valid")),
            (Component::Coordinator, Check::failed("disk", "the disk is full", "")),
        ]);
        assert_eq!(
            view.table(Paint::OFF),
            "ok       this machine: the identity is valid\n\
             warning  w1: its clock is 20 s behind. Hint: Set it.\n\
             failed   w1: the agent is not connected. Hint: Start it.\n\
             failed   coordinator: the disk is full\n\n\
             2 checks failed, 1 warning. Solve this first (w1): the agent is not connected. Hint: Start it.\n"
        );
    }

    #[test]
    fn doctor_summary_counts_warnings_and_passed_checks() {
        let fine = || (Component::Here, Check::passed("identity", "the identity is valid"));
        assert!(view(vec![fine(), fine()]).table(Paint::OFF).ends_with("\n\nAll 2 checks passed.\n"));
        let near = (Component::Here, Check::warning("identity", "the identity expires soon", ""));
        assert!(
            view(vec![fine(), near])
                .table(Paint::OFF)
                .ends_with("\n\nNo check failed, but the checks reported 1 warning.\n")
        );
    }

    #[test]
    fn json_output_of_the_doctor_command_includes_the_node_name() {
        let view = view(vec![(Component::Node("w1".to_owned()), Check::passed("disk", "there is space"))]);
        let json: serde_json::Value =
            serde_json::from_str(&render(&view, Format::Json, Paint::OFF).unwrap()).unwrap();
        let check = serde_json::json!({
            "place": "node", "node": "w1", "check": "disk", "state": "ok", "finding": "there is space", "fix": null,
        });
        assert_eq!(json, serde_json::json!({"checks": [check]}));
    }
}
