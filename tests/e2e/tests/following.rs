//! Tests that `liftlock apply` keeps showing a rollout's progress after the coordinator restarts.
//! Also tests that Ctrl-C ends the command.

#![expect(clippy::disallowed_methods, reason = "a test reads what a program printed")]

use std::time::Duration;

use anyhow::{Result, ensure};
use camino::Utf8PathBuf;
use liftlock_fleet::Fleet;
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::Process;
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::cluster::Shape;
use nix::sys::signal::Signal;

const LIMIT: Duration = Duration::from_mins(2);

/// A small test cluster and a running `liftlock apply`. The command writes the rollout's progress
/// to a log.
struct Followed {
    fleet: Fleet,
    apply: Process,
    log: Utf8PathBuf,
}

impl Followed {
    async fn until_the_first_lease() -> Result<Self> {
        let fleet = Fleet::start(&Shape::new(1, 1)).await?;
        let identity = fleet.operator_identity();
        let arguments =
            ["apply", "v1.31.2", "--yes", "--accept", "api-outage", "--accept", "drain-only-node"];
        let log = fleet.folder().join("apply.log");
        let binaries = Binaries::find()?;
        let arguments = [["--identity", identity.as_str()].as_slice(), &arguments].concat();
        let apply = Process::start(binaries, &binaries.liftlock, &arguments, &[], &log)?;
        let mut followed = Self { fleet, apply, log };
        followed.until_it_prints("granted").await?;
        Ok(followed)
    }

    fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    async fn until_it_prints(&mut self, text: &str) -> Result<()> {
        let end = tokio::time::Instant::now() + LIMIT;
        while !self.output().contains(text) {
            let waiting = self.apply.runs() && tokio::time::Instant::now() < end;
            ensure!(
                waiting,
                "`liftlock apply` did not print {text:?}: {}\n{}",
                self.output(),
                self.fleet.end_of_logs()
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}

#[tokio::test]
async fn apply_command_keeps_showing_progress_after_the_coordinator_restarts() {
    let mut followed = Followed::until_the_first_lease().await.unwrap();
    followed.fleet.kill_coordinator().unwrap();
    followed.until_it_prints("lost the connection to the coordinator").await.unwrap();
    followed.fleet.start_coordinator().await.unwrap();
    let code = followed.apply.ended(LIMIT).await.unwrap();
    let output = followed.output();
    assert_eq!(code, Some(0), "{output}\n{}", followed.fleet.end_of_logs());
    assert!(
        output.contains("reconnected to the coordinator")
            && output.contains("upgraded: every node runs v1.31.2"),
        "{output}"
    );
}

#[tokio::test]
async fn ctrl_c_stops_liftlock_apply_but_not_the_rollout() {
    let mut followed = Followed::until_the_first_lease().await.unwrap();
    followed.apply.signal(Signal::SIGINT).unwrap();
    let code = followed.apply.ended(LIMIT).await.unwrap();
    let output = followed.output();
    assert_eq!(code, Some(130), "{output}");
    assert!(output.contains("The rollout continues") && !output.contains("every node runs"), "{output}");
    let mut operator = followed.fleet.operator().await.unwrap();
    let rollout = operator.watch_to_the_end(LIMIT).await.unwrap();
    assert_eq!(rollout.phase(), RolloutPhase::Raised, "{}", followed.fleet.end_of_logs());
}
