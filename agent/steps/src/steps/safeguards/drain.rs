//! Cordons the node and evicts its pods, with the node's own credentials. The pods of different
//! workloads leave in parallel. The coordinator says whose turn it is within a workload.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use futures::{StreamExt, stream};
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_host::{Eviction, HostError, HostResult, NodeState, PodState};
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::frozen::NOT_EVICTED;
use liftlock_proto::message;
use liftlock_proto::plan::Policy;
use liftlock_proto::v1::{DrainPhase, SparedPod};

use crate::components::service_forwarder::{self, Evicted};
use crate::components::{controllers, kubelet};
use crate::kubeadm::traces::has_cluster_files;
use crate::node_proof;
use crate::progress::api::retry_transient;
use crate::progress::earlier_steps::{KUBEADM_JOIN, RESTORE_SCHEDULABILITY};
use crate::progress::waiting::{LOG_INTERVAL, NAMES, Progress, some_of};
use crate::workloads::displaced::Displaced;
use crate::workloads::{load_balancers, volumes};

/// How many evictions run at the same time.
const MAX_CONCURRENT_EVICTIONS: usize = 32;

/// How long a drain waits before it first retries a blocked eviction. Later pauses grow up to
/// [`LONGEST_PAUSE`]. A pause ends early when a pod has terminated.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// How often a drain asks the container runtime which pods still run. The drain must poll, because
/// CRI has no events before Kubernetes 1.25.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Drain {
    pub(crate) timeout: Duration,
    pub(crate) delete_unmanaged_pods: bool,
    pub(crate) delete_empty_dir_data: bool,
    pub(crate) allow_only_schedulable_node: bool,
    pub(crate) on_blocked: OnBlocked,
    /// Whether a pod that the options protect stays on the node, instead of failing the drain.
    pub(crate) leaves_protected: bool,
    pub(crate) displaced: Displaced,
}

/// What a drain does with a pod.
#[derive(Debug, PartialEq, Eq)]
enum Fate {
    /// The drain does not evict the pod. This applies to `DaemonSet` pods and mirror pods. A
    /// `DaemonSet` pod would start again at once, and a mirror pod only represents a static pod.
    Left,
    /// The pod is evicted.
    Evicted,
    /// The pod must not be evicted. The field gives the reason. One such pod makes the whole drain
    /// fail.
    Refused(&'static str),
}

impl Drain {
    /// A drain for a rollback that restarts all containers. A pod that would lose something stays.
    pub(crate) fn lossless(displaced: Displaced) -> Self {
        Self {
            timeout: Duration::from_secs(Policy::default().drain_timeout_seconds.into()),
            delete_unmanaged_pods: false,
            delete_empty_dir_data: false,
            allow_only_schedulable_node: true,
            on_blocked: OnBlocked::Pause,
            leaves_protected: true,
            displaced,
        }
    }

    /// Decides what the drain does with a pod. The rules are those of `kubectl drain`. A pod that
    /// has finished, is terminating or is annotated as safe to evict needs no option such as
    /// `--delete-unmanaged-pods`.
    fn fate(&self, pod: &PodState) -> Fate {
        if pod.mirror || pod.controller.as_deref() == Some("DaemonSet") {
            Fate::Left
        } else if pod.finished || pod.terminating || pod.safe_to_evict {
            Fate::Evicted
        } else if pod.controller.is_none() && !self.delete_unmanaged_pods {
            Fate::Refused(
                "has no controller that would recreate it, so its eviction needs the option \
                 --delete-unmanaged-pods",
            )
        } else if pod.empty_dir && !self.delete_empty_dir_data {
            Fate::Refused(
                "would lose the data in its emptyDir volume, so its eviction needs the option \
                 --delete-empty-dir-data",
            )
        } else {
            Fate::Evicted
        }
    }

    /// Selects the pods to evict. If the options forbid the eviction of even one pod, this returns
    /// an error, and no pod is evicted.
    fn select(&self, cx: &Context, pods: Vec<PodState>) -> Result<Vec<PodState>, StepFailure> {
        let mut evicted = Vec::new();
        let mut refused = Vec::new();
        for pod in pods {
            match self.fate(&pod) {
                Fate::Left => {}
                Fate::Evicted => evicted.push(pod),
                Fate::Refused(why) => refused.push(format!("the pod {} {why}", name(&pod))),
            }
        }
        if refused.is_empty() || self.leaves_protected {
            return Ok(evicted);
        }
        Err(StepFailure::Refused(format!(
            "{0} was not drained, and no pod was evicted. Cause: {1}. Hint: Move or delete the blocking \
             pods and run `liftlock retry {0}`. Hint: Or add the options named above to that command",
            cx.node,
            sentences(&refused)
        )))
    }

    /// Refuses the drain if no other node can take the evicted pods.
    ///
    /// From Kubernetes 1.32 on, a worker's kubelet is not allowed to list Nodes (KEP-4601), so such
    /// a worker skips this check. The coordinator has already done the same check during planning,
    /// using a control plane's facts.
    async fn require_another_node(&self, cx: &Context) -> Result<(), StepFailure> {
        // The pods of a tainted node need no untainted one. The gate `drain-only-node` judges alike.
        if self.allow_only_schedulable_node || retry_transient(cx, || cx.host.kube.node()).await?.tainted {
            return Ok(());
        }
        let takes_pods = |node: &NodeState| {
            node.name != cx.node.as_str() && node.ready && !node.unschedulable && !node.tainted
        };
        let found = match retry_transient(cx, || cx.host.kube.any_node(&takes_pods)).await {
            Err(HostError::Api { transient: false, why, .. }) => {
                let line = format!(
                    "the agent cannot list Nodes, so it does not check whether another node can run the \
                     pods. Cause: {why}. Note: The coordinator made this check when it created the plan"
                );
                cx.reporter.line(cx.step, &line);
                return Ok(());
            }
            found => found?,
        };
        if found {
            return Ok(());
        }
        Err(StepFailure::Refused(format!(
            "refusing to drain {0}: its pods would have nowhere to run, because every other node is \
             cordoned, tainted or not Ready. Hint: Make another node available and run `liftlock retry \
             {0}`. Hint: Or run `liftlock abort` and apply a plan with `--accept drain-only-node`",
            cx.node
        )))
    }

    /// Evicts the pods until `deadline`. Returns whether the drain was a plain one.
    pub(crate) async fn evict_all(&self, cx: &Context, deadline: Duration) -> Result<bool, StepFailure> {
        let clock = &cx.host.clock;
        let (began, mut wait) = (clock.monotonic(), Waiting::until(deadline));
        let mut may_force = self.on_blocked == OnBlocked::Force;
        let (mut plain, mut queue) = (false, Queue::default());
        loop {
            let mut present = self.select(cx, unfinished(cx, pods(cx).await?).await?)?;
            if present.is_empty() {
                return Ok(plain);
            }
            let mut uids: BTreeSet<String> = present.iter().map(|pod| pod.uid.clone()).collect();
            let left: Vec<String> = present.iter().map(name).collect();
            present.retain(|pod| !pod.terminating);
            let mut spared = Vec::new();
            if !present.is_empty() {
                let advice = self.displaced.turns(cx, clock.monotonic().saturating_sub(began)).await?;
                (plain, spared) = (advice.plain, advice.spared);
            }
            let has_new_turn = queue.has_moved(&present, &spared);
            let (going, mut blocked) = without_spared(present, spared);
            // Each turn of a workload gets the whole time limit, also if another node's pod takes
            // it. The wait for a Job has a limit of its own.
            if has_new_turn || blocked.iter().any(|blocked| blocked.by == Obstacle::Job) {
                wait.deadline = clock.monotonic() + self.timeout;
            }
            blocked.extend(evict(cx, going).await?);
            blocked.sort_by_key(|blocked| name(&blocked.pod));
            let now = clock.monotonic();
            if now >= wait.deadline {
                if !std::mem::take(&mut may_force) || !blocked.iter().any(Blocked::is_protected) {
                    return Err(self.timed_out(cx, &uids, &blocked).await);
                }
                self.force(cx, &blocked).await?;
                // Restart the drain's timeout, because deleted pods may need as much time to
                // terminate as evicted pods.
                wait = Waiting::until(clock.monotonic() + self.timeout);
                continue;
            }
            wait.log_progress(cx, now, &left, &blocked);
            let pause =
                if blocked.is_empty() { wait.remaining(now).min(LOG_INTERVAL) } else { wait.pause(now) };
            for blocked in &blocked {
                uids.remove(&blocked.pod.uid);
            }
            wait_until_one_ends(cx, &uids, pause).await?;
        }
    }

    /// Deletes the pods that are still protected. The operator has allowed this with
    /// `onBlocked: force`.
    async fn force(&self, cx: &Context, blocked: &[Blocked]) -> Result<(), StepFailure> {
        let refused: Vec<&Blocked> = blocked.iter().filter(|blocked| blocked.is_protected()).collect();
        let seen: Vec<String> = refused.iter().copied().map(Blocked::sentence).collect();
        let text = format!(
            "deleting {} on {}, because the plan has the setting `onBlocked: force` and the drain timed out \
             after {} s. Last state: {}",
            counted_pods(refused.len()),
            cx.node,
            self.timeout.as_secs(),
            message::without_hints(&message::joined(&seen))
        );
        cx.reporter.remark(cx.step, &text);
        for blocked in refused {
            retry_transient(cx, || async {
                cx.host.kube.delete_pod(&cx.permit()?, &blocked.pod, None).await
            })
            .await?;
        }
        Ok(())
    }

    async fn timed_out(&self, cx: &Context, uids: &BTreeSet<String>, blocked: &[Blocked]) -> StepFailure {
        let left = cx.host.kube.pods().await.unwrap_or_default();
        let terminating = left
            .iter()
            .filter(|pod| {
                uids.contains(&pod.uid) && !blocked.iter().any(|blocked| blocked.pod.uid == pod.uid)
            })
            .map(|pod| format!("the pod {} is still terminating", name(pod)));
        let seen: Vec<String> = blocked.iter().map(Blocked::sentence).chain(terminating).collect();
        let refused = blocked.iter().any(Blocked::is_protected);
        let follows = if refused && self.on_blocked == OnBlocked::Skip {
            "Liftlock uncordons and skips the node, because the plan has the setting `onBlocked: skip`"
        } else {
            "The node stays cordoned"
        };
        let what = format!("the pods of {} to terminate", cx.node);
        let seen = format!(
            "{}. Note: {follows}. Hint: Fix what blocks the pods, then run `liftlock retry {}`",
            sentences(&seen),
            cx.node
        );
        let error = HostError::Timeout { what, limit: self.timeout, seen };
        if refused { StepFailure::Blocked(error) } else { error.into() }
    }
}

/// A pod that cannot be evicted yet.
struct Blocked {
    pod: PodState,
    /// Why the pod cannot be evicted.
    why: String,
    by: Obstacle,
}

/// What keeps a pod on the node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    /// The API server refused the eviction.
    Refusal,
    /// The API server did not answer.
    Outage,
    /// It is not the pod's turn yet.
    Turn,
    /// The pod's Job may finish.
    Job,
}

/// Where each pod has stood so far, by uid: after how many turns it was spared, or `None` if it was
/// its own turn.
#[derive(Default)]
struct Queue(BTreeMap<String, BTreeSet<Option<u32>>>);

impl Queue {
    /// Whether a pod stands where it has not stood before. A return to an earlier place does not
    /// count, because a pod that keeps crashing would then prolong the drain for ever.
    fn has_moved(&mut self, pods: &[PodState], spared: &[SparedPod]) -> bool {
        let mut moved = false;
        for pod in pods {
            let places = self.0.entry(pod.uid.clone()).or_default();
            let place = spared.iter().find(|spared| spared.uid == pod.uid).map(|spared| spared.turns);
            moved |= places.insert(place) && places.len() > 1;
        }
        moved
    }
}

/// Separates the pods that may be evicted from those that must stay for now.
fn without_spared(mut pods: Vec<PodState>, spared: Vec<SparedPod>) -> (Vec<PodState>, Vec<Blocked>) {
    let stays = |SparedPod { uid, why, finishing, .. }| {
        let pod = pods.swap_remove(pods.iter().position(|pod| pod.uid == uid)?);
        Some(Blocked { pod, why, by: if finishing { Obstacle::Job } else { Obstacle::Turn } })
    };
    let staying = spared.into_iter().filter_map(stays).collect();
    (pods, staying)
}

impl Blocked {
    /// Whether the pod stays for the sake of its workload. `onBlocked` applies to such pods.
    fn is_protected(&self) -> bool {
        matches!(self.by, Obstacle::Refusal | Obstacle::Turn)
    }

    /// The pod's name and the reason, as an entry of a list.
    fn entry(&self) -> String {
        format!("{}: {}", name(&self.pod), self.why)
    }

    /// The pod's name and the reason, as a sentence.
    fn sentence(&self) -> String {
        format!("the pod {} could not be evicted. Cause: {}", name(&self.pod), self.why.trim_end_matches('.'))
    }
}

/// The pods that still run on this node. A terminating pod is left out as soon as its sandbox is
/// gone. The drain does not wait until the Pod object is deleted, because that can take another
/// minute: a 1.20 kubelet deletes the object only during its next garbage collection of pod
/// sandboxes.
async fn unfinished(cx: &Context, mut pods: Vec<PodState>) -> HostResult<Vec<PodState>> {
    if pods.iter().any(|pod| pod.terminating) {
        let present = retry_transient(cx, || cx.host.runtime.pods_with_sandboxes()).await?;
        pods.retain(|pod| !pod.terminating || present.contains(&pod.uid));
    }
    Ok(pods)
}

/// Waits until the API server or the container runtime reports that one of these terminating pods
/// has ended.
async fn wait_until_one_ends(cx: &Context, uids: &BTreeSet<String>, limit: Duration) -> HostResult<()> {
    let names: Vec<String> = uids.iter().cloned().collect();
    let by_the_api = cx.host.kube.wait_for_pods_gone(&names, limit);
    let by_the_runtime = async {
        loop {
            cx.host.clock.sleep(POLL_INTERVAL).await;
            let present = retry_transient(cx, || cx.host.runtime.pods_with_sandboxes()).await?;
            if uids.iter().any(|uid| !present.contains(uid)) {
                return Ok(());
            }
        }
    };
    match select(pin!(by_the_api), pin!(by_the_runtime)).await {
        Either::Left((answer, _)) => answer.map(drop),
        Either::Right((answer, _)) => answer,
    }
}

/// Asks for the eviction of each pod. Returns the pods that cannot be evicted yet.
async fn evict(cx: &Context, pods: Vec<PodState>) -> Result<Vec<Blocked>, StepFailure> {
    let mut answers = stream::iter(pods)
        .map(|pod| async move {
            let (why, by) = match cx.host.kube.evict(&cx.permit()?, &pod).await {
                Ok(Eviction::Accepted) => return Ok(None),
                Ok(Eviction::Blocked { message }) => (message, Obstacle::Refusal),
                // An API server on another control plane may be restarting. So after a transient
                // error, retry the eviction until the drain times out.
                Err(error @ HostError::Api { transient: true, .. }) => (error.to_string(), Obstacle::Outage),
                Err(error) => return Err(StepFailure::from(error)),
            };
            Ok(Some(Blocked { pod, why, by }))
        })
        .buffer_unordered(MAX_CONCURRENT_EVICTIONS);
    let mut blocked = Vec::new();
    while let Some(answer) = answers.next().await {
        blocked.extend(answer?);
    }
    Ok(blocked)
}

/// The state of a drain that is waiting for pods: its time limit, the pause before its next
/// attempt, and its last log message.
struct Waiting {
    deadline: Duration,
    next_pause: Duration,
    progress: Progress,
}

impl Waiting {
    fn until(deadline: Duration) -> Self {
        Self { deadline, next_pause: FIRST_PAUSE, progress: Progress::default() }
    }

    fn remaining(&self, now: Duration) -> Duration {
        self.deadline.saturating_sub(now)
    }

    fn pause(&mut self, now: Duration) -> Duration {
        let pause = self.next_pause.min(self.remaining(now));
        self.next_pause = (self.next_pause * 2).min(LONGEST_PAUSE);
        pause
    }

    /// Logs the pods that the drain is still waiting for.
    fn log_progress(&mut self, cx: &Context, now: Duration, left: &[String], blocked: &[Blocked]) {
        let what: Vec<String> = blocked.iter().map(Blocked::entry).collect();
        if !self.progress.is_due(now, &what) {
            return;
        }
        let has = |obstacle| blocked.iter().any(|blocked| blocked.by == obstacle);
        let line = remaining(left, blocked);
        if has(Obstacle::Refusal) || has(Obstacle::Outage) {
            cx.reporter.drain_blocked(cx.step, &line);
        } else if has(Obstacle::Job) {
            cx.reporter.line(cx.step, &line);
        } else {
            cx.reporter.waiting(cx.step, &line);
        }
    }
}

/// Describes the pods that a drain still waits for. The text lists the terminating pods first. Then
/// it lists the pods that cannot be evicted yet, each with the reason.
fn remaining(left: &[String], blocked: &[Blocked]) -> String {
    let is_blocked = |pod: &String| blocked.iter().any(|blocked| name(&blocked.pod) == *pod);
    let terminating: Vec<String> = left.iter().filter(|pod| !is_blocked(pod)).cloned().collect();
    let what: Vec<String> = blocked.iter().map(Blocked::entry).collect();
    let listed =
        |what: &str, pods: &[String]| (!pods.is_empty()).then(|| format!("{what}: {}", some_of(pods)));
    let parts = [
        Some(format!("waiting for {}", counted_pods(left.len()))),
        listed("still terminating", &terminating),
        listed(NOT_EVICTED, &what),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// Whether this machine can have pods. A new machine has no pods until `kubeadm join` has given the
/// kubelet its credentials. So if `kubeadm join` stopped before that point, its rollback has
/// nothing to drain.
async fn is_a_node(cx: &Context) -> HostResult<bool> {
    if cx.host.files.exists(&cx.host.layout.kubelet_kubeconfig()).await? {
        return Ok(true);
    }
    let joining = KUBEADM_JOIN.has_started(cx);
    Ok(!joining && has_cluster_files(cx).await?)
}

/// The pods bound to this node.
async fn pods(cx: &Context) -> HostResult<Vec<PodState>> {
    retry_transient(cx, || cx.host.kube.pods()).await
}

fn name(pod: &PodState) -> String {
    format!("{}/{}", pod.namespace, pod.name)
}

fn counted_pods(count: usize) -> String {
    format!("{count} pod{}", if count == 1 { "" } else { "s" })
}

/// Like [`some_of`], but for entries that are whole sentences. Each entry describes one pod.
fn sentences(entries: &[String]) -> String {
    let shown: Vec<&str> = entries.iter().take(NAMES).map(String::as_str).collect();
    match entries.len().saturating_sub(NAMES) {
        0 => message::joined(&shown),
        more => {
            format!("{}. Note: The drain is blocked by these pods and {more} more", message::joined(&shown))
        }
    }
}

#[async_trait]
impl StepRunner for Drain {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        if !is_a_node(cx).await? {
            return Ok(Observed::Done);
        }
        let node = retry_transient(cx, || cx.host.kube.node()).await?;
        if !node.unschedulable {
            // An operator who uncordons a node after its failed proof wants to go on with it as it is.
            let is_released = RESTORE_SCHEDULABILITY.has_started(cx) && node_proof::has_failed(cx).await?;
            return Ok(if is_released { Observed::Done } else { Observed::Absent });
        }
        let pods = unfinished(cx, pods(cx).await?).await?;
        let empty = pods.iter().all(|pod| self.fate(pod) == Fate::Left);
        Ok(if empty { Observed::Done } else { Observed::Partial })
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        self.displaced.record(cx).await
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        let (clock, half) = (&cx.host.clock, self.timeout / 2);
        let mut deadline = clock.monotonic() + self.timeout;
        self.require_another_node(cx).await?;
        let all = pods(cx).await?;
        let shares_volumes = all.iter().any(|pod| pod.has_claims && self.fate(pod) == Fate::Left);
        let mut going = self.select(cx, all)?;
        going.retain(|pod| !pod.terminating);
        if !retry_transient(cx, || cx.host.kube.node()).await?.unschedulable {
            retry_transient(cx, || async { cx.host.kube.cordon(&cx.permit()?, &cx.plan).await }).await?;
        }
        if !pre.is_null() {
            load_balancers::leave(cx, &self.displaced, half).await?;
            // kubeadm 1.33 restarts the kubelet right before the drain. A Service has no endpoint if
            // one of its pods turns unready while the other one is evicted.
            kubelet::wait_for_first_probes(cx, &going, half).await?;
        }
        if !going.is_empty() {
            controllers::wait_until_services_follow(cx, &going, half).await?;
            // This wait can be longer than the whole time limit, and no workload is to blame for it.
            let began = clock.monotonic();
            service_forwarder::wait_until_reconnected(cx, Evicted::of(&going)).await?;
            deadline += clock.monotonic().saturating_sub(began);
        }
        // The other waits count towards the time limit, but the evictions get at least half of it.
        let deadline = deadline.max(clock.monotonic() + half);
        if cx.timed(TimeSpent::Wait, self.evict_all(cx, deadline)).await? || pre.is_null() {
            return Ok(());
        }
        cx.timed(TimeSpent::Wait, volumes::wait_until_detached(cx, shares_volumes, self.timeout)).await?;
        Ok(self.displaced.wait_for_recovery(cx, DrainPhase::Drained, Displaced::read(pre)?).await?)
    }

    /// Uncordons the node if an annotation on the Node shows that Liftlock cordoned it. Evicted
    /// pods are not moved back.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let is_cordoned = retry_transient(cx, || cx.host.kube.node()).await?.cordoned_by.is_some();
        if is_cordoned && !node_proof::has_failed(cx).await? {
            retry_transient(cx, || async { cx.host.kube.uncordon(&cx.permit()?).await }).await?;
        }
        Ok(())
    }
}
