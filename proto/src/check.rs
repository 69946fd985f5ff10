//! The results of the checks of `liftlock doctor`. The coordinator, the agents and the command line
//! each run some of these checks.

use crate::v1::{Check, CheckResult};

impl Check {
    /// A check that found no problem.
    pub fn passed(name: &str, finding: impl Into<String>) -> Self {
        Self::new(name, CheckResult::Passed, finding.into(), String::new())
    }

    /// A check that found a problem. The problem does not stop Liftlock from working.
    pub fn warning(name: &str, finding: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::new(name, CheckResult::Warning, finding.into(), fix.into())
    }

    /// Creates the result of a failed check. Use it for a problem that stops Liftlock from working
    /// now, or that will stop the next upgrade.
    pub fn failed(name: &str, finding: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::new(name, CheckResult::Failed, finding.into(), fix.into())
    }

    fn new(name: &str, result: CheckResult, finding: String, fix: String) -> Self {
        Self { name: name.to_owned(), result: result.into(), finding, fix }
    }

    /// Checks whether a systemd service runs, and whether it starts at boot. Returns `None` if the
    /// machine does not have the service. `shown` is the output of
    /// [`systemctl_show_service`](crate::argv::systemctl_show_service). `machine` is a phrase such
    /// as `on w1`, which tells the operator where to run the suggested fix.
    pub fn of_service(service: &str, shown: &str, machine: &str) -> Option<Self> {
        let property = |name: &str| {
            shown.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
        };
        if matches!(property("LoadState"), "" | "not-found") {
            return None;
        }
        let name = format!("{service}.service");
        Some(match property("ActiveState") {
            "active" if property("UnitFileState") == "disabled" => Self::warning(
                &name,
                format!("{name} runs, but does not start when the machine boots"),
                format!("run `systemctl enable {service}` {machine}"),
            ),
            "active" => Self::passed(&name, format!("{name} runs")),
            "inactive" => Self::failed(
                &name,
                format!("{name} does not run"),
                format!("run `systemctl enable --now {service}` {machine}"),
            ),
            state => Self::failed(
                &name,
                format!("{name} does not run (its state is {state})"),
                format!("`journalctl -u {service}` {machine} shows why"),
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_service(load: &str, active: &str, file: &str) -> Option<(CheckResult, String)> {
        let shown = format!("LoadState={load}\nActiveState={active}\nUnitFileState={file}\n");
        let check = Check::of_service("kubelet", &shown, "on w1")?;
        Some((check.result(), check.fix))
    }

    #[test]
    fn service_check_reports_a_stopped_or_disabled_service() {
        assert_eq!(of_service("not-found", "inactive", ""), None);
        assert_eq!(of_service("loaded", "active", "enabled"), Some((CheckResult::Passed, String::new())));
        for (active, file, result, fix) in [
            ("active", "disabled", CheckResult::Warning, "run `systemctl enable kubelet` on w1"),
            ("inactive", "enabled", CheckResult::Failed, "run `systemctl enable --now kubelet` on w1"),
            ("activating", "enabled", CheckResult::Failed, "`journalctl -u kubelet` on w1 shows why"),
        ] {
            assert_eq!(of_service("loaded", active, file), Some((result, fix.to_owned())), "{active} {file}");
        }
        assert_eq!(Check::of_service("kubelet", "", "on w1"), None);
    }
}
