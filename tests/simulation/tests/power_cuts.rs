//! Tests power cuts during writes to disk. The agent writes its journal, its fencing token and the
//! backups of its node. The coordinator writes its store.
//!
//! A power cut may follow any write. For each such moment, the tests build the possible states of
//! the disk. For each state, the code that wrote the data must read it back according to these
//! rules:
//! - No acknowledged record is lost.
//! - No partial record is accepted.
//! - No partial backup has the name of a complete backup.
//!
//! The tests record real system calls: a child process of the test makes the writes on a real file
//! system.

#![expect(clippy::disallowed_methods, reason = "this test starts itself as a child")]

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::{Captured, Context, Reporter, TimeSpent};
use liftlock_agent_engine::fence::Fence;
use liftlock_agent_engine::journal::{Header, Journal};
use liftlock_agent_engine::recovery::{Journals, LeaseAction};
use liftlock_agent_engine::step::Observed;
use liftlock_agent_engine::transition::{End, Event, Spent, State as LeaseState};
use liftlock_agent_host::lease::Lease;
use liftlock_agent_host::{Host, Layout};
use liftlock_agent_linux::LocalDisk;
use liftlock_agent_linux::system::RealFiles;
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::resources::Resources;
use liftlock_agent_steps as steps;
use liftlock_model::{Shape, Twin};
use liftlock_proto::name::FencingToken;
use liftlock_proto::plan::{Purpose, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;
use liftlock_simulation::powercut::disk::Mixture;
use liftlock_simulation::powercut::trace::{acknowledgements, wait_to_be_followed};
use liftlock_simulation::powercut::{Recording, State, record};
use liftlock_store::{Batch, SledStore, Store};
use liftlock_testing::scratch;
use serde_json::json;

/// The environment variable that tells the child process what to write and where, as
/// `<kind>:<folder>`.
const ORDER: &str = "LIFTLOCK_POWER_CUT_CHILD";
const PLAN: &str = "p-0123456789ab";

/// This function is not a test. The other tests in this file run it in a child process and trace
/// its writes.
#[test]
#[ignore = "the other tests start it as a child"]
fn child_process_of_the_crash_tests() {
    let Ok(order) = std::env::var(ORDER) else { return };
    let (kind, folder) = order.split_once(':').unwrap();
    let folder = Path::new(folder);
    let mut acknowledgements = File::create(acknowledgements(folder)).unwrap();
    let mut acknowledge = |what: &str| acknowledgements.write_all(format!("{what}\n").as_bytes()).unwrap();
    match kind {
        "journal" => write_journals(folder, &mut acknowledge),
        "store" => write_store(folder, &mut acknowledge),
        "restarted-store" => write_restarted_store(folder, &mut acknowledge),
        "flush-only" => write_unsynced_store(folder, &mut acknowledge),
        "backup" => write_backup(folder, &mut acknowledge),
        other => panic!("unknown kind of child: {other}"),
    }
}

/// Runs a child process that writes to a new folder, and records these writes.
fn recorded(kind: &str) -> Recording {
    let scratch = scratch::folder().unwrap();
    let folder = scratch.path().join("disk");
    std::fs::create_dir(&folder).unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "child_process_of_the_crash_tests", "--ignored", "--nocapture"]);
    command.env(ORDER, format!("{kind}:{}", folder.display())).stdout(Stdio::null());
    let recording = record(&mut command, &folder).unwrap();
    assert!(recording.calls.len() > 20, "{:?}", recording.calls);
    recording
}

fn utf8(path: &Path) -> &Utf8Path {
    Utf8Path::from_path(path).unwrap()
}

// Tests of the agent's journal and fencing token.

/// The fencing tokens of two consecutive leases.
const TOKENS: [u64; 2] = [7, 8];

fn header(token: u64) -> Header {
    let steps = vec![Step::EtcdSnapshot {}, Step::RestoreSchedulability {}];
    let (node, plan) = ("cp1".parse().unwrap(), PLAN.parse().unwrap());
    Header::new(node, plan, "0123456789ab".to_owned(), FencingToken(token), Purpose::Raise, steps)
}

fn events() -> Vec<Event> {
    let spent = Spent::default();
    let started = |index, attempt| Event::Started { index, attempt, pre: json!("as it was") };
    // Make these records longer than one disk block. The test can then simulate a disk that writes
    // the later blocks of a record before the first block.
    let ended = Event::Ended(End { failure: Some("no".repeat(900)), lease_ms: 1, spent, blocked: false });
    let failed = |index| Event::Failed { index, failure: "no room".repeat(200), spent };
    vec![
        started(0, 1),
        failed(0),
        started(0, 2),
        Event::Succeeded { index: 0, spent },
        started(1, 1),
        failed(1),
        ended,
    ]
}

fn fence(folder: &Utf8Path) -> Fence {
    Fence::open(Arc::new(LocalDisk), folder.join("fence")).unwrap()
}

fn journals(folder: &Utf8Path) -> Journals {
    Journals::new(Arc::new(LocalDisk), folder.join("journal"), "cp1".parse().unwrap()).unwrap()
}

fn begin(folder: &Utf8Path, token: u64) -> Box<Journal> {
    match journals(folder).begin(header(token)).unwrap() {
        LeaseAction::Run(journal) => journal,
        LeaseAction::Ended(end) => panic!("lease {token} has ended: {end:?}"),
    }
}

fn write_journals(folder: &Path, acknowledge: &mut dyn FnMut(&str)) {
    let folder = utf8(folder);
    wait_to_be_followed().unwrap();
    for token in TOKENS {
        fence(folder).admit(FencingToken(token)).unwrap();
        acknowledge(&format!("fence {token}"));
        let mut journal = begin(folder, token);
        acknowledge(&format!("begun {token}"));
        for event in events() {
            journal.append(1, &event).unwrap();
            acknowledge(&format!("event {token}"));
        }
        journals(folder).close(&PLAN.parse().unwrap(), FencingToken(token)).unwrap();
        acknowledge(&format!("closed {token}"));
    }
}

/// The state of the lease after its first `count` events.
fn lease_after(journal: &Journal, count: usize) -> Option<LeaseState> {
    let steps = journal.header().steps.iter().map(Step::name);
    let mut state = LeaseState::new(Purpose::Raise, steps, journal.header().inherited.clone()).unwrap();
    for event in events().get(..count)? {
        state = state.after(event).unwrap();
    }
    Some(state)
}

fn check_journals(state: &State) {
    let (folder, name) = (state.restored().unwrap(), state.name());
    let folder = utf8(folder.path());
    let acknowledged = |what: &str, token: u64| {
        let wanted = format!("{what} {token}");
        state.acknowledged.iter().filter(|entry| **entry == wanted).count()
    };
    let highest = fence(folder).highest().0;
    let admitted = TOKENS.into_iter().filter(|token| acknowledged("fence", *token) > 0).max().unwrap_or(0);
    let next = TOKENS.into_iter().find(|token| *token > admitted).unwrap_or(admitted);
    assert!(
        highest == admitted || highest == next,
        "{name}: the fence has {highest}, after {admitted} was acknowledged"
    );

    let held = journals(folder).held().unwrap_or_else(|error| panic!("{name}: {error}"));
    let Some(journal) = held else {
        let open = TOKENS.into_iter().find(|token| {
            acknowledged("begun", *token) > 0 && acknowledged("event", *token) < events().len()
        });
        return assert_eq!(open, None, "{name}: lease {open:?} is lost");
    };
    let token = journal.header().token.0;
    assert_eq!(acknowledged("closed", token), 0, "{name}: lease {token} was closed and is open again");
    assert!(token <= highest, "{name}: lease {token} started, but the fence has {highest}");
    let count = acknowledged("event", token);
    let possible: Vec<LeaseState> =
        [count, count + 1].iter().filter_map(|count| lease_after(&journal, *count)).collect();
    assert!(
        possible.contains(journal.state()),
        "{name}: {count} events were acknowledged: {:?}",
        journal.state()
    );
    if token == TOKENS[1] {
        let captured: &Captured = journal.state().captured();
        assert!(captured.contains_key("etcd-snapshot"), "{name}: what lease 7 captured is lost");
    }
    // The recovered journal must be usable: it either accepts the next event, or reports how the
    // lease ended.
    match journals(folder).begin(header(token)).unwrap_or_else(|error| panic!("{name}: {error}")) {
        LeaseAction::Ended(_) => {}
        LeaseAction::Run(mut journal) => {
            let at = possible.iter().position(|state| state == journal.state()).unwrap();
            journal.append(2, &events()[count + at]).unwrap_or_else(|error| panic!("{name}: {error}"));
        }
    }
}

// Invariant: CRASH-3
#[test]
fn journal_records_and_fencing_tokens_survive_a_power_cut() {
    // The journal requires a file system that persists appended bytes in the order in which they
    // were written. On other file systems, a power cut may leave a journal that is reported as
    // damaged.
    let states = Recording { appended_in_order: true, ..recorded("journal") }.states(20, 4000);
    assert!(states.len() > 100, "{} states", states.len());
    states.iter().for_each(check_journals);
}

// Tests of the coordinator's store.

const COMMITS: u32 = 24;

/// The changes of one commit. Every third commit is large, so that sled starts new segments and
/// reuses old ones.
fn batch(number: u32) -> Batch {
    let mut batch = Batch::default();
    batch.put("fence".to_owned(), &number).unwrap();
    batch.put(format!("history/{number:05}"), &format!("lease {number} was granted")).unwrap();
    if number.is_multiple_of(3) {
        for key in 0..24 {
            batch.put(format!("rollout/{key}"), &format!("{number} {}", "x".repeat(5000))).unwrap();
        }
    }
    batch
}

fn write_store(folder: &Path, acknowledge: &mut dyn FnMut(&str)) {
    wait_to_be_followed().unwrap();
    let store = SledStore::open(folder).unwrap();
    acknowledge("opened");
    for number in 1..=COMMITS {
        store.commit(&batch(number)).unwrap();
        acknowledge("committed");
    }
}

/// Writes commits to the store, and reopens the store before each commit. Opening a changed store
/// makes sled write more data than any other operation. Each of these writes is one more point at
/// which the test can simulate a power cut.
fn write_restarted_store(folder: &Path, acknowledge: &mut dyn FnMut(&str)) {
    wait_to_be_followed().unwrap();
    for number in 1..=4 {
        SledStore::open(folder).unwrap().commit(&batch(number)).unwrap();
        acknowledge("committed");
    }
}

/// Writes commits to sled and calls only `flush` after each commit. Unlike the coordinator's store,
/// this function does not make the commits durable. The power cut test must detect this flaw.
fn write_unsynced_store(folder: &Path, acknowledge: &mut dyn FnMut(&str)) {
    wait_to_be_followed().unwrap();
    let db = sled::Config::new().path(folder).flush_every_ms(None).open().unwrap();
    acknowledge("opened");
    for number in 1..=COMMITS {
        let mut writes = sled::Batch::default();
        for (key, value) in batch(number).writes() {
            writes.insert(key, value);
        }
        db.apply_batch(writes).unwrap();
        db.flush().unwrap();
        acknowledge("committed");
    }
}

/// Checks that the store contains every acknowledged commit and no partial commit, and that it
/// accepts a new commit.
fn store_is_whole(state: &State) -> Result<(), String> {
    let folder = state.restored().unwrap();
    let acknowledged = state.acknowledged.iter().filter(|entry| *entry == "committed").count();
    let store = SledStore::open(folder.path()).map_err(|error| error.to_string())?;
    let entries = store.load().map_err(|error| error.to_string())?;
    let number = |bytes: &[u8]| std::str::from_utf8(bytes).ok()?.parse::<u32>().ok();
    let found = entries.get("fence").and_then(|bytes| number(bytes)).unwrap_or(0);
    let acknowledged = u32::try_from(acknowledged).unwrap();
    if found != acknowledged && found != acknowledged + 1 {
        return Err(format!("{acknowledged} commits were acknowledged, but the store has {found}"));
    }
    let mut expected = std::collections::BTreeMap::new();
    for number in 1..=found {
        expected.extend(batch(number).writes().map(|(key, value)| (key.to_owned(), value.to_vec())));
    }
    if entries != expected {
        return Err(format!("some of the {found} commits are incomplete"));
    }
    store.commit(&batch(found + 1)).map_err(|error| format!("the store refuses the next commit: {error}"))
}

// Invariant: CRASH-6
/// No acknowledged commit may be lost, and the store must never contain a partial commit.
#[test]
fn stored_commits_survive_a_power_cut() {
    let states = recorded("store").states(3, 200);
    assert!(states.len() > 100, "{} states", states.len());
    for state in &states {
        store_is_whole(state).unwrap_or_else(|why| panic!("{}: {why}", state.name()));
    }
}

#[test]
fn database_loses_no_transactions_if_the_power_fails_during_startup() {
    let states = recorded("restarted-store").states(3, 600);
    assert!(states.iter().any(|state| state.has_file(".generating")), "no state has an interrupted start");
    let failures: Vec<String> = states
        .iter()
        .filter_map(|state| Some(format!("{}: {}", state.name(), store_is_whole(state).err()?)))
        .collect();
    assert!(failures.is_empty(), "{} of {}:\n{}", failures.len(), states.len(), failures.join("\n"));
}

// Invariant: CRASH-6
#[test]
fn power_cut_test_detects_a_store_that_never_syncs() {
    let recording = recorded("flush-only");
    let last = recording.state(recording.calls.len(), Mixture::Nothing);
    assert_eq!(last.acknowledged.len(), 1 + usize::try_from(COMMITS).unwrap());
    let folder = last.restored().unwrap();
    let found = std::fs::metadata(folder.path().join("db")).map_or(0, |status| status.len());
    assert_eq!(found, 0, "sled synced a part of the file");
}

// Tests of a node's backups.

const FROM: KubernetesVersion = KubernetesVersion::new(1, 30, 4);

struct Quiet;

impl Reporter for Quiet {
    fn line(&self, _: &str, _: &str) {}

    fn spent(&self, _: TimeSpent, _: std::ops::Range<Duration>) {}
}

/// A node that is simulated in memory, except that its files are real files below `root`.
fn node(root: &Utf8Path) -> Host {
    let twin = Twin::new(Shape { control_planes: 1, workers: 0, version: FROM, offered: FROM });
    let layout = Layout { root: root.to_owned(), state_dir: root.join("var/lib/liftlock") };
    Host { files: Arc::new(RealFiles::new(layout.clone())), layout, ..twin.host("cp1") }
}

fn context(host: &Host, step: &Step) -> Context {
    Context {
        host: host.clone(),
        node: "cp1".parse().unwrap(),
        plan: PLAN.parse().unwrap(),
        step: step.name(),
        lease: Arc::new(Lease::new(FencingToken(7), Duration::MAX)),
        captured: Arc::new(Captured::new()),
        reporter: Arc::new(Quiet),
    }
}

fn backup_steps() -> [Step; 2] {
    [Step::EtcdSnapshot {}, Step::BackUpNode { role: Role::FirstControlPlane }]
}

/// Runs a step unless its check shows that it is already done. The engine does the same.
fn carry(host: &Host, step: &Step) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (runner, cx) = (steps::runner(step, &Resources::default()).unwrap(), context(host, step));
        if runner.check(&cx).await.unwrap() != Observed::Done {
            let pre = runner.capture(&cx).await.unwrap();
            runner.run(&cx, &pre).await.unwrap();
            assert_eq!(runner.check(&cx).await.unwrap(), Observed::Done, "{}", step.name());
        }
    });
}

/// Writes the files that the node has before the backup.
fn furnish(root: &Path) {
    let twin = Twin::new(Shape { control_planes: 1, workers: 0, version: FROM, offered: FROM });
    let world = twin.world();
    for (path, file) in world.machine("cp1").unwrap().disk.files() {
        let path = root.join(path.trim_start_matches('/'));
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, &file.content).unwrap();
    }
}

/// Returns the simulated node's root folder, which is next to `folder`. `folder` itself holds the
/// node's backups, and the test records every change to it.
fn node_of(folder: &Path) -> Utf8PathBuf {
    utf8(folder).with_file_name("node")
}

fn write_backup(folder: &Path, acknowledge: &mut dyn FnMut(&str)) {
    let root = node_of(folder);
    furnish(root.as_std_path());
    std::os::unix::fs::symlink(folder, root.join("etc/kubernetes/tmp")).unwrap();
    let host = node(&root);
    wait_to_be_followed().unwrap();
    for step in backup_steps() {
        carry(&host, &step);
        acknowledge(step.name());
    }
}

fn check_backup(state: &State) {
    let (scratch, name) = (scratch::folder().unwrap(), state.name());
    let root = utf8(scratch.path()).join("node");
    furnish(root.as_std_path());
    let tmp = root.join("etc/kubernetes/tmp");
    std::fs::create_dir(&tmp).unwrap();
    state.restore(tmp.as_std_path()).unwrap();
    let host = node(&root);
    let [snapshot, back_up] = backup_steps();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let found = runtime.block_on(async {
        let found =
            Backup::find(&context(&host, &back_up)).await.unwrap_or_else(|error| panic!("{name}: {error}"));
        if let Some(found) = &found {
            found.verify(&host).await.unwrap_or_else(|error| panic!("{name}: incomplete backup: {error}"));
        }
        let cx = context(&host, &snapshot);
        let proven = steps::runner(&snapshot, &Resources::default()).unwrap().check(&cx).await;
        let proven = proven.unwrap_or_else(|error| panic!("{name}: {error}"));
        let acknowledged = state.acknowledged.iter().any(|entry| entry == snapshot.name());
        assert!(
            proven == Observed::Done || !acknowledged,
            "{name}: the snapshot was acknowledged, but is {proven:?}"
        );
        found
    });
    let acknowledged = state.acknowledged.iter().any(|entry| entry == back_up.name());
    assert!(found.is_some() || !acknowledged, "{name}: the backup is lost");
    for step in backup_steps() {
        carry(&host, &step);
    }
}

// Invariant: BACKUP-2
/// An unfinished backup must never look complete after a power cut.
#[test]
fn finished_backups_survive_a_power_cut() {
    let states = recorded("backup").states(2, 150);
    assert!(states.len() > 100, "{} states", states.len());
    states.iter().for_each(check_backup);
}
