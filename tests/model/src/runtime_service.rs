//! The package and the process of a simulated container runtime.

/// The runtime that every machine starts with.
pub const OLD_RUNTIME: &str = "1.7.24";
/// The newer runtime in the repositories.
pub const NEW_RUNTIME: &str = "2.1.9";

/// The container runtime of a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Runtime {
    /// The name of the runtime and of its package.
    pub name: &'static str,
    /// The version on the disk.
    pub installed: String,
    /// The version of the process.
    pub running: String,
    /// What the machine's configuration does to [`NEW_RUNTIME`].
    pub flaw: Option<Flaw>,
}

/// How a runtime fails although its service runs. The scenario `runtime-breaks` shows both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    /// It does not serve CRI.
    NoCri,
    /// It says that it is ready, but starts no pod.
    NoPods,
}

impl Default for Runtime {
    fn default() -> Self {
        Self {
            name: "containerd",
            installed: OLD_RUNTIME.to_owned(),
            running: OLD_RUNTIME.to_owned(),
            flaw: None,
        }
    }
}

impl Runtime {
    pub(super) fn restart(&mut self) {
        self.running.clone_from(&self.installed);
    }

    pub(super) fn failure(&self) -> Option<Flaw> {
        self.flaw.filter(|_| self.running == NEW_RUNTIME)
    }
}
