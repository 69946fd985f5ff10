//! Runs programs in the sandbox, and decides what a failure means.
//!
//! A program can fail because of the sandbox. So a failure counts as a refusal only if a control
//! passes in the same sandbox: usually today's program with today's settings.

use std::time::Duration;

use camino::Utf8PathBuf;
use liftlock_agent_host::sandbox::{Exit, Process, Program, Sandbox};
use liftlock_agent_host::{Host, HostError, HostResult, Lines};
use liftlock_agent_node::flags;
use liftlock_proto::argv::{Argv, SANDBOX_FOLDER};
use liftlock_proto::message::without_hints;
use liftlock_proto::v1::{RehearsalCheck, RehearsalVerdict};

use crate::complaint::Suspects;

pub(crate) const MIB: u64 = 1 << 20;

/// The memory that kubeadm and the kubelet need, with their unpacked files.
const LEAST_MEMORY: u64 = 400 * MIB;

/// The time limit of a whole rehearsal.
const TIME: Duration = Duration::from_mins(20);

/// How long one program may take to end, or to become ready.
const PROGRAM_TIME: Duration = Duration::from_mins(3);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A file that does not exist. A program that asks for it has accepted everything before.
pub(crate) const NO_FILE: &str = "/liftlock-stops-here";

/// Why a program has not reached its goal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// It has exited with this output.
    Exited(String),
    /// It did not get the chance, for this reason.
    Hindered(String),
}

pub(crate) type Attempt<T = ()> = Result<T, Trouble>;

impl Trouble {
    /// The reason, for a program that only helps the rehearsal.
    pub(crate) fn into_reason(self) -> String {
        match self {
            Self::Hindered(why) => why,
            Self::Exited(output) => {
                let quote = Suspects::default().complaint(&output).quote;
                format!("a command of the rehearsal has failed. Command's last output: {quote}")
            }
        }
    }
}

impl From<HostError> for Trouble {
    fn from(error: HostError) -> Self {
        Self::Hindered(error.to_string())
    }
}

impl From<Exit> for Trouble {
    fn from(Exit { code, stdout, stderr }: Exit) -> Self {
        let output = if stderr.trim().is_empty() { stdout } else { stderr };
        let is_starved = ["no space left on device", "cannot allocate memory", "out of memory"]
            .iter()
            .any(|sign| output.to_lowercase().contains(sign));
        if code.is_none() || is_starved {
            return Self::Hindered("it was killed, or the sandbox has run out of memory".to_owned());
        }
        Self::Exited(output)
    }
}

/// An open sandbox, and the node that it is on.
pub(crate) struct Stage<'a> {
    pub(crate) host: &'a Host,
    pub(crate) sandbox: Box<dyn Sandbox>,
    /// The sandbox's limit, in bytes.
    pub(crate) memory: u64,
    lines: &'a dyn Lines,
}

impl<'a> Stage<'a> {
    /// Opens a sandbox with two thirds of the node's available memory, or says why not.
    pub(crate) async fn open(host: &'a Host, lines: &'a dyn Lines) -> Result<Self, String> {
        let sandboxes = host.sandboxes.as_ref().ok_or("this node is simulated, and has no real programs")?;
        let memory = available_memory(host).await.map_err(|error| error.to_string())? / 3 * 2;
        if memory < LEAST_MEMORY {
            return Err(too_little_memory(LEAST_MEMORY, memory));
        }
        let sandbox = sandboxes.open(memory, TIME).await.map_err(|error| error.to_string())?;
        Ok(Self { host, sandbox, memory, lines })
    }

    /// Tells the operator what is being rehearsed.
    pub(crate) fn announce(&self, subject: &str) {
        self.lines.line(&format!("rehearsing {subject}"));
    }

    /// Runs a program that must exit with 0, and returns its standard output.
    pub(crate) async fn succeeds(&self, program: &Program) -> Attempt<String> {
        let exit = self.run(program).await?;
        if exit.code == Some(0) { Ok(exit.stdout) } else { Err(exit.into()) }
    }

    /// Runs a program that must get as far as [`NO_FILE`].
    pub(crate) async fn misses_the_file(&self, program: &Program) -> Attempt {
        let exit = self.run(program).await?;
        if exit.stderr.contains(&format!("{NO_FILE}: no such file")) { Ok(()) } else { Err(exit.into()) }
    }

    async fn run(&self, program: &Program) -> Attempt<Exit> {
        let process = self.sandbox.start(program).await?;
        let deadline = self.host.clock.monotonic() + PROGRAM_TIME;
        while self.host.clock.monotonic() < deadline {
            if let Some(exit) = self.sandbox.exit(process).await? {
                return Ok(exit);
            }
            self.host.clock.sleep(POLL_INTERVAL).await;
        }
        self.sandbox.kill(process).await?;
        Err(Trouble::Hindered(format!("it has not ended within {} s", PROGRAM_TIME.as_secs())))
    }

    /// Waits until a server answers at `path`. A server that is too slow keeps running.
    pub(crate) async fn is_ready(&self, process: Process, server: &str, path: &str) -> Attempt {
        let deadline = self.host.clock.monotonic() + PROGRAM_TIME;
        loop {
            if let Some(exit) = self.sandbox.exit(process).await? {
                return Err(exit.into());
            }
            let Err(denial) = self.sandbox.get(server, path, false).await? else { return Ok(()) };
            if self.host.clock.monotonic() >= deadline {
                let failing =
                    denial.why.lines().filter(|line| !line.starts_with("[+]")).collect::<Vec<_>>().join("; ");
                let limit = PROGRAM_TIME.as_secs();
                return Err(Trouble::Hindered(format!(
                    "it was not ready within {limit} s. Last state: {failing}"
                )));
            }
            self.host.clock.sleep(POLL_INTERVAL * 2).await;
        }
    }
}

/// The path of a file in the sandbox.
pub(crate) fn in_sandbox(name: &str) -> Utf8PathBuf {
    Utf8PathBuf::from(SANDBOX_FOLDER).join(name)
}

/// A program that sees the node's own files.
pub(crate) fn on_node(argv: Argv) -> Program {
    Program { argv, ..Program::default() }
}

/// Replaces flags of a command. An entry of `own` is `NAME=VALUE`, or `NAME` to only drop the flag.
pub(crate) fn with_flags(command: &[String], own: &[impl AsRef<str>]) -> Argv {
    let own = own.iter().map(AsRef::as_ref);
    let mut argv =
        flags::without(command, |flag| own.clone().any(|one| one.split('=').next() == Some(&flag.name)));
    argv.extend(own.filter(|one| one.contains('=')).map(|one| format!("--{one}")));
    argv
}

pub(crate) fn too_little_memory(needed: u64, limit: u64) -> String {
    format!(
        "this needs {} MiB of memory, but the sandbox gets only {} MiB. Note: It gets two thirds of the memory \
         that is available on the node",
        needed / MIB,
        limit / MIB
    )
}

async fn available_memory(host: &Host) -> HostResult<u64> {
    let text = host.files.read(&host.layout.at("/proc/meminfo")).await?.unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.strip_suffix("kB"));
    Ok(line.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or_default().saturating_mul(1024))
}

pub(crate) fn passed(subject: &str, shown: impl Into<String>) -> RehearsalCheck {
    RehearsalCheck::new(subject, RehearsalVerdict::Passed, shown)
}

pub(crate) fn not_rehearsed(subject: &str, why: impl Into<String>) -> RehearsalCheck {
    RehearsalCheck::new(subject, RehearsalVerdict::NotRehearsed, why)
}

/// The check, unless something has gone wrong before its program could be tried.
pub(crate) fn unless_hindered(subject: &str, check: Attempt<RehearsalCheck>) -> RehearsalCheck {
    check.unwrap_or_else(|trouble| not_rehearsed(subject, trouble.into_reason()))
}

/// The check of a program that has had trouble. `control` runs only if it is needed.
pub(crate) async fn judge(
    subject: &str,
    trouble: Trouble,
    suspects: &Suspects,
    control: impl Future<Output = Attempt>,
) -> RehearsalCheck {
    let complaint = match trouble {
        Trouble::Hindered(why) => return not_rehearsed(subject, why),
        Trouble::Exited(output) => suspects.complaint(&output),
    };
    let quote = &complaint.quote;
    if complaint.is_about_the_sandbox {
        return not_rehearsed(subject, format!("it refuses a flag that only the rehearsal sets: {quote}"));
    }
    let control = match control.await {
        Ok(()) => {
            let (setting, file) = complaint.blamed.unwrap_or_default();
            let refused = RehearsalCheck::new(subject, RehearsalVerdict::Refused, complaint.quote);
            return RehearsalCheck { setting, file, ..refused };
        }
        Err(Trouble::Exited(_)) => "today's version fails there too".to_owned(),
        Err(Trouble::Hindered(why)) => {
            format!("today's version could not be tried. Cause: {}", without_hints(&why))
        }
    };
    not_rehearsed(subject, format!("it fails in the sandbox, but {control}. Command's last output: {quote}"))
}
