//! The data that the engine passes to a step: the host, the lease, and a reporter.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use liftlock_agent_host::lease::{Lease, LeaseLost, Permit};
use liftlock_agent_host::outputs::Origin;
use liftlock_agent_host::{Bounds, Host, HostResult, Lines};
use liftlock_proto::argv::Argv;
use liftlock_proto::name::{FencingToken, NodeName, PlanId};

use crate::step::PreState;

/// Receives the output of each step, and the durations of the step's commands and waits. In
/// production, the output goes to the coordinator.
pub trait Reporter: Send + Sync {
    /// Reports a line of output. The line comes from a child process or from the step itself. For
    /// example, a drain lists the pods that it waits for.
    fn line(&self, step: &str, line: &str);
    /// Reports a line of output, and that the drain cannot evict some pods yet.
    fn drain_blocked(&self, step: &str, line: &str) {
        self.line(step, line);
    }
    /// Reports a line of output that names the pods or volumes for which the step waits.
    fn waiting(&self, step: &str, line: &str) {
        self.line(step, line);
    }
    /// Reports a line of output that quotes the error of a program that does not start. Operators see
    /// it in place of other lines for as long as it is repeated.
    fn not_starting(&self, step: &str, line: &str) {
        self.line(step, line);
    }
    /// Reports a line of output, and also adds it to the rollout's history. For example, a step can
    /// announce what it is about to do.
    fn remark(&self, step: &str, text: &str) {
        self.line(step, text);
    }
    /// Reports a warning that operators should see during the rollout. The warning also appears in
    /// the rollout's history.
    fn warn(&self, step: &str, text: &str) {
        self.remark(step, text);
    }
    /// Reports a period during which the step ran a child process, waited for Kubernetes, or worked
    /// on the etcd snapshot. `during` is a range on the monotonic clock. Ranges may overlap.
    fn spent(&self, on: TimeSpent, during: Range<Duration>);
}

/// The kinds of work whose duration the engine measures during a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimeSpent {
    /// A child process: kubeadm, the package manager or systemctl.
    Child,
    /// Time spent waiting for a drain, the node's readiness, the API server or containers.
    Wait,
    /// The etcd snapshot.
    Snapshot,
}

/// For each step, by name: the state that the node had before the step ran. A step has no entry if
/// the engine skipped it because its work was already done.
///
/// If a failed node gets another lease for the same plan, the new lease reuses the states from the
/// first lease. The first lease may have changed the node, so the original state cannot be captured
/// again.
pub type Captured = BTreeMap<String, PreState>;

/// The data that the engine passes to a step, such as the host and the lease.
#[derive(Clone)]
pub struct Context {
    /// The machine on which the step runs.
    pub host: Host,
    /// This node's name.
    pub node: NodeName,
    /// The plan that the lease belongs to.
    pub plan: PlanId,
    /// The step's name. It appears in reports and in the names of systemd units.
    pub step: &'static str,
    /// The lease under which the step runs.
    pub lease: Arc<Lease>,
    /// The state of this node before each step of the plan. There is one entry for each step that
    /// has started.
    pub captured: Arc<Captured>,
    /// Receives the step's output, and how long its commands and waits took.
    pub reporter: Arc<dyn Reporter>,
}

impl Context {
    /// Returns a [`Permit`], which proves that the agent still holds the lease. Call this method
    /// immediately before each side effect.
    pub fn permit(&self) -> Result<Permit, LeaseLost> {
        self.lease.permit(self.host.clock.as_ref())
    }

    /// The name of the transient systemd unit in which this step runs a command. `what` is a short
    /// name for the command.
    ///
    /// The unit name stays the same across agent restarts and across the leases of one plan. So the
    /// agent can find a command that is still running, and does not start it a second time.
    pub fn unit(&self, what: &str) -> String {
        format!("liftlock-{}-{}-{what}", self.plan, self.step)
    }

    /// Runs `work` and reports how long it took.
    pub async fn timed<T>(&self, on: TimeSpent, work: impl Future<Output = T>) -> T {
        let started = self.host.clock.monotonic();
        let result = work.await;
        self.reporter.spent(on, started..self.host.clock.monotonic());
        result
    }

    /// Runs a command that changes the node. The command runs as the systemd unit [`Self::unit`].
    /// If that unit is already running, waits for it to end instead of starting the command again.
    pub async fn run(&self, what: &str, argv: &Argv, bounds: &Bounds) -> HostResult<()> {
        let (permit, unit) = (self.permit()?, self.unit(what));
        self.timed(TimeSpent::Child, self.host.commands.run(&permit, &unit, argv, bounds, self)).await
    }

    /// Waits for this command if an earlier agent process has started it, and ignores its result. The
    /// next [`Self::run`] then starts the command anew.
    pub async fn settle(&self, what: &str, argv: &Argv, bounds: &Bounds) -> HostResult<()> {
        if !self.is_running(what).await? {
            return Ok(());
        }
        self.run(what, argv, bounds)
            .await
            .or_else(|error| if error.is_command_failure() { Ok(()) } else { Err(error) })
    }

    /// Whether a command that was started before the agent restarted is still running. Also true if
    /// the command has ended but the agent has not read its result yet. `what` is the command's
    /// short name.
    pub async fn is_running(&self, what: &str) -> HostResult<bool> {
        Ok(self.running(what).await?.is_some())
    }

    /// Looks for a command that an earlier agent process started, and returns its full command
    /// line. `what` is the command's short name. The command line is split at every space, even if
    /// the space is inside an argument.
    ///
    /// Returns `None` if there is no such command, or if an agent has already read its result.
    pub async fn running(&self, what: &str) -> HostResult<Option<Argv>> {
        let unit = format!("{}.service", self.unit(what));
        let state = self.timed(TimeSpent::Child, self.host.commands.unit_state(&unit)).await?;
        let argv = || state.description.split(' ').map(str::to_owned).collect();
        Ok((state.active != "inactive").then(argv))
    }
}

/// The data that the engine passes to a preparation step, such as a download. Such a step runs
/// before any lease. So it cannot call a method that takes a [`Permit`].
#[derive(Clone)]
pub struct PrepareContext {
    /// The machine on which the step runs.
    pub host: Host,
    /// This node's name.
    pub node: NodeName,
    /// The plan for which this node is being prepared.
    pub plan: PlanId,
    /// The step's name. It appears in reports and in the records of the step's commands.
    pub step: &'static str,
    /// Receives the step's output, and how long its commands and waits took.
    pub reporter: Arc<dyn Reporter>,
}

impl Lines for PrepareContext {
    fn line(&self, line: &str) {
        self.reporter.line(self.step, line);
    }

    fn origin(&self) -> Option<Origin> {
        Some(Origin { plan: self.plan.clone(), step: self.step, token: FencingToken::default() })
    }
}

impl Lines for Context {
    fn line(&self, line: &str) {
        self.reporter.line(self.step, line);
    }

    fn origin(&self) -> Option<Origin> {
        Some(Origin { plan: self.plan.clone(), step: self.step, token: self.lease.token() })
    }
}
