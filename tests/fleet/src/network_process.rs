//! Runs the network process of an agent with socket activation, as systemd does. The socket is
//! created before the process starts, and stays open after the process ends.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::process::Command;

use anyhow::{Context as _, Result};
use camino::{Utf8Path, Utf8PathBuf};

use crate::binaries::Binaries;
use crate::process::Process;

/// An agent's network process and its socket.
#[derive(Debug)]
pub struct NetworkProcess {
    process: Option<Process>,
    listener: UnixListener,
    binaries: &'static Binaries,
    agent: &'static Utf8Path,
    log: Utf8PathBuf,
}

impl NetworkProcess {
    /// Starts the agent's network process. `agent` is the path of the agent's binary. Returns
    /// `None` if this binary is too old to have a network process.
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
        let mut network = Self { process: None, listener, binaries, agent, log: log.to_owned() };
        network.restart()?;
        Ok(Some(network))
    }

    /// The network process; `None` after [`Self::take_over`] has killed it.
    pub fn process(&self) -> Option<&Process> {
        self.process.as_ref()
    }

    /// Restarts the network process if it has exited by itself.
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

    /// Kills the network process, and returns its listening socket. The agent's root process will
    /// reconnect to this socket, so the caller can pose as the network process.
    pub fn take_over(&mut self) -> Result<UnixListener> {
        self.process = None;
        Ok(self.listener.try_clone()?)
    }
}
