//! Tests `cargo demo --hold`. The commands that it prints must work in another terminal. The demo
//! must leave nothing behind when it ends.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::operator::Operator;
use liftlock_fleet::process::{self, Process};
use liftlock_proto::v1::{NodePhase, Rollout, RolloutPhase};
use liftlock_testing::scratch;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::{LIMIT, Printed, see};

const DEMO: &str = env!("CARGO_BIN_EXE_demo");

/// Runs a shell script, as a user would in a second terminal. Panics if the script fails.
async fn shell(script: &str) -> String {
    let output = process::run(Utf8Path::new("/bin/sh"), &["-c", script], &[]).await.unwrap();
    output.success().unwrap().stdout
}

/// Returns the `/proc` folder of each child of the process `pid`.
fn children(pid: u32) -> Vec<Utf8PathBuf> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let children = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    children.collect::<String>().split_whitespace().map(|child| Utf8Path::new("/proc").join(child)).collect()
}

#[tokio::test]
async fn demo_prints_working_commands_and_cleans_up_on_sigterm() {
    let own = scratch::folder().unwrap();
    let own = Utf8Path::from_path(own.path()).unwrap();
    let (screen, temporary) = (own.join("screen"), own.join("tmp"));
    std::fs::create_dir(&temporary).unwrap();
    let binaries = Binaries::find().unwrap();
    let programs = binaries.liftlock.parent().unwrap();
    let environment = [("TMPDIR", temporary.as_str()), ("LIFTLOCK_BIN_DIR", programs.as_str())];
    let arguments = ["--hold", "--pace", "0.4"];
    let mut demo = Process::start(binaries, Utf8Path::new(DEMO), &arguments, &environment, &screen).unwrap();
    let printed = || std::fs::read_to_string(&screen).unwrap();
    see("the last line", || printed().contains("Ctrl-C in this terminal") || !demo.runs()).await;

    let text = printed();
    let line = text.lines().find(|line| line.starts_with("export ")).unwrap_or_else(|| panic!("{text}"));
    let commands: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("  liftlock ")).collect();
    let [_, nodes, plan, apply, _, rollback, ..] = commands[..] else { panic!("{text}") };
    let liftlock = async |command: &str| shell(&format!("{line}\nliftlock {command}")).await;

    let known: Vec<Value> = serde_json::from_str(&liftlock(&format!("{nodes} -o json")).await).unwrap();
    let mut names: Vec<&str> = known.iter().map(|node| node["name"].as_str().unwrap()).collect();
    names.sort_unstable();
    assert_eq!(names, ["cp1", "cp2", "cp3", "n1", "w1", "w2"]);
    assert!(known.iter().all(|node| node["connected"] == true), "{known:#?}");

    let fails = text.lines().find(|line| line.starts_with("  touch ")).unwrap_or_else(|| panic!("{text}"));
    shell(&format!("{fails}\n{}", fails.replace("touch", "rm"))).await;
    // Kill the coordinator first, and then an agent. The demo restarts an agent only after the
    // coordinator answers again. So a restarted agent proves that the coordinator is back. `count`
    // is the expected number of processes: each of the six agents has two processes.
    for (program, count) in [("liftlock", 1), ("liftlock-agent", 12)] {
        let runs = |process: &Utf8PathBuf| {
            std::fs::read_to_string(process.join("comm")).is_ok_and(|name| name.trim() == program)
        };
        let running = || children(demo.id()).into_iter().filter(runs).collect::<Vec<_>>();
        let killed = running().remove(0);
        let pid = killed.file_name().unwrap().parse().unwrap();
        kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
        see("the restart of the program", || !killed.exists() && running().len() == count).await;
    }
    let connected = async {
        while liftlock("nodes -o json").await.contains("\"connected\": false") {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(LIMIT, connected).await.unwrap();
    liftlock(plan).await.must_contain(&["cp1", "w2", "v1.36.2"]);
    liftlock(&format!("{apply} --yes")).await;
    let identity = shell(&format!("{line}\nprintf %s \"$LIFTLOCK_IDENTITY\"")).await;
    let mut operator = Operator::connect(Utf8Path::new(&identity)).await.unwrap();
    let soaks = |rollout: &Rollout| rollout.reason.contains("the soak time");
    operator.watch_until("the pause after the first worker", LIMIT, soaks).await.unwrap();
    liftlock(rollback).await;
    operator
        .watch_until("the rollback of a node", LIMIT, |rollout| {
            let leased = rollout.nodes.iter().any(|node| node.phase() == NodePhase::Leased);
            rollout.phase() == RolloutPhase::RollingBack && leased
        })
        .await
        .unwrap();

    let children = children(demo.id());
    assert!(children.len() >= 7, "the coordinator and six agents run: {children:?}");
    demo.signal(Signal::SIGTERM).unwrap();
    assert_eq!(demo.ended(LIMIT).await.unwrap(), Some(0), "{}", printed());
    let left: Vec<_> = children.iter().filter(|process| process.exists()).collect();
    assert!(left.is_empty(), "{left:?}");
    assert_eq!(std::fs::read_dir(&temporary).unwrap().count(), 0, "{}", printed());
}

#[tokio::test]
async fn installed_playground_runs_the_commands_of_the_readme() {
    let own = scratch::folder().unwrap();
    let own = Utf8Path::from_path(own.path()).unwrap();
    let (screen, temporary) = (own.join("screen"), own.join("tmp"));
    std::fs::create_dir(&temporary).unwrap();
    let binaries = Binaries::find().unwrap();
    let (arguments, environment) = (["playground", "--pace", "0.4"], [("TMPDIR", temporary.as_str())]);
    let mut playground =
        Process::start(binaries, &binaries.liftlock, &arguments, &environment, &screen).unwrap();
    let printed = || std::fs::read_to_string(&screen).unwrap();
    see("the last line", || printed().contains("Ctrl-C in this terminal") || !playground.runs()).await;
    let text = printed();
    let line = text.lines().find(|line| line.starts_with("export ")).unwrap_or_else(|| panic!("{text}"));
    let readme = include_str!("../../../../README.md");
    for (command, more, expected) in [
        ("liftlock check 1.36", "", "nothing that prevents this upgrade"),
        ("liftlock plan 1.36", "--rehearse", "starts on a copy of the data"),
        ("liftlock apply 1.36", "--yes", "keep their old expiry"),
        ("liftlock undo", "--yes", "undone: the cluster runs v1.35.3 again"),
        (
            "liftlock maintain --runtime 2.1 --system-updates --reboot if-needed --renew-certificates",
            "--yes",
            "done: ",
        ),
        ("liftlock maintain", "w1 --reboot always --yes", "done: "),
    ] {
        assert!(readme.contains(command), "{command}");
        shell(&format!("{line}\n{command} {more}")).await.must_contain(&[expected]);
    }
    let again = shell(&format!("{line}\n! liftlock maintain --runtime 2.1 --dry-run 2>&1")).await;
    again.must_contain(&["no selected node needs this maintenance"]);
    playground.signal(Signal::SIGTERM).unwrap();
    assert_eq!(playground.ended(LIMIT).await.unwrap(), Some(0), "{}", printed());
    assert_eq!(std::fs::read_dir(&temporary).unwrap().count(), 0, "{}", printed());
}

#[tokio::test]
async fn demo_says_what_to_do_if_its_programs_cannot_be_built() {
    let arguments = ["--unset=LIFTLOCK_BIN_DIR", "CARGO=false", DEMO, "--hold"];
    let output = process::run(Utf8Path::new("/usr/bin/env"), &arguments, &[]).await.unwrap();
    assert_eq!(output.code, 1, "{}", output.stdout);
    output.stderr.must_contain(&["the programs cannot be built", "then try again"]);
}
