//! Runs steps as the engine does, under a lease on one node of a simulated cluster.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::{Captured, Context, PrepareContext, Reporter, TimeSpent};
use liftlock_agent_engine::fence;
use liftlock_agent_engine::meter::TimeRanges;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_host::lease::Lease;
use liftlock_agent_host::probe::Probe;
use liftlock_agent_host::{Host, Space};
use liftlock_agent_node::redeploy::import::import;
pub(super) use liftlock_model::sequence::{drain_step, drain_with, steps_of};
use liftlock_model::{Fault, Machine, Meanwhile, Outcome, Picture, Shape, Twin, redeploy};
use liftlock_proto::name::FencingToken;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use super::{addons, run_hooks};
use crate::{preparation, runner};

pub(super) const FROM: KubernetesVersion = KubernetesVersion::new(1, 30, 4);
pub(super) const TO: KubernetesVersion = KubernetesVersion::new(1, 31, 2);

/// The file in which the agent stores the highest fencing token. After a replacement of the host's
/// operating system, this file is missing until the agent's files are restored.
const FENCE: &str = "/var/lib/liftlock/fence";

/// A simulated node that holds a lease.
#[derive(Clone)]
pub(super) struct Leased {
    pub(super) twin: Twin,
    pub(super) node: &'static str,
    pub(super) plan: &'static str,
    pub(super) steps: Vec<Step>,
    pub(super) captured: Captured,
    pub(super) lease: Arc<Lease>,
    pub(super) log: Arc<Log>,
    pub(super) probe: Option<Arc<dyn Probe>>,
}

/// Records the steps' output lines, and how much time the steps have spent on each kind of work.
#[derive(Default)]
pub(super) struct Log {
    lines: Mutex<Vec<String>>,
    spent: Mutex<BTreeMap<TimeSpent, TimeRanges>>,
}

impl Log {
    pub(super) fn lines(&self) -> Vec<String> {
        self.lines.lock().unwrap().clone()
    }

    pub(super) fn spent(&self, on: TimeSpent) -> Duration {
        self.spent.lock().unwrap().get(&on).map_or_default(TimeRanges::total)
    }
}

impl Reporter for Log {
    fn line(&self, step: &str, line: &str) {
        self.lines.lock().unwrap().push(format!("{step}: {line}"));
    }

    fn drain_blocked(&self, step: &str, line: &str) {
        self.line(step, &format!("[blocked] {line}"));
    }

    fn not_starting(&self, step: &str, line: &str) {
        self.line(step, &format!("[not starting] {line}"));
    }

    fn spent(&self, on: TimeSpent, during: Range<Duration>) {
        self.spent.lock().unwrap().entry(on).or_default().add(during);
    }
}

/// Asserts that a message contains all these parts.
#[track_caller]
pub(super) fn assert_contains_all(message: &str, parts: &[&str]) {
    for part in parts {
        assert!(message.contains(part), "{part:?} is missing: {message}");
    }
}

/// How a step ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum End {
    Done,
    Failed(String),
    /// An injected fault killed the agent.
    Died,
}

pub(super) fn shape(control_planes: usize, workers: usize) -> Shape {
    Shape { control_planes, workers, version: FROM, offered: TO }
}

/// Returns one simulated node of each kind, such as a first control plane and a worker. Each node
/// is ready to run the steps of its lease.
pub(super) fn one_of_each() -> Vec<(&'static str, Leased)> {
    let twin = Twin::new(shape(3, 2));
    twin.world().cluster.add_pod("app", "w1", |_| {});
    let first = Leased::new(&twin, "cp1", Role::FirstControlPlane);
    let mut raised = first.fork();
    raised.carry_all();
    let mut second = Leased::new(&raised.twin.fork(), "cp2", Role::ControlPlane);
    second.carry_all();
    // cp3 is the last control plane, so kubeadm applies its built-in add-ons during the upgrade of
    // cp3.
    let mut last = Leased::new(&second.twin, "cp3", Role::ControlPlane);
    addons::lay(&mut last);
    let mut worker = Leased::new(&raised.twin.fork(), "w1", Role::Worker);
    run_hooks::name(&mut worker, &[run_hooks::OUT], &[run_hooks::IN]);
    let switching = Leased::switching(&raised.twin.fork(), "w2", Role::Worker);
    let alone = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    vec![
        ("the first of three control planes", first),
        ("the last of three control planes, with add-ons", last),
        ("a worker, with hooks", worker),
        ("the only control plane", alone),
        ("a worker whose repositories are split by minor", switching),
    ]
}

impl Leased {
    /// Creates a lease on a node that has a separate package repository for each Kubernetes minor
    /// version. The lease includes the step that switches the repository.
    pub(super) fn switching(twin: &Twin, node: &'static str, role: Role) -> Self {
        let mut leased = Self::new(twin, node, role);
        leased.meddle(Machine::split_repositories);
        leased.steps.insert(leased.position("install-kubeadm"), Step::SwitchRepository { version: TO });
        leased
    }

    pub(super) fn new(twin: &Twin, node: &'static str, role: Role) -> Self {
        Self {
            twin: twin.clone(),
            node,
            plan: "p-0123456789ab",
            steps: steps_of(role, TO),
            captured: Captured::new(),
            lease: Arc::new(Lease::new(FencingToken(7), Duration::MAX)),
            log: Arc::default(),
            probe: None,
        }
    }

    /// Returns a copy of this test setup. The copy shares the lease with the original, but has its
    /// own simulated cluster.
    pub(super) fn fork(&self) -> Self {
        Self { twin: self.twin.fork(), log: Arc::default(), ..self.clone() }
    }

    pub(super) fn context(&self, step: &Step) -> Context {
        Context {
            host: Host { probe: self.probe.clone(), ..self.twin.host(self.node) },
            node: self.node.parse().unwrap(),
            plan: self.plan.parse().unwrap(),
            step: step.name(),
            lease: Arc::clone(&self.lease),
            captured: Arc::new(self.captured.clone()),
            reporter: Arc::clone(&self.log) as Arc<dyn Reporter>,
        }
    }

    pub(super) fn picture(&self) -> Picture {
        // Wait, so that the kubelets can report their status and the containers can start.
        self.twin.settle(Duration::from_secs(30));
        self.twin.world().picture(self.node).unwrap()
    }

    pub(super) fn changes(&self) -> Vec<String> {
        self.twin.world().changes(self.node).map(str::to_owned).collect()
    }

    pub(super) fn pulls(&self) -> Vec<String> {
        self.changes().into_iter().filter(|change| change.starts_with("pull ")).collect()
    }

    /// Counts how many of the node's recorded changes have `part` in their description.
    pub(super) fn count(&self, part: &str) -> usize {
        self.changes().iter().filter(|change| change.contains(part)).count()
    }

    /// Asserts that a step has logged a line that contains `part`.
    #[track_caller]
    pub(super) fn reported(&self, part: &str) {
        assert_contains_all(&self.log.lines().join("\n"), &[part]);
    }

    /// The content of a file. `None` if it does not exist.
    pub(super) fn read(&self, path: impl AsRef<Utf8Path>) -> Option<String> {
        let world = self.twin.world();
        let content = world.machine(self.node).unwrap().disk.read(path.as_ref());
        content.map(|content| String::from_utf8_lossy(content).into_owned())
    }

    /// Replaces a part of a static pod's manifest.
    pub(super) fn edit_manifest(&self, component: &str, from: &str, to: &str) {
        let path = format!("/etc/kubernetes/manifests/{component}.yaml");
        let manifest = self.read(&path).unwrap().replace(from, to);
        self.meddle(|machine| machine.disk.put(path, manifest, 0o600));
    }

    /// Adds a flag to the API server's manifest. The flag names a certificate in `folder`, so the
    /// agent treats `folder` as the certificate folder.
    pub(super) fn name_certificates(&self, folder: &str) {
        let command = "    - kube-apiserver\n";
        let flag = format!("--kubelet-client-certificate={folder}/apiserver-kubelet-client.crt");
        self.edit_manifest("kube-apiserver", command, &format!("{command}    - {flag}\n"));
    }

    /// Mounts a separate file system with `free` bytes of free space at `path`.
    pub(super) fn mount(&self, path: &str, free: u64) {
        self.meddle(|machine| {
            let device = 2 + machine.mounts.len() as u64;
            machine.mounts.insert(path.into(), Space { free, total: 1 << 40, device });
        });
    }

    pub(super) fn etcd_members(&self) -> Vec<String> {
        self.twin.world().cluster.etcd_members.clone()
    }

    pub(super) fn position(&self, name: &str) -> usize {
        self.steps.iter().position(|step| step.name() == name).unwrap()
    }

    pub(super) fn step(&self, name: &str) -> Step {
        self.steps[self.position(name)].clone()
    }

    pub(super) fn runner(&self, step: &Step) -> Box<dyn StepRunner> {
        runner(step, &self.twin.resources(self.node)).unwrap()
    }

    pub(super) fn check(&self, step: &Step) -> Result<Observed, StepFailure> {
        let cx = self.context(step);
        self.twin.drive(self.runner(step).check(&cx)).done().unwrap()
    }

    /// Runs one step as the engine does, with its retries and checks.
    pub(super) fn carry(&mut self, step: &Step) -> End {
        let runner = self.runner(step);
        let policy = runner.policy();
        let mut failed = 0;
        loop {
            let failure = match self.attempt(step) {
                Outcome::Done(Ok(())) => return End::Done,
                Outcome::Done(Err(failure)) => failure,
                // The agent died because the step rebooted the machine into its new operating
                // system.
                Outcome::Died if self.is_bare() => {
                    self.restart(Meanwhile::StillRunning);
                    if self.is_bare() {
                        return End::Died;
                    }
                    continue;
                }
                Outcome::Died if self.meddle(|machine| machine.reboots) => {
                    self.restart(Meanwhile::StillRunning);
                    continue;
                }
                Outcome::Died => return End::Died,
                Outcome::Stuck => panic!("{} waits forever", step.name()),
            };
            failed += 1;
            let Some(pause) = policy.pause_after(failed, &failure) else {
                return End::Failed(failure.to_string());
            };
            self.twin.drive(self.twin.host(self.node).clock.sleep(pause));
        }
    }

    fn attempt(&mut self, step: &Step) -> Outcome<Result<(), StepFailure>> {
        let runner = self.runner(step);
        let cx = self.context(step);
        let twin = self.twin.clone();
        let captured = &mut self.captured;
        twin.drive(async {
            if captured.contains_key(cx.step) {
                runner.recover(&cx).await?;
            }
            if runner.check(&cx).await? == Observed::Done {
                return Ok(());
            }
            if !captured.contains_key(cx.step) {
                let pre = runner.capture(&cx).await?;
                captured.insert(cx.step.to_owned(), pre);
            }
            runner.recover(&cx).await?;
            runner.run(&cx, &captured[cx.step]).await?;
            match runner.check(&cx).await? {
                Observed::Done => Ok(()),
                observed => {
                    Err(StepFailure::Unproven(format!("it ran, but the check returned {observed:?}")))
                }
            }
        })
    }

    /// Runs the lease's steps from the index `first` to the end. Stops at the first step that does
    /// not succeed, and returns its index and its result.
    pub(super) fn carry_from(&mut self, first: usize) -> Result<(), (usize, End)> {
        for (index, step) in self.steps.clone().iter().enumerate().skip(first) {
            match self.carry(step) {
                End::Done => {}
                end => return Err((index, end)),
            }
        }
        Ok(())
    }

    pub(super) fn carry_all(&mut self) {
        assert_eq!(self.carry_from(0), Ok(()));
    }

    /// Runs all steps before the step `name`.
    pub(super) fn carry_until(&mut self, name: &str) {
        for step in self.steps.clone().iter().take_while(|step| step.name() != name) {
            assert_eq!(self.carry(step), End::Done, "{}", step.name());
        }
    }

    /// Runs the steps until the step `name` has started kubeadm, and kills the agent.
    pub(super) fn die_as_kubeadm_starts(&mut self, name: &str) {
        self.carry_until(name);
        let (mut trial, step) = (self.fork(), self.step(name));
        trial.carry(&step);
        let start =
            trial.changes().iter().position(|change| change.contains("start `kubeadm upgrade")).unwrap();
        self.twin.inject(self.node, start + 2 - self.changes().len(), Fault::AgentDies);
        assert_eq!(self.carry(&step), End::Died);
    }

    /// Runs a step that must fail, and returns the error.
    pub(super) fn fail(&mut self, name: &str) -> String {
        match self.carry(&self.step(name)) {
            End::Failed(why) => why,
            end => panic!("{name} did not fail: {end:?}"),
        }
    }

    /// The backup folders of this plan.
    pub(super) fn backups(&self) -> Vec<Utf8PathBuf> {
        let world = self.twin.world();
        let tmp = Utf8Path::new("/etc/kubernetes/tmp");
        let names = world.machine(self.node).unwrap().disk.list(tmp);
        names.iter().filter(|name| name.starts_with("liftlock-")).map(|name| tmp.join(name)).collect()
    }

    /// The virtual time since an earlier moment.
    pub(super) fn since(&self, started: Duration) -> Duration {
        self.twin.world().now().saturating_sub(started)
    }

    /// Changes the machine directly, not through the agent.
    pub(super) fn meddle<T>(&self, change: impl FnOnce(&mut Machine) -> T) -> T {
        self.twin.world().change(self.node, change).unwrap()
    }

    /// Runs a step without checking first whether it is done.
    pub(super) fn run(&self, step: &Step) -> Outcome<Result<(), StepFailure>> {
        let (cx, nothing) = (self.context(step), PreState::Null);
        let pre = self.captured.get(cx.step).unwrap_or(&nothing);
        self.twin.drive(self.runner(step).run(&cx, pre))
    }

    pub(super) fn undo(&self, step: &Step) -> End {
        let cx = self.context(step);
        let Some(pre) = self.captured.get(cx.step) else { return End::Done };
        let runner = self.runner(step);
        let undo = async {
            runner.recover(&cx).await?;
            runner.undo(&cx, pre).await
        };
        match self.twin.drive(undo) {
            Outcome::Done(Ok(())) => End::Done,
            Outcome::Done(Err(failure)) => End::Failed(failure.to_string()),
            Outcome::Died => End::Died,
            Outcome::Stuck => panic!("the undo of {} waits forever", step.name()),
        }
    }

    /// Undoes the lease's steps in reverse order, starting at the index `last`. Stops at the first
    /// undo that does not succeed, and returns its index and its result.
    pub(super) fn unwind_from(&self, last: usize) -> Result<(), (usize, End)> {
        for (index, step) in self.steps.iter().enumerate().take(last + 1).rev() {
            match self.undo(step) {
                End::Done => {}
                end => return Err((index, end)),
            }
        }
        Ok(())
    }

    pub(super) fn restart(&self, meanwhile: Meanwhile) {
        self.twin.restart(self.node, meanwhile);
        let Some(replacement) = self.twin.world().redeploy.clone() else { return };
        // On a real node, a systemd unit restores the saved files before the agent starts. The unit
        // restarts until it succeeds. This loop imitates that unit.
        loop {
            let (host, node) = (self.twin.host(self.node), self.node.parse().unwrap());
            match self.twin.drive(import(&host, &node, &replacement.store, None)) {
                Outcome::Done(Err(error)) if self.twin.struck().is_none() => panic!("{error}"),
                Outcome::Done(Err(_)) => {}
                Outcome::Done(Ok(_)) | Outcome::Died => return,
                Outcome::Stuck => panic!("the import waits forever"),
            }
        }
    }

    /// Returns true if the host has a new operating system, and the files saved from the old system
    /// are not restored yet.
    pub(super) fn is_bare(&self) -> bool {
        self.twin.world().redeploy.is_some() && self.meddle(|machine| !machine.disk.exists(FENCE.into()))
    }

    /// Creates a lease whose plan replaces the host's operating system. The command in the plan
    /// matches the one in the agent's configuration.
    pub(super) fn redeploying(twin: &Twin, node: &'static str, role: Role) -> Self {
        twin.world().redeploy = Some(Arc::new(redeploy::replacement()));
        let mut leased = Self::new(twin, node, role);
        for step in &mut leased.steps {
            if step.name() == "install-kubelet" {
                let command = vec![redeploy::COMMAND.to_owned()];
                *step = Step::Redeploy { version: TO, command, allow_api_outage: true };
            }
        }
        leased.meddle(|machine| {
            machine.disk.put(redeploy::COMMAND, "#!", 0o755);
            machine.disk.make_folder("/mnt/persistent/liftlock".into(), 0o700);
            machine.disk.put(FENCE, fence::encode(FencingToken(7)), 0o600);
        });
        leased
    }

    /// Gives the node a new lease, as `liftlock retry` does. Any state that steps saved during
    /// earlier leases is kept.
    pub(super) fn lease_again(&mut self, token: u64) {
        self.lease = Arc::new(Lease::new(FencingToken(token), Duration::MAX));
        self.meddle(|machine| machine.disk.put(FENCE, fence::encode(FencingToken(token)), 0o600));
    }

    pub(super) fn prepare(&self, step: &Step) -> Result<(), StepFailure> {
        self.try_to_prepare(step).done().unwrap()
    }

    pub(super) fn try_to_prepare(&self, step: &Step) -> Outcome<Result<(), StepFailure>> {
        let cx = PrepareContext {
            host: self.twin.host(self.node),
            node: self.node.parse().unwrap(),
            plan: self.plan.parse().unwrap(),
            step: step.name(),
            reporter: Arc::clone(&self.log) as Arc<dyn Reporter>,
        };
        self.twin.drive(preparation(step).unwrap().run(&cx))
    }
}
