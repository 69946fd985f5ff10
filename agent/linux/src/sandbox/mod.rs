//! The sandbox of a rehearsal. It is a systemd unit that runs `liftlock-agent sandbox`.
//!
//! | file | job |
//! |---|---|
//! | `outside` | the agent's side: starts the unit, and sends it requests |
//! | `process` | the unit's main process, which carries the requests out |
//! | `container` | puts an image and its mounts together |
//!
//! The requests go through a named pipe. When the agent ends, this pipe ends, and so does the process.
//! systemd then kills the programs, and the kernel drops the files.

mod container;
mod layers;
mod outside;
pub mod process;

use camino::Utf8PathBuf;
use liftlock_agent_host::sandbox::{Process, Program};
pub use outside::RealSandboxes;
use serde::{Deserialize, Serialize};

/// The names of the two pipes in their folder.
const REQUESTS: &str = "requests";
const ANSWERS: &str = "answers";

/// One line of JSON. The answer is one line too: a `Result` whose error is a text.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Gets an answer only if the sandbox has started, and is sealed off.
    Ping,
    /// `length` bytes follow the line.
    Append {
        path: Utf8PathBuf,
        length: u64,
    },
    Find {
        folder: Utf8PathBuf,
        name: String,
    },
    Remove {
        path: Utf8PathBuf,
    },
    /// `layers` are the folders of the program's image, the topmost first.
    Start {
        program: Program,
        layers: Vec<Utf8PathBuf>,
    },
    Exit(Process),
    Kill(Process),
    Get {
        kubeconfig: Utf8PathBuf,
        server: String,
        path: String,
        only_metadata: bool,
    },
    TryCreate {
        kubeconfig: Utf8PathBuf,
        server: String,
        path: String,
        object: serde_json::Value,
    },
}
