//! Fixtures for the tests of several modules: a node in a temporary folder, a lease, and simple
//! implementations of [`Lines`] and [`Commands`].

#![expect(clippy::disallowed_methods, reason = "tests create their own files")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8PathBuf;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::lease::{Lease, Permit};
use liftlock_agent_host::outputs::Origin;
use liftlock_agent_host::{Bounds, Commands, HostResult, Layout, Limits, Lines, Silent, Template, UnitState};
use liftlock_proto::argv::Argv;
use liftlock_proto::name::FencingToken;
use liftlock_proto::version::KubernetesVersion;
use secrecy::SecretString;
use tempfile::TempDir;

use crate::system::{RealClock, RealFiles};

/// A temporary folder that holds a node's file system.
pub(crate) struct NodeFolder {
    _folder: TempDir,
    pub(crate) layout: Layout,
    pub(crate) files: Arc<RealFiles>,
}

impl NodeFolder {
    pub(crate) fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let root = Utf8PathBuf::from_path_buf(folder.path().canonicalize().unwrap()).unwrap();
        let layout = Layout { state_dir: root.join("state"), root };
        Self { _folder: folder, files: Arc::new(RealFiles::new(layout.clone())), layout }
    }

    pub(crate) fn at(&self, path: &str) -> Utf8PathBuf {
        self.layout.at(path)
    }

    /// Writes a file. Creates the file's parent folder first if it is missing.
    pub(crate) fn put(&self, path: &str, content: &str, mode: u32) -> Utf8PathBuf {
        let path = self.at(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        path
    }
}

/// Returns a permit whose lease never expires.
pub(crate) fn permit() -> Permit {
    Lease::new(FencingToken(1), Duration::MAX).permit(&RealClock).unwrap()
}

/// Collects the output of a command.
#[derive(Default)]
pub(crate) struct Printed {
    pub(crate) lines: Mutex<Vec<String>>,
    pub(crate) origin: Option<Origin>,
}

impl Printed {
    /// The lines that the command has printed since the last call of this function.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.lines.lock().unwrap())
    }
}

impl Lines for Printed {
    fn line(&self, line: &str) {
        self.lines.lock().unwrap().push(line.to_owned());
    }

    fn origin(&self) -> Option<Origin> {
        self.origin.clone()
    }
}

/// Returns a fake `Commands` that calls `answer` instead of running a command. `answer` gets the
/// command line and a sink for output lines, and returns the command's result.
pub(crate) fn commands(
    answer: impl Fn(&Argv, &dyn Lines) -> HostResult<String> + Send + Sync + 'static,
) -> Arc<dyn Commands> {
    Arc::new(Answered(answer))
}

struct Answered<F>(F);

#[async_trait]
impl<F> Commands for Answered<F>
where
    F: Fn(&Argv, &dyn Lines) -> HostResult<String> + Send + Sync,
{
    async fn read(&self, argv: &Argv, _: Duration) -> HostResult<String> {
        (self.0)(argv, &Silent)
    }

    async fn run(&self, _: &Permit, _: &str, argv: &Argv, _: &Bounds, lines: &dyn Lines) -> HostResult<()> {
        (self.0)(argv, lines).map(drop)
    }

    async fn run_undisturbing(&self, _: &str, argv: &Argv, _: Limits, lines: &dyn Lines) -> HostResult<()> {
        (self.0)(argv, lines).map(drop)
    }

    async fn upgrade_agent(&self, _: &Idle, argv: &Argv, _: Limits) -> HostResult<()> {
        (self.0)(argv, &Silent).map(drop)
    }

    async fn until_idle(&self, _: &(dyn for<'a> Fn(&'a str) + Send + Sync)) -> HostResult<()> {
        Ok(())
    }

    async fn render(&self, _: KubernetesVersion, _: &Template) -> HostResult<String> {
        unreachable!("no test renders a template")
    }

    async fn upload_certificates(&self, _: &Idle, _: KubernetesVersion) -> HostResult<SecretString> {
        unreachable!("no test uploads certificates")
    }

    async fn unit_state(&self, _: &str) -> HostResult<UnitState> {
        unreachable!("no test reads the state of a unit")
    }
}
