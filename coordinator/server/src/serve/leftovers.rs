//! Kills hook commands that an earlier coordinator process has left running. systemd normally ends
//! such commands together with the coordinator's unit. But if the coordinator does not run as a
//! systemd unit, its hook commands keep running after it is killed.
//!
//! Each hook call has an id. The hook's command and its children have this id in their environment,
//! and the coordinator finds them by this id. The coordinator keeps no list of processes, because
//! such a list could be incomplete after a crash.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use liftlock_identity::files::{self, FileError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// The environment variable that contains the id of a hook call.
pub(super) const CALL: &str = "LIFTLOCK_CALL";

/// The maximum number of bytes that are read from a process's environment. This is more than the
/// operating system allows for an environment.
const MAX_ENVIRONMENT: u64 = 8 * 1024 * 1024;

/// How long to wait for a killed process to end.
const KILL_TIMEOUT: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

/// The maximum number of times that the coordinator looks for leftover processes and kills them.
/// One round is not enough, because new processes may start while others are killed.
const ROUNDS: usize = 10;

/// The coordinator could not find or kill the leftover processes of an earlier hook call.
#[derive(Debug, thiserror::Error)]
pub(super) enum LeftoverError {
    #[error("cannot check whether an earlier call of this hook has left processes running. Cause: {0}")]
    Unseen(#[from] FileError),
    #[error(
        "cannot call this hook again, because process {pid} from an earlier call still runs and the \
         coordinator cannot kill it. Cause: {why}. Hint: End this process on the coordinator's machine"
    )]
    Runs { pid: i32, why: io::Error },
    #[error(
        "cannot call this hook again, because its previous run is still active and keeps starting new \
         processes. Hint: End the hook's processes on the coordinator's machine"
    )]
    Multiplies,
}

/// Kills all processes that were started for this call of a hook, and waits until they have ended.
pub(super) fn end(call: &str) -> Result<(), LeftoverError> {
    for _ in 0..ROUNDS {
        let left = started_for(call)?;
        if left.is_empty() {
            return Ok(());
        }
        for (pid, process) in left {
            tracing::warn!(call, "killing process {pid}, which is left over from an earlier call of a hook");
            kill(&process).map_err(|why| LeftoverError::Runs { pid, why })?;
        }
    }
    Err(LeftoverError::Multiplies)
}

/// Finds the processes whose environment contains the id of this hook call. Does not find other
/// users' processes or processes that have ended, because their environment cannot be read.
fn started_for(call: &str) -> Result<Vec<(i32, OwnedFd)>, FileError> {
    let wanted = format!("{CALL}={call}");
    let mut found = Vec::new();
    for folder in files::entries(Path::new("/proc"))? {
        let name = folder.file_name().and_then(|name| name.to_str());
        let Some(id) = name.and_then(|name| name.parse().ok()) else { continue };
        // Open a pidfd for the process before reading its environment. Otherwise the process could
        // end after the read, and a new process with the same PID would be killed instead.
        let Some(Ok(process)) = Pid::from_raw(id).map(|pid| pidfd_open(pid, PidfdFlags::empty())) else {
            continue;
        };
        let environment = files::first_bytes(&folder.join("environ"), MAX_ENVIRONMENT).ok().flatten();
        let mut variables = environment.as_deref().unwrap_or_default().split(|byte| *byte == 0);
        if variables.any(|variable| variable == wanted.as_bytes()) {
            found.push((id, process));
        }
    }
    Ok(found)
}

fn kill(process: &OwnedFd) -> io::Result<()> {
    match pidfd_send_signal(process, Signal::KILL) {
        Ok(()) => {}
        Err(rustix::io::Errno::SRCH) => return Ok(()),
        Err(error) => return Err(error.into()),
    }
    let ended = poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&KILL_TIMEOUT))?;
    if ended == 0 { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
}
