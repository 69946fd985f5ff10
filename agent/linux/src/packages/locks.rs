//! Waits while another process holds one of the package manager's locks.
//!
//! apt itself waits only for dpkg's lock (`DPkg::Lock::Timeout`). Every version of apt up to 3.1
//! fails at once if another process has locked its package lists or archives. `apt-daily` takes
//! these locks twice a day. dpkg and zypper also fail at once if their lock is taken. dnf waits for
//! its lock.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::outputs::Origin;
use liftlock_agent_host::{Bounds, Commands, HostError, HostResult, Limits, Lines, Silent};
use liftlock_proto::argv::Argv;
use tokio::time::Instant;

/// How long to wait for a package manager's lock. This is long enough for `apt-daily` to download
/// all updates.
const LOCK_TIMEOUT: Duration = Duration::from_mins(15);
/// How long a query waits for the package manager's lock. The time is short, because the
/// coordinator waits only one minute for the agent's answer when it makes a plan.
const QUERY_LOCK_TIMEOUT: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_secs(3);

/// Runs commands, and repeats a command that failed because of a lock. Repeating is safe, because
/// such a command has changed nothing.
pub(super) struct WaitingForLocks {
    commands: Arc<dyn Commands>,
    patience: Duration,
    pause: Duration,
}

impl WaitingForLocks {
    pub(super) fn new(commands: Arc<dyn Commands>) -> Self {
        Self { commands, patience: LOCK_TIMEOUT, pause: PAUSE }
    }

    pub(super) fn for_queries(commands: Arc<dyn Commands>) -> Self {
        Self { patience: QUERY_LOCK_TIMEOUT, ..Self::new(commands) }
    }

    /// Waits for a command of an earlier agent process, which may take longer than any wait for a lock.
    pub(super) async fn until_idle(&self, lines: &dyn Lines) -> HostResult<()> {
        self.commands.until_idle(&|unit| lines.line(&format!("waiting for {unit} to end"))).await
    }

    /// Like [`Commands::read`], but waits for locks. zypper needs its lock for queries too.
    pub(super) async fn read(&self, argv: &Argv, limit: Duration) -> HostResult<String> {
        let mut wait = Wait::new(self, &Silent);
        loop {
            let answer = self.commands.read(argv, limit).await;
            match held(&answer) {
                Some(lock) => wait.pause(lock).await?,
                None => return answer,
            }
        }
    }

    /// Like [`Commands::run`], but waits for locks.
    pub(super) async fn run(
        &self,
        permit: &Permit,
        unit: &str,
        argv: &Argv,
        bounds: &Bounds,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let mut wait = Wait::new(self, lines);
        loop {
            let ended = self.commands.run(permit, unit, argv, bounds, &wait.lines()).await;
            match held(&ended) {
                Some(lock) => wait.pause(lock).await?,
                None => return ended,
            }
        }
    }

    /// Like [`Commands::run_undisturbing`], but waits and retries while another program holds a
    /// lock of the package manager.
    pub(super) async fn run_undisturbing(
        &self,
        unit: &str,
        argv: &Argv,
        limits: Limits,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        let mut wait = Wait::new(self, lines);
        loop {
            let ended = self.commands.run_undisturbing(unit, argv, limits, &wait.lines()).await;
            match held(&ended) {
                Some(lock) => wait.pause(lock).await?,
                None => return ended,
            }
        }
    }

    /// Like [`Commands::upgrade_agent`], but waits while another process holds the package
    /// manager's lock.
    pub(super) async fn upgrade_agent(&self, idle: &Idle, argv: &Argv, limits: Limits) -> HostResult<()> {
        let mut wait = Wait::new(self, &Silent);
        loop {
            let ended = self.commands.upgrade_agent(idle, argv, limits).await;
            match held(&ended) {
                Some(lock) => wait.pause(lock).await?,
                None => return ended,
            }
        }
    }
}

/// The state of one command while it waits for a package manager's locks.
struct Wait<'a> {
    terms: &'a WaitingForLocks,
    lines: &'a dyn Lines,
    since: Instant,
    /// The lines that earlier attempts of the command have printed. A later attempt does not report
    /// these lines again.
    printed_earlier: BTreeSet<String>,
    printed_now: Mutex<BTreeSet<String>>,
}

impl<'a> Wait<'a> {
    fn new(terms: &'a WaitingForLocks, lines: &'a dyn Lines) -> Self {
        Self {
            terms,
            lines,
            since: Instant::now(),
            printed_earlier: BTreeSet::new(),
            printed_now: Mutex::default(),
        }
    }

    fn lines(&self) -> DedupLines<'_> {
        DedupLines {
            lines: self.lines,
            printed_earlier: &self.printed_earlier,
            printed_now: &self.printed_now,
        }
    }

    /// Prints a message that another process holds `lock`, and then waits briefly. Fails if the
    /// time limit has passed.
    async fn pause(&mut self, lock: String) -> HostResult<()> {
        if self.since.elapsed() >= self.terms.patience {
            return Err(HostError::Timeout {
                what: "another package manager to finish".to_owned(),
                limit: self.terms.patience,
                seen: lock,
            });
        }
        self.printed_earlier.append(self.printed_now.get_mut().unwrap_or_else(PoisonError::into_inner));
        let line = format!("waiting for another package manager to finish: {lock}");
        if !self.printed_earlier.contains(&line) {
            // Also write the line to the log. Package queries run during planning too, and nobody
            // sees their output at that stage.
            tracing::info!("{line}");
            self.lines.line(&line);
            self.printed_earlier.insert(line);
        }
        tokio::time::sleep(self.terms.pause).await;
        Ok(())
    }
}

/// Forwards a command's output, except the lines that an earlier attempt of the command has already
/// printed.
struct DedupLines<'a> {
    lines: &'a dyn Lines,
    printed_earlier: &'a BTreeSet<String>,
    printed_now: &'a Mutex<BTreeSet<String>>,
}

impl Lines for DedupLines<'_> {
    fn line(&self, line: &str) {
        if !self.printed_earlier.contains(line) {
            self.lines.line(line);
            self.printed_now.lock().unwrap_or_else(PoisonError::into_inner).insert(line.to_owned());
        }
    }

    fn origin(&self) -> Option<Origin> {
        self.lines.origin()
    }
}

/// Checks whether the command failed because another process holds a lock. If so, returns the line
/// in which the command reports the lock.
fn held<T>(ended: &HostResult<T>) -> Option<String> {
    let Err(HostError::Command { output, .. }) = ended else { return None };
    let lock = |line: &str| {
        let by_apt = line.strip_prefix("E: ").filter(|line| {
            // Before version 2.0, apt does not say which process holds the lock.
            line.starts_with("Could not get lock ")
                && (line.contains(". It is held by process ") || line.contains(" (11: "))
        });
        let by_dpkg =
            line.strip_prefix("dpkg: error: ").filter(|line| line.contains("locked by another process"));
        let by_zypper = Some(line).filter(|line| line.starts_with("System management is locked by "));
        by_apt.or(by_dpkg).or(by_zypper).map(str::to_owned)
    };
    output.lines().find_map(lock)
}

#[cfg(test)]
mod tests {
    use liftlock_proto::name::FencingToken;
    use liftlock_testing::recorded;

    use super::*;
    use crate::testing::{Printed, commands};

    const LISTS: &str = recorded!("apt/update-locked", "stderr");

    /// Runs a fake command that fails several times and then succeeds. `attempts` is the number of
    /// failures, and `output` is the text that each failure prints. Returns the result and the
    /// printed lines.
    async fn run(attempts: u32, output: &'static str) -> (HostResult<()>, Vec<String>) {
        let plan = "p-0123456789ab".parse().unwrap();
        let origin = Some(Origin { plan, step: "install-kubelet", token: FencingToken(1) });
        let printed = Printed { origin: origin.clone(), ..Printed::default() };
        let left = Mutex::new(attempts);
        let locked = commands(move |argv, lines| {
            assert_eq!(lines.origin(), origin, "the output is kept for its step");
            let mut left = left.lock().unwrap();
            if *left == 0 {
                lines.line("Fetched 3 kB");
                return Ok(String::new());
            }
            *left -= 1;
            output.lines().for_each(|line| lines.line(line));
            let (status, output) = ("exit status 100".to_owned(), output.to_owned());
            Err(HostError::Command { argv: argv.clone(), status, output })
        });
        let (patience, pause) = (Duration::from_secs(2), Duration::from_millis(1));
        let waiting = WaitingForLocks { commands: locked, patience, pause };
        let limits = Limits { time: Duration::from_mins(1), silence: Duration::from_mins(1) };
        let ended = waiting.run_undisturbing("unit", &vec!["apt-get".to_owned()], limits, &printed).await;
        (ended, printed.take())
    }

    #[tokio::test]
    async fn command_waits_for_a_lock_and_reports_the_wait_only_once() {
        let (ended, output) = run(40, LISTS).await;
        ended.unwrap();
        let waits: Vec<&String> = output.iter().filter(|line| line.starts_with("waiting for")).collect();
        assert_eq!(waits.len(), 1, "{output:?}");
        assert!(waits[0].contains("/var/lib/apt/lists/lock. It is held by process "), "{output:?}");
        assert_eq!(output.len(), LISTS.lines().count() + 2, "{output:?}");
    }

    #[tokio::test]
    async fn agent_gives_up_if_the_package_manager_stays_locked() {
        let why = run(u32::MAX, LISTS).await.0.unwrap_err().to_string();
        assert!(why.contains("2s") && why.contains("/var/lib/apt/lists/lock"), "{why}");
    }

    #[tokio::test]
    async fn failed_command_is_repeated_only_if_another_process_held_a_lock() {
        for output in [
            "E: Failed to fetch http://x/Packages  404  Not Found",
            "E: Could not open lock file /var/lib/apt/lists/lock - open (13: Permission denied)",
            "E: Unable to acquire the dpkg frontend lock (/var/lib/dpkg/lock-frontend), is another process using it?",
        ] {
            assert!(run(1, output).await.0.is_err(), "{output}");
        }
    }

    #[test]
    fn all_lock_errors_of_the_package_managers_are_recognized() {
        let lock = |output: &str| {
            let (argv, status) = (Vec::new(), String::new());
            held::<()>(&Err(HostError::Command { argv, status, output: output.to_owned() }))
        };
        for output in [
            LISTS,
            recorded!("apt/download-locked", "stderr"),
            recorded!("dpkg/configure-locked", "stderr"),
            recorded!("zypper/locked", "stderr"),
            // apt 1.8 prints this.
            "E: Could not get lock /var/lib/apt/lists/lock - open (11: Resource temporarily unavailable)",
        ] {
            assert!(lock(output).is_some(), "{output}");
        }
    }
}
