//! A stand-in systemd. It manages the kubelet's service and transient units. The process of a
//! transient unit outlives the program that started the unit.
//!
//! The stand-in systemd is a task in the process that owns the cluster, and the units are children
//! of that process. The units end when the stand-in systemd is dropped. The stand-in `systemctl`
//! and `systemd-run` send their requests over a Unix socket.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result, bail};
use camino::Utf8Path;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;

use crate::node::NodeTree;
use crate::serve::Running;

/// The kubelet's unit.
pub const KUBELET: &str = "kubelet.service";

/// The environment variable that marks a process as part of a stand-in unit. A marked process is
/// killed when the stand-in cluster's own process exits.
pub const UNIT_VARIABLE: &str = "LIFTLOCK_STANDIN_UNIT";

/// A request to systemd.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Ask {
    /// Starts a transient unit, as `systemd-run` does.
    Run(Transient),
    /// Asks for the state of a unit, as `systemctl show` does.
    Show(String),
    /// Stops a unit, as `systemctl stop` does.
    Stop(String),
    /// Forgets that a unit has failed, as `systemctl reset-failed` does.
    ResetFailed(String),
    /// Starts or restarts a unit, as `systemctl start` and `systemctl restart` do.
    Restart(String),
    /// Reads all unit files again, as `systemctl daemon-reload` does.
    Reload,
    /// Restarts the machine, like `systemctl reboot`. A stand-in machine always reboots into a
    /// newly installed system. No service runs after the restart, and the kubelet has no
    /// configuration yet.
    Reboot,
}

/// A transient unit that is to be started.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Transient {
    /// The unit's name, with `.service`.
    pub unit: String,
    /// The unit's human-readable description.
    pub description: String,
    /// Properties such as `RemainAfterExit=yes`.
    pub properties: Vec<(String, String)>,
    /// All environment variables of the unit's process.
    pub environment: Vec<(String, String)>,
    /// The program's absolute path, and its arguments.
    pub argv: Vec<String>,
}

/// A unit's state, as `systemctl show` prints it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitState {
    /// `LoadState`: `loaded` or `not-found`.
    pub load: String,
    /// `ActiveState`: `active`, `inactive` or `failed`.
    pub active: String,
    /// `SubState`: `running`, `exited`, `dead` or `failed`.
    pub sub: String,
    /// `Result`: `success`, `exit-code` or `signal`.
    pub result: String,
    /// `MainPID`: the ID of the running process; 0 if none runs.
    pub main_pid: u32,
    /// `ExecMainPID`: the ID of the process that ran last; 0 if none did.
    pub exec_main_pid: u32,
    /// `ExecMainCode`: 1 if the process exited, 2 if a signal ended it, 0 while it runs.
    pub code: i32,
    /// `ExecMainStatus`: the exit status, or the number of the signal.
    pub status: i32,
    /// The time at which the unit started, in microseconds since boot; 0 if it never started.
    pub started_us: u64,
    /// The unit's human-readable description.
    pub description: String,
}

impl UnitState {
    fn not_found(unit: &str) -> Self {
        Self {
            load: "not-found".to_owned(),
            active: "inactive".to_owned(),
            sub: "dead".to_owned(),
            result: "success".to_owned(),
            description: unit.to_owned(),
            ..Self::default()
        }
    }
}

/// The answer to a request, or an error message. The answer is `Some` only if the request asked for
/// a unit's state.
pub type Reply = Result<Option<UnitState>, String>;

/// A node's systemd. Clones are cheap, and the units end when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Systemd {
    units: Arc<Mutex<Units>>,
}

#[derive(Debug, Default)]
struct Units {
    transient: BTreeMap<String, Unit>,
    kubelet: KubeletService,
}

#[derive(Debug)]
struct Unit {
    child: Child,
    ended: Option<ExitStatus>,
    remains: bool,
    description: String,
    started_us: u64,
}

/// The state of the kubelet's service, as systemd would report it. The stand-in kubelet has no
/// process of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubeletService {
    /// The package version of the running kubelet; `None` if the kubelet is not running.
    pub running: Option<String>,
    /// The number of times that the kubelet was started.
    pub starts: u32,
    started_us: u64,
}

impl Units {
    fn kill(unit: &mut Unit) {
        if unit.ended.is_none()
            && let Ok(pid) = i32::try_from(unit.child.id())
        {
            _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
            unit.ended = unit.child.wait().ok();
        }
    }
}

impl Drop for Units {
    fn drop(&mut self) {
        for unit in self.transient.values_mut() {
            Self::kill(unit);
        }
    }
}

impl Systemd {
    /// Starts a node's systemd and its kubelet.
    pub fn start(node: &NodeTree) -> Result<(Self, Running)> {
        let systemd = Self { units: Arc::default() };
        systemd.restart_kubelet(node)?;
        let path = node.systemd_socket();
        let listener = UnixListener::bind(&path).with_context(|| format!("cannot listen on {path}"))?;
        let (handle, node) = (systemd.clone(), node.clone());
        let task = Running::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (handle, node) = (handle.clone(), node.clone());
                tokio::spawn(async move {
                    let (reader, mut writer) = stream.into_split();
                    let mut line = String::new();
                    if tokio::io::BufReader::new(reader).read_line(&mut line).await.is_ok()
                        && let Ok(ask) = serde_json::from_str::<Ask>(&line)
                    {
                        let reply: Reply = handle.answer(&node, ask).map_err(|error| error.to_string());
                        if let Ok(answer) = serde_json::to_vec(&reply) {
                            _ = writer.write_all(&answer).await;
                        }
                    }
                });
            }
        });
        Ok((systemd, task))
    }

    fn lock(&self) -> MutexGuard<'_, Units> {
        self.units.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The kubelet's service.
    pub fn kubelet(&self) -> KubeletService {
        self.lock().kubelet.clone()
    }

    /// Stops the kubelet. systemd does not restart it.
    pub fn stop_kubelet(&self) {
        self.lock().kubelet.running = None;
    }

    /// Kills the kubelet. systemd then restarts it with the currently installed binary, because
    /// kubeadm's unit has `Restart=always`.
    pub fn kill_kubelet(&self, node: &NodeTree) -> Result<()> {
        self.stop_kubelet();
        self.restart_kubelet(node)
    }

    /// Restarts the kubelet with the installed binary.
    pub fn restart_kubelet(&self, node: &NodeTree) -> Result<()> {
        let version = std::fs::read_to_string(node.at("/usr/lib/standin/kubelet"))?;
        let mut units = self.lock();
        units.kubelet.running = Some(version.trim().to_owned());
        units.kubelet.starts += 1;
        // A stand-in does not crash, so tests skip the 5 s in which the agent waits for a crash.
        units.kubelet.started_us = uptime_us().saturating_sub(5_000_000);
        Ok(())
    }

    /// The main process of a running transient unit.
    pub fn main_pid(&self, unit: &str) -> Option<u32> {
        let state = self.show(unit);
        (state.main_pid != 0).then_some(state.main_pid)
    }

    /// The transient units that are running.
    pub fn running_units(&self) -> Vec<String> {
        let names: Vec<String> = self.lock().transient.keys().cloned().collect();
        names.into_iter().filter(|name| self.show(name).sub == "running").collect()
    }

    /// The loaded transient units, including those that have ended.
    pub fn loaded_units(&self) -> Vec<String> {
        self.lock().transient.keys().cloned().collect()
    }

    /// Ends every process and removes every transient unit, as a power cut does.
    pub fn cut_power(&self) {
        let mut units = self.lock();
        for unit in units.transient.values_mut() {
            Units::kill(unit);
        }
        units.transient.clear();
        units.kubelet.running = None;
    }

    fn answer(&self, node: &NodeTree, ask: Ask) -> Result<Option<UnitState>> {
        match ask {
            Ask::Run(transient) => self.run(transient)?,
            Ask::Show(unit) => return Ok(Some(self.show(&unit))),
            Ask::Stop(unit) if unit == KUBELET => self.stop_kubelet(),
            Ask::Stop(unit) => match self.lock().transient.remove(&unit) {
                Some(mut stopped) => Units::kill(&mut stopped),
                None => bail!("Failed to stop {unit}: Unit {unit} not loaded."),
            },
            Ask::ResetFailed(unit) => {
                if self.show(&unit).load == "not-found" {
                    bail!("Failed to reset failed state of unit {unit}: Unit {unit} not loaded.");
                }
                if self.show(&unit).active == "failed" {
                    self.lock().transient.remove(&unit);
                }
            }
            Ask::Restart(unit) if unit == KUBELET => self.restart_kubelet(node)?,
            Ask::Restart(unit) => bail!("Failed to restart {unit}: Unit {unit} not found."),
            Ask::Reload => {}
            Ask::Reboot => self.cut_power(),
        }
        Ok(None)
    }

    fn run(&self, transient: Transient) -> Result<()> {
        let Transient { unit, description, properties, environment, argv } = transient;
        let property = |name: &str| {
            properties.iter().find(|(property, _)| property == name).map(|(_, value)| value.as_str())
        };
        let output = |name: &str| -> Result<Stdio> {
            let Some((mode, path)) = property(name).and_then(|value| value.split_once(':')) else {
                return Ok(Stdio::null());
            };
            let mut options = OpenOptions::new();
            options.create(true).mode(0o644);
            match mode {
                "append" => options.append(true),
                _ => options.write(true).truncate(mode == "truncate"),
            };
            Ok(options.open(path).with_context(|| format!("cannot open {path}"))?.into())
        };
        if self.show(&unit).load == "loaded" {
            bail!(
                "Failed to start transient service unit: Unit {unit} was already loaded or has a fragment file."
            );
        }
        let (program, arguments) = argv.split_first().context("no command")?;
        let child = Command::new(program)
            .args(arguments)
            .env_clear()
            .envs(environment)
            .env(UNIT_VARIABLE, &unit)
            .stdin(Stdio::null())
            .stdout(output("StandardOutput")?)
            .stderr(output("StandardError")?)
            .process_group(0)
            .spawn()
            .with_context(|| format!("Failed to find executable {program}"))?;
        let remains = property("RemainAfterExit") == Some("yes");
        let unit_state = Unit { child, ended: None, remains, description, started_us: uptime_us() };
        let mut units = self.lock();
        units.transient.insert(unit, unit_state);
        Ok(())
    }

    fn show(&self, name: &str) -> UnitState {
        let mut units = self.lock();
        if name == KUBELET {
            return kubelet_state(&units.kubelet);
        }
        let Some(unit) = units.transient.get_mut(name) else {
            return UnitState::not_found(name);
        };
        if unit.ended.is_none() {
            unit.ended = unit.child.try_wait().ok().flatten();
        }
        let pid = unit.child.id();
        let state = |active: &str, sub: &str, result: &str, main_pid, code, status| UnitState {
            load: "loaded".to_owned(),
            active: active.to_owned(),
            sub: sub.to_owned(),
            result: result.to_owned(),
            main_pid,
            exec_main_pid: pid,
            code,
            status,
            started_us: unit.started_us,
            description: unit.description.clone(),
        };
        match unit.ended {
            None => state("active", "running", "success", pid, 0, 0),
            Some(status) => match (status.code(), status.signal()) {
                (Some(0), _) if unit.remains => state("active", "exited", "success", 0, 1, 0),
                (Some(0), _) => {
                    units.transient.remove(name);
                    UnitState::not_found(name)
                }
                (Some(code), _) => state("failed", "failed", "exit-code", 0, 1, code),
                (None, signal) => state("failed", "failed", "signal", 0, 2, signal.unwrap_or_default()),
            },
        }
    }
}

fn kubelet_state(kubelet: &KubeletService) -> UnitState {
    let running = kubelet.running.is_some();
    // The stand-in kubelet has no process, so invent a process ID that is higher than any real one.
    // No program sends a signal to this ID.
    let pid = if running { 0x4000_0000 + kubelet.starts } else { 0 };
    UnitState {
        load: "loaded".to_owned(),
        active: if running { "active" } else { "inactive" }.to_owned(),
        sub: if running { "running" } else { "dead" }.to_owned(),
        main_pid: pid,
        exec_main_pid: pid,
        started_us: kubelet.started_us,
        ..UnitState::not_found("kubelet: The Kubernetes Node Agent")
    }
}

fn uptime_us() -> u64 {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let digits = uptime.split_whitespace().next().unwrap_or_default().replace('.', "");
    digits.parse::<u64>().unwrap_or_default() * 10_000
}

/// Sends a request from a stand-in program, such as `systemctl`, to the node's systemd.
pub fn ask(node: &Utf8Path, ask: &Ask) -> Result<Option<UnitState>> {
    let socket = NodeTree::of_root(node)?.systemd_socket();
    let mut stream = std::os::unix::net::UnixStream::connect(&socket)
        .context("System has not been booted with systemd as init system (PID 1). Can't operate.")?;
    stream.write_all(&serde_json::to_vec(ask)?)?;
    stream.write_all(b"\n")?;
    let mut reply = String::new();
    BufReader::new(stream).read_line(&mut reply)?;
    serde_json::from_str::<Reply>(&reply)?.map_err(anyhow::Error::msg)
}
