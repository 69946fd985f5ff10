//! Runs the demo: upgrades a cluster, kills an agent in the middle, and checks the result.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::proofs;
use liftlock_fleet::{Fleet, Terms};
use liftlock_proto::plan::{Plan, Role};
use liftlock_proto::v1::{GetRequest, NodePhase, Rollout, RolloutNode, RolloutPhase};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::node::Delays;

use crate::cluster::{add_shop, end};
use crate::narrator::Narrator;
use crate::report::{Check, NodeReport, Recovered, Report, seconds};

// The help text of `liftlock playground` lists these two versions as the defaults.
pub(super) const FROM: KubernetesVersion = KubernetesVersion::new(1, 35, 3);
pub(super) const TO: KubernetesVersion = KubernetesVersion::new(1, 36, 2);
/// The node whose agent the demo kills.
const KILLED: &str = "cp2";
/// The node that an operator has cordoned before the upgrade.
const CORDONED: &str = "w2";

/// The agent that was killed, and its lease.
struct Killed {
    step: String,
    token: u64,
}

pub(super) async fn run(narrator: &Narrator, delays: Delays) -> Result<Report> {
    // Build the programs before the timer starts, so that the demo's reported duration excludes the
    // build.
    narrator.line("Building the programs, if they are not built yet");
    Binaries::find()?;
    let start = Instant::now();
    narrator.heading("Starting a simulated cluster of 3 control planes and 3 workers");
    let shape = Shape { version: FROM, offered: vec![TO], delays, ..Shape::new(3, 3) };
    let mut fleet =
        Fleet::without_agents_on(&shape, Terms { without_detour: true, ..Terms::default() }).await?;
    add_shop(&fleet.cluster).await?;
    fleet.cluster.cordon(CORDONED, true);
    narrator.line(&format!(
        "  Each node is a folder with its own programs, and runs {FROM}.\n  \
         An app has 2 replicas, of which 1 must stay ready. An operator has cordoned {CORDONED}."
    ));

    narrator.heading("Starting the real coordinator and 6 real agents");
    let nodes = fleet.nodes();
    for node in &nodes {
        fleet.start_agent(node).await?;
    }
    let mut operator = fleet.operator().await?;
    operator.wait_for_facts(&nodes, Duration::from_mins(1)).await.with_context(|| fleet.end_of_logs())?;
    narrator.line(&format!(
        "  The coordinator listens at {}.\n  \
         Each agent has enrolled with a one-time token, and has reported its node's facts over mutual TLS.",
        fleet.url()
    ));

    narrator.heading(&format!("liftlock apply {TO}"));
    let raise = Instant::now();
    let to = TO.to_string();
    fleet.cli(&["apply", &to, "--yes", "--detach"]).await?.success()?;
    let between = Point::KubeadmBetweenRenames("kube-apiserver".to_owned());
    let fault = Fault::arm(&fleet.cluster.machine(KILLED)?.tree, &between, &Action::Pause)?;
    let (rollout, killed) =
        follow(narrator, &mut fleet, &fault).await.with_context(|| fleet.end_of_logs())?;
    let raise_s = raise.elapsed().as_secs_f64();

    let history = operator.history().await?;
    let killed = killed.context(
        "the agent was not killed, because kubeadm did not replace the manifest of kube-apiserver",
    )?;
    let leases = proofs::leases_by_node(&history).remove(KILLED).unwrap_or_default();
    let runs = kubeadm_runs(&fleet, KILLED)?;
    let resumed = leases == [killed.token] && runs == 1;
    let checks = vec![
        Check::of(proofs::everything_runs(&fleet, TO)),
        Check::of(if resumed {
            Ok(format!(
                "{KILLED} was upgraded under one lease (fencing token {}), and kubeadm ran only once",
                killed.token
            ))
        } else {
            Err(anyhow::anyhow!(
                "{KILLED} must have one lease and one run of kubeadm, but had the leases {leases:?} and {runs} runs"
            ))
        }),
        Check::of(proofs::only_cordoned(&fleet, &[CORDONED])),
        Check::of(proofs::backups_are_whole(&fleet)),
        Check::of(proofs::holds_are_back(&fleet)),
        Check::of(proofs::one_lease_at_a_time(&history)),
        Check::of(app_was_there(&fleet)),
    ];
    let nodes = rollout.nodes.iter().map(node_report).collect();
    let left_behind = end(fleet);
    Ok(Report {
        ok: checks.iter().all(|check| check.ok) && left_behind.is_empty(),
        wall_s: start.elapsed().as_secs_f64(),
        raise_s,
        from: FROM.to_string(),
        to,
        nodes,
        recovered: Recovered { node: KILLED.to_owned(), killed_at: killed.step, resumed },
        max_concurrent_leases: proofs::most_leases_at_once(&history),
        checks,
        left_behind,
    })
}

/// What the demo has printed so far.
#[derive(Default)]
struct Progress {
    /// The number of nodes whose progress line was printed. The demo upgrades the nodes one after
    /// the other.
    nodes: usize,
    /// The number of steps that are already printed on the current node's progress line.
    steps: usize,
    killed: Option<Killed>,
}

/// Follows the rollout to its end, and kills one agent while the rollout runs.
async fn follow(narrator: &Narrator, fleet: &mut Fleet, fault: &Fault) -> Result<(Rollout, Option<Killed>)> {
    let mut operator = fleet.operator().await?;
    let mut stream = operator.client.watch(GetRequest::default()).await?.into_inner();
    let mut progress = Progress::default();
    let mut looks = tokio::time::interval(Duration::from_millis(10));
    let mut last: Option<Rollout> = None;
    narrator
        .line("  All nodes download packages and images at the same time. Nothing else changes on them yet.");
    loop {
        tokio::select! {
            message = stream.message() => {
                let rollout = message?.context("the coordinator stopped reporting the rollout before its end")?;
                print_nodes(narrator, &mut progress, &rollout)?;
                match rollout.phase() {
                    RolloutPhase::Raised => return Ok((rollout, progress.killed)),
                    RolloutPhase::Halted | RolloutPhase::Aborted => bail!("the rollout halted: {}", rollout.reason),
                    _ => last = Some(rollout),
                }
            }
            // At each tick, check whether a program has reached the injected fault. Do not move
            // this check into the branch's `if` guard: `select!` would then repeat the check only
            // when the coordinator sends a message.
            _ = looks.tick(), if progress.killed.is_none() => {
                if !fault.was_reached() {
                    continue;
                }
                let node = last.iter().flat_map(|rollout| &rollout.nodes).find(|node| node.name == KILLED);
                let node = node.context("the agent cannot be killed, because its node has no lease")?;
                kill(narrator, fleet, node)?;
                progress.killed = Some(Killed { step: node.step.clone(), token: node.fencing_token });
                fault.disarm()?;
                fleet.start_agent(KILLED).await?;
                narrator.relief("kubeadm continues in its own systemd unit. The restarted agent finds out which steps are complete, and continues.");
            }
        }
    }
}

fn print_nodes(narrator: &Narrator, progress: &mut Progress, rollout: &Rollout) -> Result<()> {
    let plan =
        Plan::try_from(rollout.plan.clone().context("the coordinator sent a rollout without its plan")?)?;
    for (index, (node, planned)) in rollout.nodes.iter().zip(&plan.nodes).enumerate() {
        if index + 1 < progress.nodes || node.step_number == 0 {
            continue;
        }
        if index == progress.nodes {
            if progress.nodes == 0 {
                narrator.line("  Then the nodes are upgraded one after the other, each under its own lease:");
            }
            narrator.node(&node.name);
            (progress.nodes, progress.steps) = (index + 1, 0);
        }
        let raised = node.phase() == NodePhase::Raised;
        let reached = if raised { planned.steps.len() } else { usize::try_from(node.step_number)? };
        for step in planned.steps.iter().take(reached).skip(progress.steps) {
            narrator.step(step.name());
        }
        if raised && progress.steps <= planned.steps.len() {
            narrator.node_done(&format!("✔ {:.1} s", lease_seconds(node)));
            progress.steps = usize::MAX;
        }
        progress.steps = progress.steps.max(reached);
    }
    Ok(())
}

/// Kills the agent while kubeadm is replacing the manifest of kube-apiserver. At this moment,
/// kubeadm has removed the old manifest and has not written the new one yet.
fn kill(narrator: &Narrator, fleet: &mut Fleet, node: &RolloutNode) -> Result<()> {
    let machine = fleet.cluster.machine(&node.name)?;
    ensure!(
        !machine.tree.manifest("kube-apiserver").exists(),
        "kubeadm has not removed the manifest of kube-apiserver"
    );
    let units = machine.systemd.running_units();
    let kubeadm = units
        .iter()
        .find(|unit| unit.contains("kubeadm"))
        .context("kubeadm does not run in a systemd unit")?;
    let pid = machine.systemd.main_pid(kubeadm).context("the systemd unit of kubeadm has no process")?;
    narrator.alarm(&format!(
        "Killing the agent of {} (SIGKILL) while kubeadm is replacing kube-apiserver.yaml. The file is \
         missing.",
        node.name
    ));
    fleet.kill_agent(&node.name)?;
    let machine = fleet.cluster.machine(&node.name)?;
    ensure!(machine.systemd.main_pid(kubeadm) == Some(pid), "kubeadm ended when its agent was killed");
    Ok(())
}

/// How many times kubeadm has upgraded this node's static pods. The function counts the folders
/// that kubeadm leaves behind, one for each run.
fn kubeadm_runs(fleet: &Fleet, node: &str) -> Result<usize> {
    let folder = fleet.cluster.machine(node)?.tree.at("/etc/kubernetes/tmp");
    let names = folder.read_dir_utf8()?.flatten();
    Ok(names.filter(|entry| entry.file_name().starts_with("kubeadm-backup-manifests-")).count())
}

fn app_was_there(fleet: &Fleet) -> Result<String> {
    let lowest = fleet.cluster.lowest_ready("shop").context("the app was never ready")?;
    ensure!(lowest >= 1, "the app had no ready replica for some time");
    Ok(format!("the app always had at least {lowest} ready replica{}", if lowest == 1 { "" } else { "s" }))
}

fn lease_seconds(node: &RolloutNode) -> f64 {
    node.timings.map_or(0.0, |timings| seconds(timings.lease_ms))
}

fn node_report(node: &RolloutNode) -> NodeReport {
    let timings = node.timings.unwrap_or_default();
    let spent = timings.child_ms + timings.wait_ms + timings.snapshot_ms;
    NodeReport {
        name: node.name.clone(),
        role: Role::try_from(node.role).map_or("unknown", Role::name),
        lease_s: seconds(timings.lease_ms),
        child_s: seconds(timings.child_ms),
        overhead_s: seconds(timings.lease_ms.saturating_sub(spent)),
    }
}
