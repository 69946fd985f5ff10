//! Tests that an acknowledged commit survives if the power fails or the process is killed.
//!
//! The tests do not really cut the power. Instead, a child process makes commits and acknowledges
//! each one, while ptrace traces all its threads. At each acknowledgement, no file of the store may
//! have unsynced writes.
//!
//! One test checks the method itself: the trace must detect a missing fsync. That test uses a store
//! that calls only sled's `flush`.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "this is a test and the child process that it starts"
)]
#![expect(clippy::disallowed_methods, reason = "this test starts itself as a child process and reads files")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use liftlock_store::{Batch, SledStore, Store};
use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// This environment variable tells the child process which kind of test to run, and in which
/// folder. Its format is `<kind>:<folder>`.
const ORDER: &str = "LIFTLOCK_DURABILITY_CHILD";
const COMMITS: u32 = 50;

fn batch(number: u32) -> Batch {
    let mut batch = Batch::default();
    batch.put("fence".to_owned(), &number).unwrap();
    batch.put(format!("history/{number:020}"), &format!("lease {number} was granted")).unwrap();
    batch
}

/// Opens a store, and returns a function that commits one number to it. The tests call the returned
/// function in a child process. That process acknowledges each commit. If `kind` is `flush-only`,
/// the commit relies only on sled's `flush` for durability.
fn open(kind: &str, folder: &Path) -> Box<dyn Fn(u32)> {
    if kind == "flush-only" {
        let db = sled::Config::new().path(folder).flush_every_ms(None).open().unwrap();
        return Box::new(move |number| {
            db.insert(format!("history/{number:020}"), number.to_be_bytes().as_slice()).unwrap();
            db.flush().unwrap();
        });
    }
    let store = SledStore::open(folder).unwrap();
    Box::new(move |number| store.commit(&batch(number)).unwrap())
}

/// This function tests nothing itself. The tests below run it as a child process.
#[test]
#[ignore = "the other tests start it as a child process"]
fn child_process_of_the_crash_tests() {
    let Ok(order) = std::env::var(ORDER) else { return };
    let (kind, folder) = order.split_once(':').unwrap();
    let folder = Path::new(folder);
    if kind == "killed" {
        let commit = open(kind, folder);
        for number in 1..u32::MAX {
            commit(number);
            println!("\nacknowledged {number}");
        }
    }
    if kind == "full" {
        return fill_up(folder);
    }
    let mut acknowledgements = File::create(folder.with_extension("acknowledged")).unwrap();
    ptrace::traceme().unwrap();
    raise(Signal::SIGSTOP).unwrap();
    let commit = open(kind, folder);
    for number in 1..=COMMITS {
        commit(number);
        acknowledgements.write_all(b"done\n").unwrap();
    }
}

/// Commits until the disk is full. A limit on the size of files simulates the full disk. When the
/// limit is reached, a write fails in the middle.
fn fill_up(folder: &Path) {
    // A write beyond the file size limit also raises SIGXFSZ, which would end the process. Block
    // this signal, so that the write only returns an error.
    let mut limit = SigSet::empty();
    limit.add(Signal::SIGXFSZ);
    limit.thread_block().unwrap();
    let store = SledStore::open(folder).unwrap();
    setrlimit(Resource::RLIMIT_FSIZE, 16 * 1024, 16 * 1024).unwrap();
    let mut numbers = 1..10_000;
    let refused = numbers.find_map(|number| store.commit(&batch(number)).err().map(|error| (number, error)));
    let (number, error) = refused.unwrap();
    println!("\nrefused {number} {error}");
    println!("\nafterwards {}", store.commit(&batch(number)).unwrap_err());
}

fn start(kind: &str, folder: &Path, stdout: Stdio) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "child_process_of_the_crash_tests", "--ignored", "--nocapture"])
        .env(ORDER, format!("{kind}:{}", folder.display()))
        .stdout(stdout)
        .spawn()
        .unwrap()
}

// Invariant: CRASH-6
#[test]
fn written_files_are_synced_before_a_commit_is_acknowledged() {
    let trace = follow("durable");
    assert_eq!(trace.unsynced, BTreeMap::new());
    assert_eq!(trace.acknowledgements, COMMITS);
    assert!(trace.written.contains("db"), "the trace missed the data file: {:?}", trace.written);
}

// Invariant: CRASH-6
#[test]
fn durability_test_detects_a_database_that_never_calls_fsync() {
    let trace = follow("flush-only");
    assert_eq!(trace.acknowledgements, COMMITS);
    let found = trace.unsynced.get("db").copied().unwrap_or(0);
    assert!(found >= COMMITS - 5, "detected at only {found} of {COMMITS} acknowledgements");
}

/// Loads the records of a store, and checks that no acknowledged commit is missing. `last` is the
/// number of the last acknowledged commit. The store may have one more commit, which was stored but
/// not acknowledged.
fn loaded(store: &SledStore, last: u32) -> BTreeMap<String, Vec<u8>> {
    let entries = store.load().unwrap();
    let fence: u32 = std::str::from_utf8(entries.get("fence").unwrap()).unwrap().parse().unwrap();
    assert!(fence == last || fence == last + 1, "{last} was acknowledged, but the store has {fence}");
    entries
}

// Invariant: CRASH-6
#[test]
fn acknowledged_commits_survive_kill_9() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    let mut child = start("killed", &store, Stdio::piped());
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut numbers = lines.filter_map(|line| line.strip_prefix("acknowledged ")?.parse::<u32>().ok());
    let reached = numbers.find(|number| *number == 200).unwrap();
    child.kill().unwrap();
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
    let last = numbers.last().unwrap_or(reached);

    let entries = loaded(&SledStore::open(&store).unwrap(), last);
    for number in 1..=last {
        assert!(entries.contains_key(&format!("history/{number:020}")), "{number} of {last}");
    }
}

#[test]
fn full_disk_causes_an_error_without_losing_acknowledged_commits() {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    let output = start("full", &store, Stdio::piped()).wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let line_after =
        |what: &str| text.lines().find_map(|line| line.strip_prefix(what)).expect(what).to_owned();
    let refused = line_after("refused ");
    let (number, error) = refused.split_once(' ').unwrap();
    assert!(error.contains(&store.display().to_string()) && error.contains("too large"), "{error}");
    assert!(
        line_after("afterwards ").contains("accepts no more changes, because an earlier write failed"),
        "{text}"
    );

    let last: u32 = number.parse::<u32>().unwrap() - 1;
    let reopened = SledStore::open(&store).unwrap();
    loaded(&reopened, last);
    reopened.commit(&batch(last + 2)).unwrap();
}

/// The writes and commits that the test has recorded while it traced a child process.
#[derive(Default)]
struct Trace {
    acknowledgements: u32,
    /// All files of the store that were written.
    written: BTreeSet<String>,
    /// Maps each file of the store to a count. The count says how many commits were acknowledged
    /// while the file had unsynced writes. Files with a count of 0 are left out.
    unsynced: BTreeMap<String, u32>,
    dirty: BTreeSet<String>,
}

impl Trace {
    fn wrote(&mut self, file: String) {
        self.written.insert(file.clone());
        self.dirty.insert(file);
    }

    fn acknowledged(&mut self) {
        self.acknowledgements += 1;
        for file in &self.dirty {
            *self.unsynced.entry(file.clone()).or_default() += 1;
        }
    }
}

/// Starts a child process and traces it with ptrace until it ends. `kind` selects the store that
/// the child uses: `durable` or `flush-only`.
fn follow(kind: &str) -> Trace {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    let process = Pid::from_raw(start(kind, &store, Stdio::null()).id().cast_signed());
    let mut trace = Trace::default();
    // The system call that each thread is currently making. A traced thread stops twice per call:
    // on entry and on exit.
    let mut entered: BTreeMap<Pid, (u64, PathBuf)> = BTreeMap::new();
    let mut known = BTreeSet::new();
    loop {
        // Wait only for processes that this thread started, because other tests have children too.
        let flags = WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD;
        let deliver = match waitpid(None, Some(flags)).unwrap() {
            WaitStatus::Exited(thread, code) if thread == process => {
                assert_eq!(code, 0, "the child failed");
                return trace;
            }
            WaitStatus::Signaled(thread, signal, _) if thread == process => panic!("the child got {signal}"),
            WaitStatus::Exited(..) | WaitStatus::Signaled(..) => continue,
            // Under ptrace, every new thread begins in a stopped state, with the signal `SIGSTOP`.
            WaitStatus::Stopped(thread, Signal::SIGSTOP) if known.insert(thread) => {
                let options = Options::PTRACE_O_TRACECLONE
                    | Options::PTRACE_O_TRACESYSGOOD
                    | Options::PTRACE_O_EXITKILL;
                ptrace::setoptions(thread, options).unwrap();
                (thread, None)
            }
            WaitStatus::Stopped(thread, signal) => (thread, Some(signal)),
            WaitStatus::PtraceSyscall(thread) => {
                let call = ptrace::syscall_info(thread).unwrap();
                if call.op == libc::PTRACE_SYSCALL_INFO_ENTRY {
                    let (number, descriptor) = entry(&call);
                    let path = fs::read_link(format!("/proc/{thread}/fd/{descriptor}")).unwrap_or_default();
                    entered.insert(thread, (number, path));
                } else if let Some((number, path)) = entered.remove(&thread)
                    && succeeded(&call)
                {
                    note(&mut trace, &store, number, &path);
                }
                (thread, None)
            }
            WaitStatus::PtraceEvent(thread, ..) => (thread, None),
            other => panic!("an unexpected stop: {other:?}"),
        };
        ptrace::syscall(deliver.0, deliver.1).unwrap();
    }
}

fn note(trace: &mut Trace, store: &Path, number: u64, path: &Path) {
    let number = libc::c_long::try_from(number).unwrap();
    let writes =
        [libc::SYS_write, libc::SYS_pwrite64, libc::SYS_writev, libc::SYS_pwritev, libc::SYS_ftruncate];
    if writes.contains(&number) && path == store.with_extension("acknowledged") {
        trace.acknowledged();
    }
    let Ok(file) = path.strip_prefix(store).map(|file| file.display().to_string()) else { return };
    if writes.contains(&number) {
        trace.wrote(file);
    } else if [libc::SYS_fsync, libc::SYS_fdatasync].contains(&number) {
        trace.dirty.remove(&file);
    }
}

/// Returns the number and the first argument of the system call that the traced process is
/// entering.
#[expect(unsafe_code, reason = "the kernel returns a union")]
fn entry(call: &libc::ptrace_syscall_info) -> (u64, u64) {
    assert_eq!(call.op, libc::PTRACE_SYSCALL_INFO_ENTRY);
    // SAFETY: the kernel fills the union's field `entry` when `op` is `PTRACE_SYSCALL_INFO_ENTRY`,
    // which the assertion above has checked.
    let entry = unsafe { call.u.entry };
    (entry.nr, entry.args[0])
}

/// Returns whether the traced process has just finished a system call successfully.
#[expect(unsafe_code, reason = "the kernel returns a union")]
fn succeeded(call: &libc::ptrace_syscall_info) -> bool {
    // SAFETY: if `op` is `PTRACE_SYSCALL_INFO_EXIT`, the kernel has filled the field `exit` of the
    // union.
    call.op == libc::PTRACE_SYSCALL_INFO_EXIT && unsafe { call.u.exit }.is_error == 0
}
