//! The command lines that run systemctl and journalctl.

use super::{Argv, argv};

/// `systemctl daemon-reload`: makes systemd read changed unit files.
pub fn systemctl_daemon_reload() -> Argv {
    argv(&["systemctl", "daemon-reload"])
}

/// `systemctl restart kubelet.service`
pub fn systemctl_restart_kubelet() -> Argv {
    argv(&["systemctl", "restart", "kubelet.service"])
}

/// `systemctl stop kubelet.service`
pub fn systemctl_stop_kubelet() -> Argv {
    argv(&["systemctl", "stop", "kubelet.service"])
}

/// `systemctl enable liftlock-agent.service`: starts the agent at every boot.
pub fn systemctl_enable_agent() -> Argv {
    argv(&["systemctl", "enable", "liftlock-agent.service"])
}

/// `systemctl restart liftlock-agent.service`: starts the agent, or restarts it if it runs.
pub fn systemctl_restart_agent() -> Argv {
    argv(&["systemctl", "restart", "liftlock-agent.service"])
}

/// `systemctl restart systemd-journald.service`: restarts systemd's journal.
pub fn systemctl_restart_journal() -> Argv {
    argv(&["systemctl", "restart", "systemd-journald.service"])
}

/// `systemctl show`: prints whether a service runs, and whether it starts when the machine boots.
pub fn systemctl_show_service(service: &str) -> Argv {
    let service = format!("{service}.service");
    argv(&["systemctl", "show", &service, "--property=LoadState,ActiveState,UnitFileState"])
}

/// `systemctl show`: prints the folders in which systemd looks for units, the most important first.
pub fn systemctl_show_unit_path() -> Argv {
    argv(&["systemctl", "show", "--property=UnitPath"])
}

/// `journalctl`: prints the newest lines of a service's log, without journald's timestamps or other
/// prefixes.
pub fn journalctl(service: &str) -> Argv {
    let unit = format!("--unit={service}.service");
    argv(&["journalctl", &unit, "--lines=5000", "--output=cat", "--no-pager", "--quiet"])
}

/// `systemctl restart`, for the service with this name.
pub fn systemctl_restart(service: &str) -> Argv {
    argv(&["systemctl", "restart", &format!("{service}.service")])
}

/// `systemctl try-restart kubelet.service`: leaves a kubelet alone that has been stopped.
pub fn systemctl_try_restart_kubelet() -> Argv {
    argv(&["systemctl", "try-restart", "kubelet.service"])
}

/// `journalctl`: prints the last lines that a service itself has logged, without those of systemd.
pub fn journalctl_last_words(service: &str) -> Argv {
    let unit = format!("_SYSTEMD_UNIT={service}.service");
    argv(&["journalctl", &unit, "--lines=300", "--output=cat", "--no-pager", "--quiet"])
}

/// `systemctl reboot`: returns as soon as the shutdown has begun.
pub fn systemctl_reboot() -> Argv {
    argv(&["systemctl", "reboot"])
}
