//! Child processes that are killed when their parent process ends.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use camino::Utf8Path;
use liftlock_standin::programs::LAUNCHER;
use nix::pty::{OpenptyResult, openpty};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::io::AsyncWriteExt as _;

use crate::binaries::Binaries;

/// A long-running process in its own process group. The group is killed when this value is dropped.
/// If the parent process dies, the kernel kills the long-running process too.
#[derive(Debug)]
pub struct Process {
    child: Child,
}

impl Process {
    /// Starts a program, and appends its output to a log. The stand-in binary serves as a launcher.
    /// The launcher first asks the kernel to kill the new process if its parent dies. Then the
    /// launcher calls `exec` to run the program.
    pub fn start(
        binaries: &Binaries,
        program: &Utf8Path,
        arguments: &[impl AsRef<OsStr>],
        environment: &[(&str, &str)],
        log: &Utf8Path,
    ) -> Result<Self> {
        Self::start_reading(binaries, program, arguments, environment, log, Stdio::null())
    }

    /// Like [`Self::start`], but with this standard input.
    pub fn start_reading(
        binaries: &Binaries,
        program: &Utf8Path,
        arguments: &[impl AsRef<OsStr>],
        environment: &[(&str, &str)],
        log: &Utf8Path,
        input: Stdio,
    ) -> Result<Self> {
        let output = File::options().create(true).append(true).open(log)?;
        let child = Command::new(&binaries.standin)
            .arg0(LAUNCHER)
            .arg(program)
            .args(arguments)
            .env_remove("NOTIFY_SOCKET")
            .envs(environment.iter().copied())
            .stdin(input)
            .stdout(output.try_clone()?)
            .stderr(output)
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start {program}"))?;
        Ok(Self { child })
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Whether the process runs.
    pub fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends a signal to the process, but not to its group.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(self.pid()?, signal)?)
    }

    /// Limits the size of every file that the process writes, or lifts the limit.
    pub(crate) fn limit_file_size(&self, bytes: Option<u64>) -> Result<()> {
        let pid = rustix::process::Pid::from_child(&self.child);
        let limit = rustix::process::Rlimit { current: bytes, maximum: None };
        rustix::process::prlimit(Some(pid), rustix::process::Resource::Fsize, limit)?;
        Ok(())
    }

    /// Kills the process, but not the rest of its process group. Waits until the process has
    /// exited.
    pub fn kill(mut self) -> Result<()> {
        self.signal(Signal::SIGKILL)?;
        self.child.wait()?;
        Ok(())
    }

    /// Waits until the process ends on its own, and returns its exit code.
    pub async fn ended(&mut self, limit: std::time::Duration) -> Result<Option<i32>> {
        let end = tokio::time::Instant::now() + limit;
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status.code());
            }
            if tokio::time::Instant::now() > end {
                bail!("process {} did not end within {limit:?}", self.id());
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    }

    fn pid(&self) -> Result<Pid> {
        Ok(Pid::from_raw(i32::try_from(self.child.id())?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Ok(pid) = self.pid() {
            _ = killpg(pid, Signal::SIGKILL);
        }
        _ = self.child.wait();
    }
}

/// The exit code and the output of a program.
#[derive(Debug, Clone)]
pub struct Output {
    /// The exit code.
    pub code: i32,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl Output {
    /// Fails unless the exit code is 0.
    pub fn success(self) -> Result<Self> {
        let Self { code, stdout, stderr } = &self;
        ensure!(*code == 0, "exit code {code}; standard output: {stdout}; standard error: {stderr}");
        Ok(self)
    }
}

/// Runs a program and waits for its end.
pub async fn run(
    program: &Utf8Path,
    arguments: &[impl AsRef<OsStr>],
    environment: &[(&str, &str)],
) -> Result<Output> {
    run_with_input(program, arguments, environment, "").await
}

/// Like [`run`], but with a text on the program's standard input.
pub async fn run_with_input(
    program: &Utf8Path,
    arguments: &[impl AsRef<OsStr>],
    environment: &[(&str, &str)],
    input: &str,
) -> Result<Output> {
    let mut child = spawn(program, arguments, environment, Stdio::piped())?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes()).await.with_context(|| format!("{program} does not read"))?;
    }
    ended(program, child).await
}

/// Like [`run`], but with a terminal as the program's standard input. `typed` is typed on this
/// terminal.
pub async fn run_on_terminal(
    program: &Utf8Path,
    arguments: &[impl AsRef<OsStr>],
    environment: &[(&str, &str)],
    typed: &str,
) -> Result<Output> {
    // The terminal exists only as long as its master is open.
    let OpenptyResult { master, slave } = openpty(None, None)?;
    let mut keyboard = File::from(master);
    keyboard.write_all(typed.as_bytes())?;
    ended(program, spawn(program, arguments, environment, slave.into())?).await
}

fn spawn(
    program: &Utf8Path,
    arguments: &[impl AsRef<OsStr>],
    environment: &[(&str, &str)],
    stdin: Stdio,
) -> Result<tokio::process::Child> {
    tokio::process::Command::new(program)
        .args(arguments)
        .env_remove("LIFTLOCK_COORDINATOR")
        .envs(environment.iter().copied())
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {program}"))
}

async fn ended(program: &Utf8Path, child: tokio::process::Child) -> Result<Output> {
    let output = child.wait_with_output().await.with_context(|| format!("cannot run {program}"))?;
    let code = output.status.code().with_context(|| format!("{program} was ended by {}", output.status))?;
    Ok(Output { code, stdout: String::from_utf8(output.stdout)?, stderr: String::from_utf8(output.stderr)? })
}
