//! A place where the programs of another version can run without any effect on the node.
//!
//! A sandbox sees the node's files, but cannot change them. It has its own network with only a
//! loopback address, and no Unix sockets. Its one writable folder is
//! [`SANDBOX_FOLDER`](liftlock_proto::argv::SANDBOX_FOLDER).

use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_proto::argv::Argv;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::HostResult;

/// Opens sandboxes.
#[async_trait]
pub trait Sandboxes: Send + Sync {
    /// Waits until the node's previous sandbox is closed, and opens one. Its files and programs
    /// together get `memory_bytes`. Fails if the machine cannot seal it off.
    ///
    /// The sandbox ends with all its files and programs when it is dropped, when the agent ends
    /// for any reason, or after `time`.
    async fn open(&self, memory_bytes: u64, time: Duration) -> HostResult<Box<dyn Sandbox>>;
}

/// An open sandbox. Every method fails once the sandbox has ended.
#[async_trait]
pub trait Sandbox: Send + Sync {
    /// Adds bytes to a file. Creates the file and its folders if they are missing.
    async fn append(&self, path: &Utf8Path, bytes: &[u8]) -> HostResult<()>;
    /// The text of the file with this name anywhere below `folder`; `None` if there is none.
    async fn find(&self, folder: &Utf8Path, name: &str) -> HostResult<Option<String>>;
    /// Removes a file.
    async fn remove(&self, path: &Utf8Path) -> HostResult<()>;
    /// Starts a program. Fails if the agent cannot get at the files of its image.
    async fn start(&self, program: &Program) -> HostResult<Process>;
    /// How the program has ended; `None` while it runs.
    async fn exit(&self, process: Process) -> HostResult<Option<Exit>>;
    /// Kills the program, and waits for its end.
    async fn kill(&self, process: Process) -> HostResult<()>;
    /// Sends a request to a server in the sandbox, with the credentials of admin.conf. The objects
    /// of a list have only their metadata if `only_metadata` is set.
    async fn get(&self, server: &str, path: &str, only_metadata: bool) -> HostResult<Result<Value, Denial>>;
    /// The object that an API server in the sandbox would create at `path`. It stores nothing.
    async fn try_create(&self, server: &str, path: &str, object: &Value)
    -> HostResult<Result<Value, Denial>>;
}

/// A program to run in a sandbox.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The program and its arguments.
    pub argv: Argv,
    /// The names and values of its environment variables.
    pub environment: Vec<(String, String)>,
    /// The image whose files the program sees instead of the node's.
    pub image: Option<String>,
    /// What the program sees of the sandbox's files in addition to its image.
    pub mounts: Vec<Mount>,
}

/// A file or folder that appears within an image. If it is missing, nothing appears.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The path on the node, or in the sandbox's folder.
    pub from: Utf8PathBuf,
    /// The path in the image.
    pub to: Utf8PathBuf,
}

/// A program that was started in a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process(pub usize);

/// The end of a program. Long output lacks its middle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The exit status; `None` if a signal has ended the program.
    pub code: Option<i32>,
    /// What it printed to its standard output.
    pub stdout: String,
    /// What it printed to its standard error.
    pub stderr: String,
}

/// A request that has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denial {
    /// The HTTP status; `None` if the server has not answered.
    pub code: Option<u16>,
    /// The server's message, or why there is no answer.
    pub why: String,
}
