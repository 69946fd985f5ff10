//! The real `liftlock`: as the coordinator, and as its operator.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::operator::Operator;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use tokio::process::{Child, Command};

/// The unit of processor time in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// The coordinator gets the environment that its package gives it.
const UNIT: &str = include_str!("../../../../../deploy/systemd/liftlock.service");

/// Under this name, the benchmark's program becomes the program in its arguments.
const LAUNCHER: &str = "fleet-launcher";

/// If this process is a launcher, becomes a program that dies with the benchmark, even after `kill -9`.
pub(crate) fn launch() -> Result<()> {
    let mut arguments = std::env::args_os();
    if arguments.next().is_none_or(|name| name != LAUNCHER) {
        return Ok(());
    }
    set_pdeathsig(Signal::SIGKILL)?;
    Err(std::process::Command::new(arguments.next().context("no program")?).args(arguments).exec().into())
}

pub(crate) struct Liftlock {
    pub(crate) program: Utf8PathBuf,
    /// The folder for the state and the logs.
    pub(crate) folder: Utf8PathBuf,
}

/// A running coordinator.
pub(crate) struct Coordinator {
    process: Child,
    pub(crate) url: String,
}

impl Liftlock {
    /// Starts the coordinator, and waits until it is ready.
    pub(crate) async fn serve(&self, address: &str) -> Result<Coordinator> {
        let ready = self.identity().join("coordinator");
        let written = || fs::metadata(&ready).and_then(|file| file.modified()).ok();
        let earlier = written();
        let arguments =
            ["--listen", address, "--name=127.0.0.1", "--state-dir=state", "--config=coordinator.toml"];
        fs::write(self.folder.join("coordinator.toml"), "")?;
        let mut process = self.start("serve", &arguments)?;
        while written() == earlier {
            ensure!(
                process.try_wait()?.is_none(),
                "the coordinator has ended:\n{}",
                self.last_lines("serve")
            );
            tokio::time::sleep(TICK).await;
        }
        Ok(Coordinator { process, url: fs::read_to_string(ready)?.trim().to_owned() })
    }

    pub(crate) async fn operator(&self) -> Result<Operator> {
        Operator::connect(&self.identity()).await
    }

    /// Runs a verb to its successful end.
    pub(crate) async fn run(&self, verb: &str, arguments: &[&str]) -> Result<()> {
        let status = self.start(verb, arguments)?.wait().await?;
        ensure!(status.success(), "`liftlock {verb}` ended with {status}:\n{}", self.last_lines(verb));
        Ok(())
    }

    fn start(&self, verb: &str, arguments: &[&str]) -> Result<Child> {
        let log = File::options().create(true).append(true).open(self.log(verb))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg0(LAUNCHER).arg(&self.program);
        command
            .arg(verb)
            .args(arguments)
            .current_dir(&self.folder)
            .env_clear()
            .env("LIFTLOCK_IDENTITY", self.identity());
        let variables =
            UNIT.lines().filter_map(|line| line.strip_prefix("Environment=")).flat_map(str::split_whitespace);
        command.envs(variables.filter_map(|variable| variable.split_once('=')));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        command.spawn().with_context(|| format!("cannot start {}", self.program))
    }

    fn identity(&self) -> Utf8PathBuf {
        self.folder.join("state/operator")
    }

    fn log(&self, verb: &str) -> Utf8PathBuf {
        self.folder.join(format!("{verb}.log"))
    }

    fn last_lines(&self, verb: &str) -> String {
        let log = fs::read_to_string(self.log(verb)).unwrap_or_default();
        log.lines().skip(log.lines().count().saturating_sub(20)).collect::<Vec<_>>().join("\n")
    }
}

impl Coordinator {
    /// The processor time so far, of all threads and in the kernel too.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        let stat = self.read("stat")?;
        let ticks = stat.split(' ').skip(13).take(2).map(str::parse::<u32>);
        Ok(TICK * ticks.sum::<Result<u32, _>>()?)
    }

    /// A number from `/proc/PID/status`, such as `Threads`.
    pub(crate) fn status(&self, field: &str) -> Result<u64> {
        let status = self.read("status")?;
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().nth(1));
        Ok(value.with_context(|| format!("the coordinator has no {field}"))?.parse()?)
    }

    /// Sends SIGKILL, and waits for the end.
    pub(crate) async fn kill(mut self) -> Result<()> {
        Ok(self.process.kill().await?)
    }

    fn read(&self, file: &str) -> Result<String> {
        let id = self.process.id().context("the coordinator has ended")?;
        Ok(fs::read_to_string(Utf8Path::new("/proc").join(id.to_string()).join(file))?)
    }
}
