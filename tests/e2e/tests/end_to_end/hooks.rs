//! Tests the hooks that run before and after a plan, a pool's upgrade, or a node's upgrade.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use camino::Utf8Path;
use liftlock_fleet::{Fleet, NOTE, Terms};
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_standin::cluster::Shape;
use liftlock_standin::webhook::Webhook;

use crate::{
    LIMIT, Printed, TO, apply_document, document, ends, fails_with, history, is_at, node, raised,
    restart_agent, restart_coordinator, run, run_with, see, small_fleet, until, until_reason,
};

/// Returns an `UpgradePlan` document with these hooks.
fn with_hooks(hooks: &str) -> String {
    document(&format!("  hooks:\n{hooks}"))
}

/// Returns a script for the hook named `note`. Each time the script starts, it appends a line to a
/// file. It then waits as long as a file named `hold` exists.
fn note(fleet: &Fleet) -> String {
    let folder = fleet.folder();
    format!(
        "#!/bin/sh\necho \"$LIFTLOCK_MOMENT $LIFTLOCK_NODE\" >> {folder}/calls\nwhile [ -e {folder}/hold ]; do sleep 0.05; done\n"
    )
}

/// Writes a program that everybody may run.
pub(crate) fn write_program(path: &Utf8Path, script: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, script).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Configures the coordinator's hook named `note`, so that it runs `script`. Also allows
/// `UpgradePlan` documents to use `urls` as hooks.
async fn configure_note(fleet: &mut Fleet, script: &str, urls: &[&str]) {
    let program = fleet.folder().join("note");
    write_program(&program, script);
    fleet
        .reconfigure_coordinator(&format!("hook-urls = {urls:?}\n[hooks.note]\ncommand = [\"{program}\"]\n"))
        .await
        .unwrap();
}

/// Starts a cluster in which each node's configuration has a hook named `note`. The hook's program
/// does not exist yet.
async fn fleet_with_hooks() -> Fleet {
    Fleet::start_on(&Shape::new(1, 2), Terms { hooks: true, ..Terms::default() }).await.unwrap()
}

/// Writes `script` to every node, as the program that the hook `note` runs.
pub(super) fn write_on_nodes(fleet: &Fleet, script: &str) {
    for machine in fleet.cluster.machines() {
        write_program(&machine.tree.at(NOTE), script);
    }
}

async fn called(fleet: &Fleet, times: usize) {
    see("the hook's call", || calls(fleet).len() >= times).await;
}

fn calls(fleet: &Fleet) -> Vec<String> {
    let calls = fs::read_to_string(fleet.folder().join("calls")).unwrap_or_default();
    calls.lines().map(str::to_owned).collect()
}

// Invariant: HOOK-1
#[tokio::test]
async fn hook_interrupted_by_a_coordinator_crash_is_called_again() {
    let mut fleet = small_fleet().await;
    let script = note(&fleet);
    let webhook = Webhook::start().unwrap();
    let url = &webhook.url;
    configure_note(&mut fleet, &script, &[url]).await;
    let text = with_hooks(&format!(
        "    beforePlan: [{{url: \"{url}\"}}]\n    beforeNode: [{{name: note, on: coordinator}}]\n    afterNode: [{{name: \
         note}}]\n    afterPlan: [{{url: \"{url}\"}}]\n"
    ));
    run_with(&fleet, &["plan", "-f", "-"], &text)
        .await
        .must_contain(&["The coordinator calls the `beforeNode` hooks: note"]);
    let hold = fleet.folder().join("hold");
    fs::write(&hold, "").unwrap();
    apply_document(&fleet, &text).await;
    let waits = "waits for the hook `note` (which runs before the work on node cp1)";
    let waiting = until_reason(&fleet, waits).await;
    assert_eq!(
        (waiting.phase(), node(&waiting, "cp1").phase()),
        (RolloutPhase::Running, NodePhase::Prepared)
    );
    called(&fleet, 1).await;
    restart_coordinator(&mut fleet).await;
    fs::remove_file(&hold).unwrap();
    raised(&fleet, TO).await;
    let received = tokio::time::timeout(LIMIT, webhook.notifications(2)).await.unwrap().unwrap();
    let moments: Vec<&str> = received.iter().filter_map(|body| body["moment"].as_str()).collect();
    assert_eq!(
        (moments, received[1]["outcome"].as_str()),
        (vec!["before-plan", "after-plan"], Some("raised"))
    );
    let expected =
        ["cp1", "w1", "w2"].map(|node| [format!("before-node {node}"), format!("after-node {node}")]);
    let expected: Vec<String> =
        std::iter::once("before-node cp1".to_owned()).chain(expected.concat()).collect();
    assert_eq!(calls(&fleet), expected, "the interrupted hook is called twice, every other one once");
    let kinds: Vec<String> = history(&fleet).await.into_iter().map(|event| event.kind).collect();
    let granted = kinds.iter().position(|kind| kind == "lease-granted").unwrap();
    assert_eq!(kinds[..granted].iter().filter(|kind| *kind == "hook-succeeded").count(), 2);
}

// Invariant: HOOK-3
/// The coordinator is killed while a hook is running. After its restart, the coordinator stops the
/// hook's process, and then calls the hook again.
#[tokio::test]
async fn restarted_coordinator_stops_a_leftover_hook_process() {
    let mut fleet = small_fleet().await;
    let folder = fleet.folder();
    let script = format!(
        "#!/bin/sh\necho $$ >> {folder}/calls\nwhile [ -e {folder}/hold ]; do sleep 0.05; done\necho ended >> {folder}/calls\n"
    );
    configure_note(&mut fleet, &script, &[]).await;
    let hold = fleet.folder().join("hold");
    fs::write(&hold, "").unwrap();
    let text = with_hooks("    beforePlan: [{name: note}]\n");
    apply_document(&fleet, &text).await;
    called(&fleet, 1).await;
    fleet.kill_coordinator().unwrap();
    let first = calls(&fleet)[0].clone();
    // Check the command line to see whether the hook still runs. A zombie process still has a
    // folder in /proc, but its command line is empty.
    let runs = || fs::read(format!("/proc/{first}/cmdline")).is_ok_and(|command| !command.is_empty());
    assert!(runs(), "the hook outlives the coordinator");
    fleet.start_coordinator().await.unwrap();
    called(&fleet, 2).await;
    assert!(!runs(), "two calls run at the same time");
    fs::remove_file(&hold).unwrap();
    raised(&fleet, TO).await;
    assert_eq!(calls(&fleet).iter().filter(|line| *line == "ended").count(), 1, "{:?}", calls(&fleet));
}

#[tokio::test]
async fn failed_hook_blocks_the_rollout_until_the_hook_is_removed() {
    let mut fleet = small_fleet().await;
    let unknown = with_hooks("    beforeNode: [{name: note}]\n");
    fails_with(&fleet, 3, &["plan", "-f", "-"], &unknown).await.must_contain(&[
        "unknown-hook",
        "the hook `note` in `spec.hooks.beforeNode[0]` is not defined on the coordinator",
        "/etc/liftlock/coordinator.toml",
    ]);
    let webhook = Webhook::start().unwrap();
    fleet.reconfigure_coordinator(&format!("hook-urls = [{:?}]\n", webhook.url)).await.unwrap();
    webhook.answer_with(503);
    let text = with_hooks(&format!("    afterNode: [{{url: \"{}\"}}]\n", webhook.url));
    apply_document(&fleet, &text).await;
    let fails = "after the work on node cp1) has failed. Cause: ";
    let held = until_reason(&fleet, fails).await;
    held.reason.must_contain(&["503 Service Unavailable instead of 2xx: as it was told."]);
    assert!(!held.reason.contains("T0"), "{}", held.reason);
    assert_eq!(node(&held, "w1").phase(), NodePhase::Prepared);
    run(&fleet, &["status"])
        .await
        .must_contain(&["after the work on node cp1) has failed (since ", "). Cause: "]);
    let without = text.split("  hooks:").next().unwrap();
    run_with(&fleet, &["edit", "-f", "-"], without).await;
    raised(&fleet, TO).await;
}

// Invariant: HOOK-1
#[tokio::test]
async fn node_hook_keeps_running_when_the_agent_restarts() {
    let mut fleet = fleet_with_hooks().await;
    let text =
        with_hooks("    beforeNode: [{name: note, on: node}]\n    afterNode: [{name: note, on: node}]\n");
    fails_with(&fleet, 3, &["plan", "-f", "-"], &text).await.must_contain(&[
        "hook-refused",
        "the hook `note` in `spec.hooks.beforeNode` cannot be run on cp1. Cause: the hook's program",
        "is missing. Note: The same applies to w1, w2. Hint: Install the program",
    ]);
    write_on_nodes(&fleet, &note(&fleet));
    let unknown = with_hooks("    beforeNode: [{name: other, on: node}]\n");
    fails_with(&fleet, 3, &["plan", "-f", "-"], &unknown).await.must_contain(&[
        "unknown-hook",
        "`other` in `spec.hooks.beforeNode` is not defined on cp1. Note: That node has these hooks: note",
        "agent.toml",
    ]);
    let hold = fleet.folder().join("hold");
    fs::write(&hold, "").unwrap();
    apply_document(&fleet, &text).await;
    until(&fleet, "the hook to run", |rollout| is_at(rollout, "cp1", "run-hooks-before")).await;
    called(&fleet, 1).await;
    restart_agent(&mut fleet, "cp1").await;
    let sealed = with_hooks("    afterNode: [{name: note, on: node}]\n");
    fails_with(&fleet, 3, &["edit", "-f", "-"], &sealed).await.must_contain(&["spec.hooks.beforeNode"]);
    fs::remove_file(&hold).unwrap();
    raised(&fleet, TO).await;
    let expected =
        ["cp1", "w1", "w2"].map(|node| [format!("before-node {node}"), format!("after-node {node}")]);
    assert_eq!(calls(&fleet), expected.concat(), "the hook of the killed agent is not called again");
}

// Invariant: CRASH-9
#[tokio::test]
async fn hook_that_prints_forever_is_stopped_before_the_disk_is_full() {
    let fleet = fleet_with_hooks().await;
    write_on_nodes(&fleet, "#!/bin/sh\nexec yes\n");
    let text = with_hooks("    beforeNode: [{name: note, on: node, timeoutSeconds: 3600}]\n");
    apply_document(&fleet, &text).await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    node(&halted, "cp1").failure.must_contain(&["its output would have filled the disk"]);
    assert!(node(&halted, "cp1").connected);
}
