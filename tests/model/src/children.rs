//! Simulates commands step by step. The commands run in transient systemd units, so they keep
//! running after the agent exits.

use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8Path;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    Bounds, Clock as _, Commands, HostError, HostResult, Limits, Lines, Template, UnitState,
};
use liftlock_proto::argv::Argv;
use liftlock_proto::version::KubernetesVersion;
use secrecy::SecretString;

use super::fault::Fault;
use super::hook_program;
use super::join;
use super::kubeadm;
use super::machine::{Failure, Machine, NEW_KERNEL, Package, Unit};
use super::node::NodeTwin;
use super::redeploy;
use super::world::World;
use crate::rules::Action;
use crate::rules::release::Release;

/// How long kubeadm waits for a static pod.
const STATIC_POD_LIMIT: Duration = Duration::from_mins(5);

/// How long the simulated kubeadm takes to pull images, even if no image is missing.
const PULL: Duration = Duration::from_secs(2);

/// How long a new kubelet needs to get its certificate.
const BOOTSTRAP: Duration = Duration::from_secs(2);

/// One action of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Op {
    /// An action that this simulation shares with the fake programs in `tests/standin/`.
    Common(Action),
    Elapse(Duration),
    /// Unpacks the given version of a package.
    Unpack(String, String),
    Configure(String),
    Hold(String),
    /// Refreshes the package lists from the configured sources.
    ReadLists,
    /// Imports an archive into containerd. The archive contains all images for this Kubernetes
    /// version.
    ImportImages(KubernetesVersion),
    DaemonReload,
    InstallRuntime(String),
    RestartRuntime,
    UpdateSystem,
    Reboot,
    /// Replaces the whole operating system and restarts the machine. The new system has the
    /// version of the installed kubeadm. Only the folder [`redeploy::PERSISTENT`] survives.
    ReplaceSystem,
}

impl From<Action> for Op {
    fn from(action: Action) -> Self {
        Self::Common(action)
    }
}

/// Returns an action that prints `line`.
pub(super) fn say(line: &str) -> Op {
    Action::Say(line.to_owned()).into()
}

impl Op {
    /// Returns a label for the change that this action makes, or `None` if it changes nothing.
    /// Tests use the label.
    fn change(&self) -> Option<String> {
        Some(match self {
            Self::Common(action) => return kubeadm::change(action),
            Self::Elapse(_) => return None,
            Self::Unpack(package, version) => format!("child: unpack {package} {version}"),
            Self::Configure(package) => format!("child: configure {package}"),
            Self::Hold(package) => format!("child: hold {package}"),
            Self::ReadLists => "child: read the package lists".to_owned(),
            Self::ImportImages(version) => format!("child: import the images of {version}"),
            Self::DaemonReload => "child: daemon-reload".to_owned(),
            Self::InstallRuntime(version) => format!("child: install the runtime {version}"),
            Self::RestartRuntime => "child: restart the runtime".to_owned(),
            Self::UpdateSystem => "child: update the system".to_owned(),
            Self::Reboot => "child: reboot".to_owned(),
            Self::ReplaceSystem => "child: replace the system".to_owned(),
        })
    }

    /// Removes this action from the front of the systemd unit's queue, and then runs the action.
    fn apply(&self, world: &mut World, node: &str, unit: &str) {
        if let Some(unit) = world.machine_mut(node).and_then(|machine| machine.units.get_mut(unit)) {
            unit.ops.pop_front();
        }
        match self {
            Self::Common(action) => return kubeadm::apply(world, node, unit, action),
            Self::ReplaceSystem => return redeploy::replace(world, node),
            _ => {}
        }
        let Some(machine) = world.machine_mut(node) else { return };
        if let Self::Unpack(name, _) | Self::Configure(name) | Self::Hold(name) = self
            && let Some(package) = machine.packages.get_mut(name)
        {
            match self {
                Self::Unpack(_, version) => {
                    *package = Package { version: version.clone(), configured: false, held: false };
                    machine.torn_packages.remove(name);
                    machine.page_cache.packages.insert(name.clone());
                }
                Self::Configure(_) => package.configured = true,
                _ => {
                    package.held = true;
                    machine.pending_holds.remove(name);
                }
            }
        }
        match self {
            Self::ImportImages(version) => {
                let images = Release(*version).images(Release(*version).registry());
                let missing = machine.unpullable.clone();
                images
                    .iter()
                    .filter(|image| !missing.contains(*image))
                    .for_each(|image| machine.unpack_image(image));
            }
            Self::ReadLists => machine.read_lists(),
            Self::InstallRuntime(version) => machine.runtime.installed.clone_from(version),
            Self::RestartRuntime => machine.runtime.restart(),
            Self::UpdateSystem => machine.disk.put(NEW_KERNEL, "", 0o644),
            Self::Reboot => {
                machine.reboots = true;
                machine.page_cache.sync_all();
                world.strike(node, Fault::PowerFails);
            }
            _ => {}
        }
    }

    /// Returns true if this action must still wait, for example for a static pod to start.
    fn waits_for(&self, world: &World, node: &str) -> bool {
        match self {
            // kubeadm reads the static pod's hash and phase from the API server, so it also waits
            // while the API server is down.
            Self::Common(Action::AwaitStaticPod(component)) => {
                let is_running = |machine: &Machine| {
                    let container = machine.containers.get(*component);
                    machine.runs(component) && container.is_some_and(|it| it.pending_until <= world.now())
                };
                !world.api_is_up() || !world.machine(node).is_some_and(is_running)
            }
            Self::Common(Action::AwaitDns) => world.cluster.dns.is_some_and(|dns| dns.ready == 0),
            _ => false,
        }
    }
}

impl NodeTwin {
    /// Simulates a command in the systemd unit `name`. If the unit already runs the same command,
    /// waits until that command ends, and does not start it again.
    pub(super) async fn child(
        &self,
        name: &str,
        argv: &Argv,
        script: impl FnOnce(&mut World, &str) -> Result<Vec<Op>, String>,
        silence: Duration,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let failed = |output: String| HostError::Command {
            argv: argv.clone(),
            status: "exit status 1".to_owned(),
            output,
        };
        match self.machine(|machine| machine.units.get(name).map(|unit| unit.argv.clone()))? {
            Some(running) if running != *argv => {
                return Err(HostError::Malformed {
                    what: format!("the unit {name}.service"),
                    why: format!("it runs another command: {}", running.join(" ")),
                });
            }
            Some(_) => {}
            None => {
                let start = |world: &mut World| {
                    let ops = script(world, &self.name).unwrap_or_else(|why| vec![Action::Fail(why).into()]);
                    let unit = Unit { argv: argv.clone(), ops: ops.into(), moved: Vec::new(), failure: None };
                    if let Some(machine) = world.machine_mut(&self.name) {
                        machine.units.insert(name.to_owned(), unit);
                    }
                };
                let not_started = || failed("it could not be started".to_owned());
                self.change(&format!("start `{}`", argv.join(" ")), not_started, start).await?;
            }
        }
        let failure = self.follow(name, silence, lines).await?;
        self.machine(|machine| machine.units.remove(name))?;
        match failure {
            None => Ok(()),
            Some(Failure::Message(failure)) => Err(failed(failure)),
            Some(Failure::Killed) => Err(HostError::CommandKilled {
                argv: argv.clone(),
                signal: "signal 9 (SIGKILL)".to_owned(),
                output: String::new(),
            }),
            Some(Failure::Silent) => Err(HostError::CommandLimit {
                argv: argv.clone(),
                what: "printed nothing for too long",
                limit: silence,
                output: String::new(),
            }),
        }
    }

    /// Carries out the remaining actions of the command in the systemd unit `name`. If the command
    /// fails, returns the reason.
    async fn follow(&self, name: &str, silence: Duration, lines: &dyn Lines) -> HostResult<Option<Failure>> {
        let fails = |failure| self.world(|world| fail(world, &self.name, name, failure));
        loop {
            let (failure, next) = self.machine(|machine| {
                let unit = machine.units.get(name);
                unit.map_or_default(|unit| (unit.failure.clone(), unit.ops.front().cloned()))
            })?;
            let Some(op) = next.filter(|_| failure.is_none()) else { return Ok(failure) };
            let come = |world: &mut World| (!op.waits_for(world, &self.name)).then_some(());
            match &op {
                Op::Common(Action::Say(line)) => lines.line(line),
                Op::Common(Action::PullImages(_)) => self.sleep(PULL).await,
                Op::Common(Action::AwaitCredentials) => self.sleep(BOOTSTRAP).await,
                Op::Elapse(duration) => self.sleep(*duration).await,
                Op::Common(Action::AwaitStaticPod(component))
                    if self.wait(STATIC_POD_LIMIT, come).await.is_none() =>
                {
                    let why = format!("static Pod hash for component {component} did not change after 5m0s");
                    fails(Failure::Message(why));
                    continue;
                }
                Op::Common(Action::AwaitDns) if self.wait(silence, come).await.is_none() => {
                    return Ok(Some(Failure::Silent));
                }
                _ => {}
            }
            if let Some(change) = op.change() {
                match self.strike(&change) {
                    None => {}
                    Some(Fault::Fails) => {
                        fails(Failure::Message(format!("{change}: no space left on device")));
                        continue;
                    }
                    Some(Fault::ChildDies) => {
                        fails(Failure::Killed);
                        continue;
                    }
                    Some(Fault::AgentDies | Fault::PowerFails) => std::future::pending().await,
                }
            }
            self.world(|world| op.apply(world, &self.name, name));
            if self.machine(|machine| machine.agent_is_dead)? {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Makes a command fail. A failing kubeadm first restores the manifests that it has moved, unless
/// it was killed.
pub(super) fn fail(world: &mut World, node: &str, name: &str, failure: Failure) {
    let Some(machine) = world.machine_mut(node) else { return };
    let Some(unit) = machine.units.get_mut(name) else { return };
    if failure != Failure::Killed {
        for (from, to) in std::mem::take(&mut unit.moved).iter().rev() {
            machine.disk.rename(from, to);
        }
    }
    unit.failure = Some(failure);
    unit.ops.clear();
    world.look_at_manifests(node);
}

/// Runs each unfinished command on the node to its end.
pub(super) fn finish(world: &mut World, node: &str) {
    let names: Vec<String> =
        world.machine(node).into_iter().flat_map(|machine| machine.units.keys().cloned()).collect();
    for name in names {
        let next = |world: &World| world.machine(node)?.units.get(&name)?.ops.front().cloned();
        while let Some(op) = next(world) {
            let deadline = world.now() + STATIC_POD_LIMIT;
            world.wake_at(deadline);
            while op.waits_for(world, node) && world.now() < deadline && world.advance() {}
            if op.waits_for(world, node) {
                let why = "static Pod hash did not change after 5m0s".to_owned();
                fail(world, node, &name, Failure::Message(why));
            } else {
                op.apply(world, node, &name);
            }
        }
    }
}

/// Returns the actions that a command performs, or its error message if it fails before the first
/// action.
pub(super) fn script(world: &mut World, node: &str, argv: &Argv) -> Result<Vec<Op>, String> {
    let argv: Vec<&str> = argv.iter().map(String::as_str).collect();
    match argv.as_slice() {
        ["kubeadm", arguments @ ..] => {
            Ok(kubeadm::script(world, node, arguments)?.into_iter().map(Op::Common).collect())
        }
        ["systemctl", "daemon-reload"] => Ok(vec![Op::DaemonReload]),
        ["systemctl", "try-restart", _] if world.machine(node).is_none_or(|it| it.kubelet.is_none()) => {
            Ok(Vec::new())
        }
        ["systemctl", "restart" | "try-restart", "kubelet.service"] => {
            Ok(vec![Action::RestartKubelet.into()])
        }
        ["systemctl", "restart", "containerd.service" | "crio.service"] => Ok(vec![Op::RestartRuntime]),
        ["systemctl", "reboot"] => Ok(vec![Op::Reboot]),
        ["systemctl", "stop", "kubelet.service"] => Ok(vec![Action::StopKubelet.into()]),
        ["ctr", "--namespace", "k8s.io", "images", "import", archive] => {
            let named = archive.rsplit_once("images-").and_then(|(_, name)| name.strip_suffix(".tar"));
            let version = named.and_then(|version| version.parse().ok());
            let version = version.ok_or_else(|| format!("open {archive}: no such file"))?;
            Ok(vec![Op::ImportImages(version)])
        }
        ["/usr/bin/env", "-i", env_args @ ..] => hook_program::script(env_args),
        [redeploy::COMMAND] => Ok(redeploy::script(world.replacing)),
        other => Err(format!("no such command: {other:?}")),
    }
}

#[async_trait]
impl Commands for NodeTwin {
    async fn read(&self, argv: &Argv, _: Duration) -> HostResult<String> {
        if argv.iter().map(String::as_str).take(3).eq(["kubeadm", "upgrade", "diff"]) {
            let refused = |output| HostError::Command {
                argv: argv.clone(),
                status: "exit status 1".to_owned(),
                output,
            };
            let state = self.world(|world| kubeadm::state(world, &self.name, &[]));
            let found = state.and_then(|state| {
                state.require_cri_socket()?;
                state.diff(argv.get(3).map_or("", String::as_str))
            });
            return found.map_err(refused);
        }
        if *argv == liftlock_proto::argv::systemctl_show_unit_path() {
            return Ok(format!("UnitPath={}\n", crate::rules::manifest::UNIT_PATH));
        }
        if let [program, verb, unit, ..] = argv.as_slice()
            && program == "systemctl"
            && verb == "show"
        {
            let load = if unit == "kubelet.service" { "loaded" } else { "not-found" };
            let active = self.unit_state(unit).await?.active;
            return Ok(format!("LoadState={load}\nActiveState={active}\n"));
        }
        Err(HostError::Command {
            argv: argv.clone(),
            status: "it was not started".to_owned(),
            output: "the simulated node has no such program".to_owned(),
        })
    }

    async fn render(&self, kubeadm: KubernetesVersion, template: &Template) -> HostResult<String> {
        Ok(match template {
            Template::Etcd { configuration } => crate::rules::manifest::of_etcd(configuration),
            Template::Addon { name, registry } => {
                crate::rules::addons::printed(name, crate::rules::release::Release(kubeadm), registry)
            }
        })
    }

    async fn run(
        &self,
        _: &Permit,
        unit: &str,
        argv: &Argv,
        bounds: &Bounds,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let silence = bounds.limits.silence;
        self.child(unit, argv, |world, node| script(world, node, argv), silence, lines).await
    }

    async fn run_undisturbing(
        &self,
        unit: &str,
        argv: &Argv,
        limits: Limits,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        self.child(unit, argv, |world, node| script(world, node, argv), limits.silence, lines).await
    }

    async fn upgrade_agent(&self, _: &Idle, argv: &Argv, limits: Limits) -> HostResult<()> {
        self.read(argv, limits.time).await.map(drop)
    }

    async fn until_idle(&self, _: &(dyn for<'a> Fn(&'a str) + Send + Sync)) -> HostResult<()> {
        self.world(|world| finish(world, &self.name));
        Ok(())
    }

    async fn upload_certificates(&self, _: &Idle, _: KubernetesVersion) -> HostResult<SecretString> {
        Ok(join::CERTIFICATE_KEY.into())
    }

    async fn unit_state(&self, unit: &str) -> HostResult<UnitState> {
        let now = self.world(|world| world.now());
        let state = |active: &str, main_pid, started_monotonic_us, description| UnitState {
            active: active.to_owned(),
            main_pid,
            started_monotonic_us,
            age: if main_pid == 0 {
                Duration::ZERO
            } else {
                now.saturating_sub(Duration::from_micros(started_monotonic_us))
            },
            description,
        };
        let inactive = || state("inactive", 0, 0, String::new());
        self.machine(|machine| match unit.strip_suffix(".service").unwrap_or(unit) {
            "kubelet" => machine.kubelet.map_or_else(inactive, |kubelet| {
                let seconds = now.saturating_sub(kubelet.started).as_secs();
                let (active, pid, started) = match (machine.kubelet_crashes, seconds % 11) {
                    (false, _) => ("active", kubelet.pid, kubelet.started),
                    (true, 0) => ("active", kubelet.pid, kubelet.started + Duration::from_secs(seconds)),
                    (true, _) => ("activating", 0, kubelet.started),
                };
                let started = u64::try_from(started.as_micros()).unwrap_or(u64::MAX);
                state(active, pid, started, "kubelet: The Kubernetes Node Agent".to_owned())
            }),
            name => match machine.units.get(name) {
                None => inactive(),
                Some(Unit { failure: Some(_), argv, .. }) => state("failed", 0, 1, argv.join(" ")),
                Some(Unit { ops, argv, .. }) => {
                    state("active", u32::from(!ops.is_empty()), 1, argv.join(" "))
                }
            },
        })
    }
}

/// Creates the error for a failed file or folder operation. `doing` says what failed, such as
/// `cannot write`.
pub(super) fn file_error(doing: &'static str, path: &Utf8Path, kind: std::io::ErrorKind) -> HostError {
    HostError::File { doing, path: path.to_owned(), source: kind.into() }
}
