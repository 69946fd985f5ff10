//! Points in the stand-in programs at which a test can reliably pause a program or make it fail.
//!
//! A test arms (enables) a fault at one of these points, and waits until a program reaches the
//! point. The test can then kill a process at a well-defined moment, without depending on timing.
//! To arm a fault, the test writes a file beside the node's root folder. A program writes a second
//! file when it reaches the point.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use camino::Utf8PathBuf;
use serde::{Deserialize, Serialize};

use crate::node::{NodeTree, write_whole};

/// A point in a fake program at which a test can inject a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Point {
    /// `kubeadm upgrade`, `join` or `reset` has started and has done nothing yet.
    KubeadmStarted,
    /// `kubeadm join` has started the kubelet and, on a control plane, a new member of etcd.
    /// kubeadm now waits until the kubelet has created its Node.
    KubeadmJoining,
    /// kubeadm has moved the component's old manifest to the backup. The new manifest is not in
    /// place yet.
    KubeadmBetweenRenames(String),
    /// The component's new manifest is in place, and kubeadm has not seen the new pod yet.
    KubeadmManifestReplaced(String),
    /// A package is about to be downloaded. All packages before it are already downloaded.
    PackageDownloading(String),
    /// dpkg has unpacked the package's files and has not configured the package yet.
    AptUnpacked(String),
    /// kubeadm is about to pull an image.
    KubeadmImagePull,
    /// etcdctl has created the folder for the restored snapshot, and has not written the database
    /// yet.
    EtcdctlRestoring,
    /// The command that replaces the system has started and has changed nothing yet.
    ReplaceStarted,
}

/// What a stand-in program does when it reaches a fault that a test has set up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// The program waits until the fault is disarmed. To simulate a hang, never disarm it.
    Pause,
    /// The program ends with an error, and prints this message on standard error.
    Fail(String),
    /// The program is killed with SIGKILL.
    Die,
}

/// A fault that a test has set up on a node.
#[derive(Debug, Clone)]
pub struct Fault {
    armed: Utf8PathBuf,
    reached: Utf8PathBuf,
}

impl Fault {
    fn at(node: &NodeTree, point: &Point) -> Self {
        let folder = node.faults();
        Self { armed: folder.join(format!("{point:?}")), reached: folder.join(format!("{point:?}.reached")) }
    }

    /// Arms a fault. Every program on `node` that reaches `point` then carries out `action`, until
    /// the fault is disarmed.
    pub fn arm(node: &NodeTree, point: &Point, action: &Action) -> Result<Self> {
        let fault = Self::at(node, point);
        fs::create_dir_all(node.faults())?;
        if let Err(error) = fs::remove_file(&fault.reached)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            return Err(error.into());
        }
        let half = fault.armed.with_extension("half");
        fs::write(&half, serde_json::to_vec(action)?)?;
        fs::rename(half, &fault.armed)?;
        Ok(fault)
    }

    /// The path of a file that turns on a fault. A user can create this file by hand. As long as an
    /// empty file exists at this path, every program of this node fails when it reaches `point`.
    pub fn file(node: &NodeTree, point: &Point) -> Result<Utf8PathBuf> {
        fs::create_dir_all(node.faults())?;
        Ok(Self::at(node, point).armed)
    }

    /// Whether a program has reached the point at which this fault is injected.
    pub fn was_reached(&self) -> bool {
        self.reached.exists()
    }

    /// Waits until a program reaches the point at which this fault is injected.
    pub async fn reached(&self, limit: Duration) -> Result<()> {
        let end = tokio::time::Instant::now() + limit;
        while !self.was_reached() {
            if tokio::time::Instant::now() > end {
                bail!("no program reached the fault {} within {limit:?}", self.armed);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// The PID of the process that triggered this fault.
    pub fn process(&self) -> Result<nix::unistd::Pid> {
        let number = fs::read_to_string(&self.reached)
            .with_context(|| format!("no program reached the fault {}", self.armed))?;
        Ok(nix::unistd::Pid::from_raw(number.parse()?))
    }

    /// Disarms the fault. If the fault has paused a program, that program continues.
    pub fn disarm(&self) -> Result<()> {
        fs::remove_file(&self.armed).with_context(|| format!("cannot disarm {}", self.armed))
    }
}

/// The stand-in programs call this function at each point where a test can arm a fault. If a fault
/// is armed there, the function pauses the program, kills it, or returns the fault's error message.
pub fn point(node: &NodeTree, point: &Point) -> Result<(), String> {
    let fault = Fault::at(node, point);
    let Ok(action) = fs::read(&fault.armed) else {
        return Ok(());
    };
    let action = if action.is_empty() {
        Action::Fail(format!("this failure is simulated until you remove {}", fault.armed))
    } else {
        serde_json::from_slice(&action).map_err(|error| error.to_string())?
    };
    write_whole(&fault.reached, &std::process::id().to_string()).map_err(|error| error.to_string())?;
    match action {
        Action::Fail(message) => Err(message),
        Action::Pause => {
            while fault.armed.exists() {
                std::thread::sleep(Duration::from_millis(5));
            }
            Ok(())
        }
        Action::Die => {
            let own = nix::unistd::Pid::this();
            nix::sys::signal::kill(own, nix::sys::signal::Signal::SIGKILL).map_err(|error| error.to_string())
        }
    }
}
