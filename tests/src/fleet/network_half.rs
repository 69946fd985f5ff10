//! Runs the network half of an agent as its systemd units do: the socket exists first, and outlives
//! the process.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::process::Command;

use anyhow::{Context as _, Result};
use camino::{Utf8Path, Utf8PathBuf};

use crate::fleet::binaries::Binaries;
use crate::fleet::process::Process;

/// The socket and the process of a network half.
#[derive(Debug)]
pub struct NetworkHalf {
    process: Option<Process>,
    listener: UnixListener,
    binaries: &'static Binaries,
    agent: &'static Utf8Path,
    log: Utf8PathBuf,
}

impl NetworkHalf {
    /// Starts the network half of the program `agent`. `None` if the program is of an earlier release,
    /// which has none.
    pub(super) fn start(
        binaries: &'static Binaries,
        agent: &'static Utf8Path,
        socket: &Utf8Path,
        log: &Utf8Path,
    ) -> Result<Option<Self>> {
        if !Command::new(agent).args(["network", "--help"]).output()?.status.success() {
            return Ok(None);
        }
        let listener = UnixListener::bind(socket).with_context(|| format!("cannot listen on {socket}"))?;
        let mut half = Self { process: None, listener, binaries, agent, log: log.to_owned() };
        half.restart()?;
        Ok(Some(half))
    }

    /// The process; `None` after [`Self::take_over`].
    pub fn process(&self) -> Option<&Process> {
        self.process.as_ref()
    }

    /// Starts a new process if the last one has ended by itself.
    pub(super) fn restart_if_ended(&mut self) -> Result<()> {
        if self.process.as_mut().is_some_and(|process| !process.runs()) { self.restart() } else { Ok(()) }
    }

    /// Kills the process with SIGKILL, and starts a new one.
    pub fn restart(&mut self) -> Result<()> {
        let socket = OwnedFd::from(self.take_over()?).into();
        self.process =
            Some(Process::start_reading(self.binaries, self.agent, &["network"], &[], &self.log, socket)?);
        Ok(())
    }

    /// Kills the process, and returns its socket, to which the root half connects next.
    pub fn take_over(&mut self) -> Result<UnixListener> {
        self.process = None;
        Ok(self.listener.try_clone()?)
    }
}
