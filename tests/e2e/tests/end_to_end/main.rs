//! End-to-end tests: the real coordinator, agents and command line on stand-in clusters.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]

mod addons;
mod backups;
mod bad_input;
mod blocked;
mod bundle;
mod catalogue;
mod check;
mod coordinator_backup;
mod dnf;
mod doctor;
mod documents;
mod forecast;
mod fuzzed;
mod gates;
mod health;
mod holds;
mod hooks;
mod install;
mod interruptions;
mod logs;
mod marks;
mod monitoring;
mod on_call;
mod operators;
mod package_sources;
mod page;
mod paths;
mod plans;
mod playground;
mod protection;
mod quoted_secrets;
mod redeploy;
mod replace;
mod resource;
mod rollback;
mod screen;
mod security;
mod sparing;
mod surge;
mod undo;
mod upgrade;
mod upgrade_agents;
mod workers;

use std::time::Duration;

use camino::Utf8PathBuf;
use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::{HistoryEvent, NodePhase, Policy, Rollout, RolloutNode, RolloutPhase};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::{Cluster, Shape};
use liftlock_standin::controllers::Workload;
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::node::NodeTree;
use liftlock_standin::packages::Dpkg;
use serde_json::Value;

/// The version that a test cluster runs by default before its upgrade.
const FROM: KubernetesVersion = KubernetesVersion::new(1, 30, 4);

/// The default target version of the tests' upgrades.
const TO: KubernetesVersion = KubernetesVersion::new(1, 31, 2);

/// The arguments of `liftlock plan` for the tests' default upgrade.
const PLAN: [&str; 4] = ["plan", "v1.31.2", "--accept", "api-outage"];

/// Arguments for `liftlock apply`. With these arguments, the command starts the tests' default
/// upgrade and exits without waiting for the upgrade to finish.
const APPLY: [&str; 6] = ["apply", "v1.31.2", "--accept", "api-outage", "--yes", "--detach"];

/// The option that does the same as [`despite_halts`].
const DESPITE_HALTS: [&str; 2] = ["--accept", "drain-will-halt"];

/// How long a rollout may take on a machine that is busy with other tests.
const LIMIT: Duration = Duration::from_mins(3);

/// A cluster of one control plane and two workers. Its API is unavailable during a part of the
/// upgrade, so a test must accept the gate `api-outage`.
async fn small_fleet() -> Fleet {
    Fleet::start(&Shape::new(1, 2)).await.unwrap()
}

/// Starts a cluster that runs the version `from`. The cluster's package repository also offers the
/// version `to`.
async fn fleet_between(from: KubernetesVersion, to: KubernetesVersion, shape: Shape) -> Fleet {
    Fleet::start(&Shape { version: from, offered: vec![to], ..shape }).await.unwrap()
}

/// A cluster at v1.29.9. Its upgrade to the default target version has two stops: [`FROM`] and
/// [`TO`].
fn two_stops(control_planes: usize, workers: usize) -> Shape {
    let version = KubernetesVersion::new(1, 29, 9);
    Shape { version, offered: vec![FROM, TO], ..Shape::new(control_planes, workers) }
}

/// The policy for a small fleet. It accepts the gate `api-outage`, so the upgrade starts even
/// though the API will be unavailable for a while.
fn policy() -> Policy {
    accepting(&["api-outage"])
}

/// The policy for a cluster with one control plane and one worker. It accepts two gates:
/// `api-outage` and `drain-only-node`.
fn policy_for_one_worker() -> Policy {
    accepting(&["api-outage", "drain-only-node"])
}

/// A policy that allows the upgrade even if these gates are closed.
fn accepting(rules: &[&str]) -> Policy {
    let accepted = rules.iter().map(|&rule| rule.to_owned()).collect();
    Policy { drain_timeout_seconds: 60, accepted, ..Policy::default() }
}

/// Lets the rollout start although the forecast says that it will halt at a drain.
fn despite_halts(mut policy: Policy) -> Policy {
    policy.accepted.push("drain-will-halt".to_owned());
    policy
}

/// An `UpgradePlan` document with the tests' default target and policy. `fields` is added to its
/// spec.
fn document(fields: &str) -> String {
    format!(
        "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nspec:\n  toVersion: v1.31.2\n  policy:\n    accepted: \
         [api-outage]\n    drainTimeoutSeconds: 60\n{fields}"
    )
}

/// Runs a command that must succeed, and returns its standard output.
async fn run(fleet: &Fleet, arguments: &[&str]) -> String {
    run_with(fleet, arguments, "").await
}

/// Like [`run`], but with a text on the command's standard input.
async fn run_with(fleet: &Fleet, arguments: &[&str], input: &str) -> String {
    match fleet.cli_with_input(arguments, input).await.unwrap().success() {
        Ok(output) => output.stdout,
        Err(error) => panic!("{arguments:?}: {error:#}\n{}", fleet.end_of_logs()),
    }
}

/// Runs a command that must succeed, and returns its output as JSON.
async fn run_json(fleet: &Fleet, arguments: &[&str]) -> Value {
    serde_json::from_str(&run(fleet, &[arguments, &["-o", "json"]].concat()).await).unwrap()
}

/// Runs a command that must fail with this exit code, and returns its standard error.
async fn fails(fleet: &Fleet, code: i32, arguments: &[&str]) -> String {
    fails_with(fleet, code, arguments, "").await
}

/// Like [`fails`], but with a text on the command's standard input.
async fn fails_with(fleet: &Fleet, code: i32, arguments: &[&str], input: &str) -> String {
    let output = fleet.cli_with_input(arguments, input).await.unwrap();
    assert_eq!(output.code, code, "{arguments:?}: {}{}", output.stdout, output.stderr);
    output.stderr
}

/// Assertions about the output of a program.
trait Printed {
    /// Fails unless the text has all of these parts.
    fn must_contain(&self, parts: &[&str]);
}

impl Printed for str {
    #[track_caller]
    fn must_contain(&self, parts: &[&str]) {
        for part in parts {
            assert!(self.contains(part), "{part:?} is missing in: {self}");
        }
    }
}

/// Starts the tests' default upgrade with `policy`.
async fn apply(fleet: &Fleet, policy: Policy) -> Rollout {
    apply_to(fleet, TO, policy).await
}

/// Starts an upgrade to another version.
async fn apply_to(fleet: &Fleet, version: KubernetesVersion, policy: Policy) -> Rollout {
    fleet.operator().await.unwrap().apply(&version.to_string(), policy).await.unwrap()
}

/// Starts the upgrade that a document describes.
async fn apply_document(fleet: &Fleet, document: &str) {
    run_with(fleet, &["apply", "-f", "-", "--yes", "--detach"], document).await;
}

/// Follows the rollout until it ends or halts, and checks that the rollout is then in `phase`.
async fn ends(fleet: &Fleet, phase: RolloutPhase) -> Rollout {
    let mut operator = fleet.operator().await.unwrap();
    match operator.watch_to_the_end(LIMIT).await {
        Ok(rollout) if rollout.phase() == phase => rollout,
        Ok(rollout) => {
            panic!("{:?} instead of {phase:?}: {}\n{}", rollout.phase(), rollout.reason, fleet.end_of_logs())
        }
        Err(error) => panic!("{error:#}\n{}", fleet.end_of_logs()),
    }
}

/// Follows the rollout until a condition holds.
async fn until(fleet: &Fleet, what: &str, condition: impl FnMut(&Rollout) -> bool) -> Rollout {
    let mut operator = fleet.operator().await.unwrap();
    match operator.watch_until(what, LIMIT, condition).await {
        Ok(rollout) => rollout,
        Err(error) => panic!("{error:#}\n{}", fleet.end_of_logs()),
    }
}

/// Follows the rollout until its `reason` contains `text`. The reason says why the rollout waits
/// or has halted.
async fn until_reason(fleet: &Fleet, text: &str) -> Rollout {
    until(fleet, &format!("the reason {text:?}"), |rollout| rollout.reason.contains(text)).await
}

/// Follows the rollout until a node is in this phase.
async fn until_node(fleet: &Fleet, name: &str, phase: NodePhase) -> Rollout {
    until(fleet, &format!("{name} to be {phase:?}"), |rollout| node(rollout, name).phase() == phase).await
}

/// Starts the default test upgrade, and makes it fail while it drains the node `name`. The nodes
/// before `name` in the plan are upgraded successfully.
async fn fails_at_the_drain_of(fleet: &Fleet, name: &str) {
    fleet.cluster.add_unmanaged_pod("debug", name);
    apply(fleet, despite_halts(policy())).await;
    let rollout = ends(fleet, RolloutPhase::Halted).await;
    let failed = node(&rollout, name);
    assert_eq!((failed.phase(), failed.step.as_str()), (NodePhase::Failed, "drain"), "{}", rollout.reason);
}

/// Rolls the whole cluster back.
async fn roll_back_cluster(fleet: &Fleet) {
    run(fleet, &["rollback", "--cluster"]).await;
    ends(fleet, RolloutPhase::RolledBack).await;
}

/// Waits until the rollout has ended, and checks the result. For example, every node must have the
/// Kubernetes version `version` and have complete backups.
async fn raised(fleet: &Fleet, version: KubernetesVersion) -> Rollout {
    let rollout = ends(fleet, RolloutPhase::Raised).await;
    proofs::everything_runs(fleet, version).unwrap();
    proofs::holds_are_back(fleet).unwrap();
    proofs::backups_are_whole(fleet).unwrap();
    proofs::one_lease_at_a_time(&history(fleet).await).unwrap();
    proofs::nobody_is_marked(fleet).await.unwrap();
    rollout
}

/// The node with this name in a rollout.
fn node<'a>(rollout: &'a Rollout, name: &str) -> &'a RolloutNode {
    rollout.nodes.iter().find(|node| node.name == name).unwrap()
}

/// Whether the node `name` holds a lease and is at `step`.
fn is_at(rollout: &Rollout, name: &str, step: &str) -> bool {
    let node = node(rollout, name);
    node.phase() == NodePhase::Leased && node.step == step
}

/// All events in the coordinator's history, oldest first.
async fn history(fleet: &Fleet) -> Vec<HistoryEvent> {
    fleet.operator().await.unwrap().history().await.unwrap()
}

/// The fencing tokens of a node's leases.
async fn leases_of(fleet: &Fleet, node: &str) -> Vec<u64> {
    proofs::leases_by_node(&history(fleet).await).remove(node).unwrap_or_default()
}

/// The events of one kind in the coordinator's history, oldest first.
async fn events(fleet: &Fleet, kind: &str) -> Vec<HistoryEvent> {
    history(fleet).await.into_iter().filter(|event| event.kind == kind).collect()
}

/// The name of the operator who started each rollout, oldest rollout first.
async fn appliers(fleet: &Fleet) -> Vec<String> {
    events(fleet, "plan-applied").await.into_iter().map(|event| event.operator).collect()
}

/// Kills an agent and starts it again.
async fn restart_agent(fleet: &mut Fleet, node: &str) {
    fleet.kill_agent(node).unwrap();
    fleet.start_agent(node).await.unwrap();
}

/// Kills the coordinator and starts it again.
async fn restart_coordinator(fleet: &mut Fleet) {
    fleet.kill_coordinator().unwrap();
    fleet.start_coordinator().await.unwrap();
}

/// Waits until a node's agent is connected. If `connected` is false, waits until the agent is
/// disconnected instead.
async fn until_connected(fleet: &Fleet, name: &str, connected: bool) -> Rollout {
    let what = format!("the agent of {name} to {}", if connected { "connect" } else { "disconnect" });
    until(fleet, &what, |rollout| node(rollout, name).connected == connected).await
}

/// The files of a node.
fn tree(fleet: &Fleet, node: &str) -> NodeTree {
    fleet.cluster.machine(node).unwrap().tree.clone()
}

/// The version of a node's kubeadm package.
fn kubeadm_package(fleet: &Fleet, node: &str) -> String {
    Dpkg::read(&tree(fleet, node)).unwrap().get("kubeadm").unwrap().version.clone()
}

/// All files and folders below a folder.
fn below(folder: Utf8PathBuf) -> Vec<Utf8PathBuf> {
    let mut found = Vec::new();
    let mut left = vec![folder];
    while let Some(folder) = left.pop() {
        for entry in folder.read_dir_utf8().unwrap() {
            let path = entry.unwrap().into_path();
            if path.is_dir() {
                left.push(path.clone());
            }
            found.push(path);
        }
    }
    found
}

/// Makes the stand-in programs on `node` pause when they reach `point`.
fn pause_at(fleet: &Fleet, node: &str, point: &Point) -> Fault {
    Fault::arm(&tree(fleet, node), point, &Action::Pause).unwrap()
}

/// Waits until a stand-in program has reached the point at which `fault` is injected.
async fn reached(fleet: &Fleet, fault: &Fault) {
    if let Err(error) = fault.reached(LIMIT).await {
        panic!("{error:#}\n{}", fleet.end_of_logs());
    }
}

/// Starts the tests' default upgrade, and waits until a stand-in program on `node` pauses at
/// `point`.
async fn upgrade_until(fleet: &Fleet, node: &str, point: &Point) -> Fault {
    let fault = pause_at(fleet, node, point);
    apply(fleet, policy()).await;
    reached(fleet, &fault).await;
    fault
}

/// Runs the workload `shop`, and waits until all of its pods are ready.
async fn add_shop(fleet: &Fleet, replicas: usize) {
    fleet.cluster.add_workload(Workload {
        name: "shop".to_owned(),
        namespace: "default".to_owned(),
        replicas,
        image: "example.com/shop:1".to_owned(),
        on_control_planes: false,
    });
    let ready = |cluster: &Cluster| cluster.lowest_ready("shop") == Some(replicas);
    fleet.cluster.wait_for("the pods of the app shop", Duration::from_secs(20), ready).await.unwrap();
}

/// Counts the pods of the workload `shop` on this node.
fn shops_on(fleet: &Fleet, node: &str) -> usize {
    fleet.cluster.containers(node).iter().filter(|container| container.name == "shop").count()
}

/// The members of etcd.
fn members(fleet: &Fleet) -> Vec<String> {
    fleet.cluster.etcd.members().into_iter().map(|member| member.name).collect()
}

/// Waits until `condition` is true. Use this function for conditions that the rollout's status does
/// not show.
async fn see(what: &str, mut condition: impl FnMut() -> bool) {
    let end = tokio::time::Instant::now() + LIMIT;
    while !condition() {
        assert!(tokio::time::Instant::now() < end, "{what} did not happen within {LIMIT:?}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Returns everything that `liftlock status` prints, even if the command fails. The command fails
/// if there is no rollout, but it still reports refused `UpgradePlan` documents.
async fn status(fleet: &Fleet) -> String {
    let status = fleet.cli(&["status"]).await.unwrap();
    status.stdout + &status.stderr
}

/// If `shown` is true, waits until `text` appears in `liftlock status`. Otherwise waits until it
/// disappears.
async fn until_status(fleet: &Fleet, text: &str, shown: bool) {
    let end = tokio::time::Instant::now() + LIMIT;
    while status(fleet).await.contains(text) != shown {
        let in_time = tokio::time::Instant::now() < end;
        assert!(in_time, "`status` shows {text:?}: {}\n{}", !shown, fleet.end_of_logs());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
