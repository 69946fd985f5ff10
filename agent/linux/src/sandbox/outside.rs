//! The agent's side of a sandbox.

use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::sandbox::{Denial, Exit, Process, Program, Sandbox, Sandboxes};
use liftlock_agent_host::{HostError, HostResult, Layout};
use liftlock_proto::argv;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{ANSWERS, REQUESTS, Request, layers};
use crate::runtime::RealRuntime;
use crate::system::programs::{Programs, not_started};
use crate::system::scratch::Scratch;

/// The time limit for `systemctl`, and for each request to the sandbox.
const LIMIT: Duration = Duration::from_mins(1);

/// Opens the sandboxes of a real machine.
#[derive(Clone)]
pub struct RealSandboxes {
    programs: Programs,
    path: String,
    kubeconfig: Utf8PathBuf,
    /// The folder for the pipes.
    pipes: Utf8PathBuf,
    runtime: Arc<RealRuntime>,
    turn: Arc<Mutex<()>>,
}

impl RealSandboxes {
    /// The sandboxes look for the node's programs in the folders of `path`.
    pub fn new(layout: &Layout, path: &[Utf8PathBuf], runtime: Arc<RealRuntime>) -> Self {
        Self {
            programs: Programs::new(layout, path.to_vec()),
            path: path.iter().map(|folder| folder.as_str()).collect::<Vec<_>>().join(":"),
            kubeconfig: layout.admin_kubeconfig(),
            pipes: layout.state_dir.join("sandbox"),
            runtime,
            turn: Arc::default(),
        }
    }
}

#[async_trait]
impl Sandboxes for RealSandboxes {
    async fn open(&self, memory_bytes: u64, time: Duration) -> HostResult<Box<dyn Sandbox>> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        // The previous sandbox may still be ending. The command fails if it is gone.
        drop(self.programs.output(&argv::systemctl_stop_sandbox(), LIMIT).await);
        let agent = std::env::current_exe().unwrap_or_else(|_| "liftlock-agent".into());
        // The folder lasts only until the first answer, so that no program in the sandbox finds the pipes.
        let folder = Scratch::new(self.pipes.clone())?;
        let (agent, pipes) = (agent.to_string_lossy(), folder.path().as_str());
        let argv = argv::systemd_run_sandbox(&agent, pipes, &self.path, memory_bytes, time);
        let pipes = Pipes::to(self.programs.command(&argv)?, folder.path());
        let pipes = Mutex::new(pipes.map_err(|error| not_started(&argv, &error.to_string()))?);
        let sandbox = RealSandbox { of: self.clone(), pipes, _turn: turn };
        sandbox.ask::<()>(&Request::Ping, &[]).await?;
        Ok(Box::new(sandbox))
    }
}

struct RealSandbox {
    of: RealSandboxes,
    pipes: Mutex<Pipes>,
    _turn: OwnedMutexGuard<()>,
}

struct Pipes {
    /// `systemd-run`, which ends with the unit.
    run: Child,
    requests: pipe::Sender,
    answers: BufReader<pipe::Receiver>,
    /// Whether a request has timed out. Its answer must not be taken for the answer to the next one.
    is_late: bool,
}

impl Pipes {
    /// Creates the pipes in `folder`, and starts the unit. The agent holds both ends of each pipe, because
    /// the unit opens its own later.
    fn to(mut run: Command, folder: &Utf8Path) -> io::Result<Self> {
        let (requests, answers) = (folder.join(REQUESTS), folder.join(ANSWERS));
        for path in [&requests, &answers] {
            mkfifo(path.as_str(), Mode::S_IRUSR | Mode::S_IWUSR)?;
        }
        let mut both_ends = pipe::OpenOptions::new();
        both_ends.read_write(true);
        Ok(Self {
            requests: both_ends.open_sender(requests)?,
            answers: BufReader::new(both_ends.open_receiver(answers)?),
            run: run.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?,
            is_late: false,
        })
    }

    async fn exchange<T: DeserializeOwned>(&mut self, request: &Request, bytes: &[u8]) -> io::Result<T> {
        if self.is_late {
            return Err(io::Error::other("it was stopped, because it had not answered in time"));
        }
        let line = serde_json::to_string(request)? + "\n";
        let mut answer = String::new();
        let exchange = async {
            self.requests.write_all(&[line.as_bytes(), bytes].concat()).await?;
            self.answers.read_line(&mut answer).await
        };
        let is_answered = tokio::select! {
            biased;
            read = exchange => read.is_ok(),
            _ = self.run.wait() => false,
        };
        if !is_answered {
            return Err(io::Error::other(self.last_words().await));
        }
        serde_json::from_str::<Result<T, String>>(&answer)?.map_err(io::Error::other)
    }

    async fn last_words(&mut self) -> String {
        let mut words = String::new();
        if let Some(mut stderr) = self.run.stderr.take() {
            drop(stderr.read_to_string(&mut words).await);
        }
        match words.lines().next_back() {
            Some(line) => format!("it has ended: {line}"),
            None => format!(
                "it has ended, perhaps at its limit of memory or time. Hint: See `journalctl -u {}`",
                argv::SANDBOX_UNIT
            ),
        }
    }
}

impl RealSandbox {
    async fn ask<T: DeserializeOwned>(&self, request: &Request, bytes: &[u8]) -> HostResult<T> {
        let mut pipes = self.pipes.lock().await;
        let answer = tokio::time::timeout(LIMIT, pipes.exchange(request, bytes)).await;
        let answer = match answer {
            Ok(answer) => answer,
            Err(elapsed) => {
                drop(self.of.programs.output(&argv::systemctl_stop_sandbox(), LIMIT).await);
                pipes.is_late = true;
                Err(elapsed.into())
            }
        };
        answer.map_err(|error| HostError::Malformed {
            what: "the sandbox has failed".to_owned(),
            why: error.to_string(),
        })
    }
}

#[async_trait]
impl Sandbox for RealSandbox {
    async fn append(&self, path: &Utf8Path, bytes: &[u8]) -> HostResult<()> {
        self.ask(&Request::Append { path: path.to_owned(), length: bytes.len() as u64 }, bytes).await
    }

    async fn find(&self, folder: &Utf8Path, name: &str) -> HostResult<Option<String>> {
        self.ask(&Request::Find { folder: folder.to_owned(), name: name.to_owned() }, &[]).await
    }

    async fn remove(&self, path: &Utf8Path) -> HostResult<()> {
        self.ask(&Request::Remove { path: path.to_owned() }, &[]).await
    }

    async fn start(&self, program: &Program) -> HostResult<Process> {
        let layers = match &program.image {
            Some(image) => layers::of(image, &self.of.runtime, &self.of.programs).await?,
            None => Vec::new(),
        };
        self.ask(&Request::Start { program: program.clone(), layers }, &[]).await
    }

    async fn exit(&self, process: Process) -> HostResult<Option<Exit>> {
        self.ask(&Request::Exit(process), &[]).await
    }

    async fn kill(&self, process: Process) -> HostResult<()> {
        self.ask(&Request::Kill(process), &[]).await
    }

    async fn get(&self, server: &str, path: &str, only_metadata: bool) -> HostResult<Result<Value, Denial>> {
        let (kubeconfig, server, path) = (self.of.kubeconfig.clone(), server.to_owned(), path.to_owned());
        self.ask(&Request::Get { kubeconfig, server, path, only_metadata }, &[]).await
    }

    async fn try_create(
        &self,
        server: &str,
        path: &str,
        object: &Value,
    ) -> HostResult<Result<Value, Denial>> {
        let (kubeconfig, server, path) = (self.of.kubeconfig.clone(), server.to_owned(), path.to_owned());
        self.ask(&Request::TryCreate { kubeconfig, server, path, object: object.clone() }, &[]).await
    }
}
