//! Transient systemd units. They outlive the agent, and a restarted agent finds them again.
//!
//! The units use `Type=exec` and `append:`, which need systemd 240 (see systemd's NEWS file).
//! `RemainAfterExit=yes` keeps the result of a successful unit until the agent has read it. A
//! unit's name cannot be used again while the unit is loaded, even if its command has ended. So the
//! agent reads the unit's result and then makes systemd unload the unit. A retry can then use the
//! same name.

use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{Bounds, Clock as _, HostError, HostResult, Limits, Lines, UnitState};
use liftlock_proto::argv::Argv;
use nix::sys::signal::Signal;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::time::Instant;

use super::clock::{RealClock, systemd_monotonic};
use super::files::{failed, found, make_folder, on_a_thread, replace};
use super::outputs::{Outputs, Started};
use super::programs::Programs;
use super::readiness::Readable;
use super::tree;
use super::unit_log::UnitLog;

/// The longest time for one request to systemd.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between SIGTERM and SIGKILL, in seconds.
const STOP_SECONDS: u64 = 30;
/// The number of consecutive requests to systemd that may fail before the agent gives up. Some
/// failures are expected: when the systemd package is upgraded, systemd re-executes itself and
/// briefly does not answer. The pause between the requests gets longer each time.
const MAX_FAILED_REQUESTS: u32 = 10;
/// The first pause between two polls of systemd. It is short, because systemd quickly notices that
/// a process has exited. Later pauses grow up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// The extension of an empty marker file next to a systemd unit's log. The marker means that the
/// unit's command runs without a lease. A command may run without a lease only if it does not
/// disturb the node.
const UNDISTURBING: &str = "undisturbing";

const PROPERTIES: &str = "LoadState,ActiveState,SubState,Result,MainPID,ExecMainCode,ExecMainStatus,\
                          ExecMainStartTimestampMonotonic,Description";

#[derive(Debug, Clone)]
pub(super) struct Units {
    programs: Programs,
    /// The folder `/var/lib/liftlock/run`. It contains the log of each unit until the agent has
    /// processed the unit's result.
    logs: Utf8PathBuf,
    outputs: Outputs,
}

/// Why the agent may run a command, for example because it holds a lease.
#[derive(Clone, Copy)]
pub(super) enum Allowed<'a> {
    /// The command is allowed because the agent holds a lease.
    ByLease(&'a Permit),
    /// The command upgrades the agent itself. The node holds no lease during this upgrade.
    ToReplaceTheAgent,
    /// The command may run without a lease, because it does not disturb the node. If the agent is
    /// restarted, the new agent process stops the command.
    AsHarmless,
}

/// The properties that `systemctl show` prints for a unit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct UnitProperties {
    load: String,
    active: String,
    sub: String,
    result: String,
    main_pid: u32,
    /// How the process ended: `CLD_EXITED`, `CLD_KILLED` or `CLD_DUMPED`. The value is 0 while the
    /// process runs.
    code: i32,
    /// The process's exit status if `code` is `CLD_EXITED`. If the process was killed, the number
    /// of the signal.
    status: i32,
    started_monotonic_us: u64,
    description: String,
}

/// How a unit's process ended.
#[derive(Debug, Clone, PartialEq, Eq)]
enum End {
    Well,
    Badly(String),
    Killed(String),
    /// The unit was stopped, and systemd no longer knows its result.
    Forgotten,
}

impl Units {
    pub(super) fn new(programs: Programs, logs: Utf8PathBuf, outputs: Outputs) -> Self {
        Self { programs, logs, outputs }
    }

    /// Cleans up after a restart of the agent. Stops the leftover systemd units whose commands run
    /// without a lease. The agent starts such a unit again later if its work is still needed.
    ///
    /// Also removes each log file whose unit does not exist. Such a file is left behind if the
    /// machine was restarted, or if the agent died between creating the log and starting the unit.
    ///
    /// Call this function only before the agent runs its first command. A later call could remove a
    /// new log whose unit has not started yet.
    pub(super) async fn forget_lost(&self) -> HostResult<()> {
        let logs = self.logs.clone();
        let names = on_a_thread(move || tree::names_in(&logs)).await?;
        for name in names.iter().filter_map(|name| name.strip_suffix(UNDISTURBING)?.strip_suffix('.')) {
            let unit = format!("{name}.service");
            if self.show(&unit).await?.load != "not-found" {
                tracing::info!(
                    unit,
                    "stopping a systemd unit left over from the agent's previous run; the agent will \
                     start the unit again if necessary"
                );
                self.systemctl("stop", &unit).await?;
                self.release(&unit, &self.show(&unit).await?).await?;
            }
        }
        let outputs = self.outputs.clone();
        for record in on_a_thread(move || outputs.unfinished_records()).await? {
            if self.show(&format!("{}.service", record.unit)).await?.load == "not-found" {
                let (outputs, log) = (self.outputs.clone(), self.log_of(&record.unit));
                on_a_thread(move || outputs.lost(record, &log)).await?;
            }
        }
        for name in names.iter().filter_map(|name| name.strip_suffix(".log")) {
            if self.show(&format!("{name}.service")).await?.load == "not-found" {
                tracing::info!(unit = name, "removing the log of a systemd unit that no longer exists");
                remove_unit_files(self.log_of(name)).await?;
            }
        }
        Ok(())
    }

    /// Waits for all running commands that need a lease. Each such command has its own systemd
    /// unit. Calls the closure `waits` with the name of each unit that is still running.
    ///
    /// The agent finds these units by their log files. A log file is created shortly before its
    /// unit starts. It is removed after the agent has processed the unit's result.
    pub(super) async fn until_idle(&self, waits: &(dyn for<'a> Fn(&'a str) + Send + Sync)) -> HostResult<()> {
        let logs = self.logs.clone();
        let names = on_a_thread(move || tree::names_in(&logs)).await?;
        for name in names.iter().filter_map(|name| name.strip_suffix(".log")) {
            if !names.contains(&format!("{name}.{UNDISTURBING}")) {
                let unit = format!("{name}.service");
                if !self.show(&unit).await?.ended() {
                    waits(&unit);
                }
                self.end_of(&unit).await?;
            }
        }
        Ok(())
    }

    fn log_of(&self, name: &str) -> Utf8PathBuf {
        self.logs.join(format!("{name}.log"))
    }

    pub(super) async fn state(&self, unit: &str) -> HostResult<UnitState> {
        let shown = self.show(unit).await?;
        Ok(UnitState {
            age: shown.age(),
            active: shown.active,
            main_pid: shown.main_pid,
            started_monotonic_us: shown.started_monotonic_us,
            description: shown.description,
        })
    }

    /// Removes the transient systemd unit that ran the upgrade of the agent's package. Does nothing
    /// if the unit is still running.
    ///
    /// The agent normally removes a unit as soon as it has read the unit's result. This unit is an
    /// exception, because the package upgrade restarts the agent before it can read the result.
    pub(super) async fn forget_ended(&self, name: &str) -> HostResult<()> {
        let unit = format!("{name}.service");
        let shown = self.show(&unit).await?;
        if shown.load != "not-found" && shown.ended() {
            self.release(&unit, &shown).await?;
            remove_unit_files(self.log_of(name)).await?;
        }
        Ok(())
    }

    /// Runs a command as the unit `name`. If this unit exists already, waits for its end instead of
    /// starting it.
    pub(super) async fn run(
        &self,
        allowed: Allowed<'_>,
        name: &str,
        argv: &Argv,
        bounds: &Bounds,
        lines: &dyn Lines,
    ) -> HostResult<()> {
        admit_name(name)?;
        let unit = format!("{name}.service");
        let log_path = self.log_of(name);
        let there = self.show(&unit).await?;
        if there.load == "not-found" {
            if let Err(error) = self.start(allowed, name, argv, bounds, &log_path).await {
                let shown = self.show(&unit).await?;
                self.release(&unit, &shown).await?;
                remove_unit_files(log_path).await?;
                return Err(error);
            }
        } else if there.description == argv.join(" ") {
            tracing::info!(
                unit,
                "the command was already started as a systemd unit; waiting for this unit to finish"
            );
        } else {
            return Err(HostError::Malformed {
                what: format!("cannot start a command in the systemd unit {unit}"),
                why: format!(
                    "this unit already runs another command ({}). Hint: To inspect that command, run \
                     `systemctl status {unit}`. If nobody needs it, run `systemctl stop {unit}`",
                    there.description
                ),
            });
        }
        let mut log = UnitLog::open(&log_path)?;
        self.keep_output(&mut log, &log_path, name, argv, &there, lines).await;
        let followed = if there.ended() && there.load != "not-found" {
            Followed::Ended(there)
        } else {
            self.follow(&unit, &mut log, bounds.limits, there.age(), lines).await?
        };
        match followed {
            Followed::Ended(shown) => {
                log.finish(lines)?;
                let end = shown.end();
                if end != End::Well {
                    log.report_full_disk(lines);
                }
                log.ended(&end.to_string(), end == End::Well).await;
                self.release(&unit, &shown).await?;
                remove_unit_files(log_path).await?;
                let (argv, output) = (argv.clone(), log.last_lines());
                let status = match end {
                    End::Well => return Ok(()),
                    End::Killed(signal) => return Err(HostError::CommandKilled { argv, signal, output }),
                    End::Badly(status) => status,
                    End::Forgotten => {
                        format!("its systemd unit {unit} was stopped, so the exit status is unknown")
                    }
                };
                Err(HostError::Command { argv, status, output })
            }
            Followed::Over { what, limit } => {
                let why = format!("it {what} ({} s)", limit.as_secs());
                self.end(&unit, &mut log, &why, lines).await?;
                remove_unit_files(log_path).await?;
                Err(HostError::CommandLimit { argv: argv.clone(), what, limit, output: log.last_lines() })
            }
            Followed::TooLong => {
                let why = "its output would have filled the disk";
                self.end(&unit, &mut log, why, lines).await?;
                remove_unit_files(log_path).await?;
                let (status, output) = (format!("it was stopped, because {why}"), log.last_lines());
                Err(HostError::Command { argv: argv.clone(), status, output })
            }
        }
    }

    /// Starts saving a command's output to a file on the node. The command runs even if its output
    /// cannot be saved.
    ///
    /// The argument named `there` is the state of the command's systemd unit when the agent first
    /// queried it.
    async fn keep_output(
        &self,
        log: &mut UnitLog,
        path: &Utf8Path,
        unit: &str,
        argv: &Argv,
        there: &UnitProperties,
        lines: &dyn Lines,
    ) {
        let Some(origin) = lines.origin() else { return };
        let age = u64::try_from(there.age().as_millis()).unwrap_or_default();
        let (at_ms, joined) = (RealClock.unix_ms().saturating_sub(age), there.load != "not-found");
        let started = Started { unit: unit.to_owned(), argv: argv.clone(), at_ms, joined };
        let (outputs, path) = (self.outputs.clone(), path.to_owned());
        match on_a_thread(move || outputs.begin(&origin, &started, &path)).await {
            Ok(kept) => log.set_recorder(kept),
            Err(error) => {
                tracing::warn!(unit, %error, "cannot store a command's output, so `liftlock logs` will not show it");
            }
        }
    }

    /// Stops a unit that exceeded a limit.
    async fn end(&self, unit: &str, log: &mut UnitLog, why: &str, lines: &dyn Lines) -> HostResult<()> {
        self.systemctl("stop", unit).await?;
        log.finish(lines)?;
        self.release(unit, &self.show(unit).await?).await?;
        log.ended(&format!("stopped, because {why}"), false).await;
        Ok(())
    }

    async fn start(
        &self,
        allowed: Allowed<'_>,
        name: &str,
        argv: &Argv,
        bounds: &Bounds,
        log: &Utf8Path,
    ) -> HostResult<()> {
        let (folder, file) = (self.logs.clone(), log.to_owned());
        let mark = matches!(allowed, Allowed::AsHarmless).then(|| log.with_extension(UNDISTURBING));
        on_a_thread(move || {
            make_folder(&folder, 0o700)?;
            mark.map_or(Ok(()), |mark| replace(&mark, b"", 0o600))?;
            // Create an empty log before the unit starts. If systemd created the log, other users
            // could read it.
            replace(&file, b"", 0o600)
        })
        .await?;
        let program = self.programs.find(argv)?;
        let mut start: Argv = [
            "systemd-run".to_owned(),
            format!("--unit={name}"),
            "--quiet".to_owned(),
            "--no-ask-password".to_owned(),
            format!("--description={}", argv.join(" ")),
            "--property=Type=exec".to_owned(),
            "--property=RemainAfterExit=yes".to_owned(),
            "--property=KillMode=control-group".to_owned(),
            format!("--property=TimeoutStopSec={STOP_SECONDS}s"),
            format!("--property=StandardOutput=append:{log}"),
            format!("--property=StandardError=append:{log}"),
        ]
        .into();
        start.extend(mounts(bounds));
        start
            .extend(self.programs.environment().iter().map(|(key, value)| format!("--setenv={key}={value}")));
        start.extend(["--".to_owned(), program.into_string()]);
        // Escape `$` as `$$`, because systemd-run expands variables in the command, as systemd does
        // in a unit file.
        start.extend(argv.iter().skip(1).map(|argument| argument.replace('$', "$$")));
        // Check the lease immediately before the unit starts. On a busy machine, the lease can
        // expire during the requests to systemd above.
        if let Allowed::ByLease(permit) = allowed {
            permit.still_holds(&RealClock)?;
        }
        self.programs.output(&start, SYSTEMD_TIMEOUT).await.map(drop)
    }

    /// Passes the unit's output to `lines` until the unit ends or exceeds a limit. `age` is how
    /// long the unit has already run.
    async fn follow(
        &self,
        unit: &str,
        log: &mut UnitLog,
        limits: Limits,
        age: Duration,
        lines: &dyn Lines,
    ) -> HostResult<Followed> {
        let now = Instant::now();
        let deadline = now + limits.time.saturating_sub(age);
        let mut silent = now + limits.silence;
        let end = self.end_of(unit);
        tokio::pin!(end);
        log.read(lines)?;
        loop {
            tokio::select! {
                shown = &mut end => return shown.map(Followed::Ended),
                changed = log.changed() => {
                    changed?;
                    if log.is_too_long()? {
                        return Ok(Followed::TooLong);
                    }
                    if log.read(lines)? {
                        silent = Instant::now() + limits.silence;
                    }
                }
                () = tokio::time::sleep_until(deadline) => {
                    return Ok(Followed::Over { what: "ran longer than its limit", limit: limits.time });
                }
                () = tokio::time::sleep_until(silent) => {
                    let what = "printed nothing for too long";
                    return Ok(Followed::Over { what, limit: limits.silence });
                }
            }
        }
    }

    /// Waits until systemd reports the end of the unit's process.
    async fn end_of(&self, unit: &str) -> HostResult<UnitProperties> {
        let mut pause = FIRST_PAUSE;
        let mut missed = 0;
        let mut gone = None;
        loop {
            match self.show(unit).await {
                Ok(shown) if shown.ended() => return Ok(shown),
                Ok(shown) => {
                    missed = 0;
                    if shown.running() && gone != Some(shown.main_pid) {
                        if self.end_of_process(unit, shown.main_pid).await? {
                            gone = Some(shown.main_pid);
                            pause = FIRST_PAUSE;
                        }
                        continue;
                    }
                }
                Err(error) if missed == MAX_FAILED_REQUESTS => return Err(error),
                Err(error) => {
                    missed += 1;
                    tracing::warn!(unit, %error, "systemd did not report the state of a unit; the agent asks again");
                }
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// Waits for the end of a unit's main process. Returns false if `pid` is no longer the unit's
    /// main process.
    async fn end_of_process(&self, unit: &str, pid: u32) -> HostResult<bool> {
        let Some(pid_) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
            return Ok(true);
        };
        // `pidfd_open` fails if the process has ended, or if the kernel is older than Linux 5.3 and
        // lacks this system call. In both cases the caller asks systemd again after a pause.
        let Ok(process) = pidfd_open(pid_, PidfdFlags::NONBLOCK) else {
            return Ok(true);
        };
        // Make sure that the pidfd belongs to the unit's process. If systemd had already reaped
        // that process, the kernel may have reused its PID. So ask systemd again: if it still
        // reports this PID as the unit's main process, the PID was not reused.
        let shown = self.show(unit).await?;
        if !shown.running() || shown.main_pid != pid {
            return Ok(false);
        }
        let process = Readable::new(process).map_err(failed("cannot watch the process of", unit.into()))?;
        process.ready().await.map(drop).map_err(failed("cannot watch the process of", unit.into()))?;
        Ok(true)
    }

    /// Makes systemd unload a unit that has ended. Also stops the processes that remain in the
    /// unit's control group.
    async fn release(&self, unit: &str, shown: &UnitProperties) -> HostResult<()> {
        match (shown.load.as_str(), shown.active.as_str()) {
            ("not-found", _) | (_, "inactive") => Ok(()),
            (_, "failed") => self.systemctl("reset-failed", unit).await,
            _ => self.systemctl("stop", unit).await,
        }
    }

    async fn systemctl(&self, verb: &str, unit: &str) -> HostResult<()> {
        let argv = ["systemctl".to_owned(), verb.to_owned(), unit.to_owned()].into();
        self.programs.output(&argv, SYSTEMD_TIMEOUT + Duration::from_secs(STOP_SECONDS)).await.map(drop)
    }

    async fn show(&self, unit: &str) -> HostResult<UnitProperties> {
        let argv = ["systemctl", "show", unit, &format!("--property={PROPERTIES}")].map(str::to_owned).into();
        let text = self.programs.output(&argv, SYSTEMD_TIMEOUT).await?;
        Ok(UnitProperties::parse(&text))
    }
}

impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Well => f.write_str("exit status 0"),
            Self::Badly(how) | Self::Killed(how) => f.write_str(how),
            Self::Forgotten => f.write_str("unknown result (the command's systemd unit was stopped)"),
        }
    }
}

enum Followed {
    Ended(UnitProperties),
    Over {
        what: &'static str,
        limit: Duration,
    },
    /// The unit's log has exceeded its size limit.
    TooLong,
}

impl UnitProperties {
    fn parse(text: &str) -> Self {
        let mut shown = Self::default();
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            match key {
                "LoadState" => value.clone_into(&mut shown.load),
                "ActiveState" => value.clone_into(&mut shown.active),
                "SubState" => value.clone_into(&mut shown.sub),
                "Result" => value.clone_into(&mut shown.result),
                "Description" => value.clone_into(&mut shown.description),
                "MainPID" => shown.main_pid = value.parse().unwrap_or_default(),
                "ExecMainCode" => shown.code = value.parse().unwrap_or_default(),
                "ExecMainStatus" => shown.status = value.parse().unwrap_or_default(),
                "ExecMainStartTimestampMonotonic" => {
                    shown.started_monotonic_us = value.parse().unwrap_or_default();
                }
                _ => {}
            }
        }
        shown
    }

    fn running(&self) -> bool {
        self.main_pid != 0 && self.active == "active" && self.sub == "running"
    }

    fn ended(&self) -> bool {
        match self.active.as_str() {
            "active" => self.sub == "exited",
            "failed" | "inactive" => true,
            _ => false,
        }
    }

    fn end(&self) -> End {
        match (self.active.as_str(), self.code, self.status) {
            ("inactive", ..) => End::Forgotten,
            ("active", nix::libc::CLD_EXITED, 0) => End::Well,
            (_, nix::libc::CLD_EXITED, 0) => End::Badly(format!(
                "systemd reports the result `{}`, although the exit status was 0",
                self.result
            )),
            (_, nix::libc::CLD_EXITED, status) => End::Badly(format!("exit status {status}")),
            (_, nix::libc::CLD_KILLED, signal) => End::Killed(signal_name(signal)),
            (_, nix::libc::CLD_DUMPED, signal) => {
                End::Killed(format!("{}, core dumped", signal_name(signal)))
            }
            _ => End::Badly(format!("systemd reports the result `{}`", self.result)),
        }
    }

    /// The time since the unit's process started. Zero if the process has not started.
    fn age(&self) -> Duration {
        match self.started_monotonic_us {
            0 => Duration::ZERO,
            started => systemd_monotonic().saturating_sub(Duration::from_micros(started)),
        }
    }
}

/// Returns the systemd properties that make paths read-only in the unit's own mount namespace
/// (systemd.exec(5)). The prefix `-` tells systemd to skip a path that does not exist. Each path is
/// quoted, because systemd splits the value at spaces.
fn mounts(bounds: &Bounds) -> Vec<String> {
    let property = |name: &str, path: &camino::Utf8PathBuf| {
        let path = path.as_str().replace('\\', r"\\").replace('"', r#"\""#);
        format!("--property={name}=\"-{path}\"")
    };
    let read_only = bounds.read_only.iter().map(|path| property("ReadOnlyPaths", path));
    let read_write = bounds.read_write.iter().map(|path| property("ReadWritePaths", path));
    let mut properties: Vec<String> = read_only.chain(read_write).collect();
    if !properties.is_empty() {
        properties.push("--property=PrivateMounts=yes".to_owned());
    }
    properties
}

/// The signal's number and name: `signal 9 (SIGKILL)`.
pub(super) fn signal_name(number: i32) -> String {
    match Signal::try_from(number) {
        Ok(signal) => format!("signal {number} ({signal})"),
        Err(_) => format!("signal {number}"),
    }
}

/// Checks that `name` is valid as the name of a systemd unit and of its log file. `name` does not
/// include `.service`.
fn admit_name(name: &str) -> HostResult<()> {
    let fine = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b'+');
    if !name.is_empty() && name.len() <= 200 && !name.starts_with('.') && name.bytes().all(fine) {
        Ok(())
    } else {
        Err(HostError::Malformed {
            what: format!("cannot use the systemd unit name {name:?}"),
            why: "a unit name must have 1 to 200 characters and must not start with '.'. It may only \
                 contain letters, digits, '-', '_', '.' and '+'"
                .to_owned(),
        })
    }
}

async fn remove_unit_files(log: Utf8PathBuf) -> HostResult<()> {
    let remove = |path: &Utf8Path| {
        found(rustix::fs::unlink(path.as_str())).map(drop).map_err(failed("cannot remove", path))
    };
    on_a_thread(move || remove(&log).and_then(|()| remove(&log.with_extension(UNDISTURBING)))).await
}

#[cfg(test)]
mod tests {
    use liftlock_testing::recorded;

    use super::*;

    #[test]
    fn pid_and_start_time_of_a_running_unit_are_read_from_its_systemd_properties() {
        let shown = UnitProperties::parse(recorded!("systemd/show-running"));
        assert!(shown.running() && !shown.ended());
        assert_eq!((shown.main_pid, shown.started_monotonic_us), (2519, 1_110_042_215));
    }

    #[test]
    fn exit_status_of_a_unit_is_read_from_its_systemd_properties() {
        let late = recorded!("systemd/show-late");
        for (text, end) in [
            (recorded!("systemd/show-ok"), End::Well),
            // This is systemd's output for an unknown unit. Only `LoadState` and `ActiveState` show
            // that the unit is unknown. The other properties have the same values as for a
            // successful unit.
            (recorded!("systemd/show-unknown"), End::Forgotten),
            (recorded!("systemd/show-stopped"), End::Forgotten),
            (recorded!("systemd/show-killed-after-reset"), End::Forgotten),
            (recorded!("systemd/show-fail"), End::Badly("exit status 7".to_owned())),
            (late, End::Killed("signal 15 (SIGTERM)".to_owned())),
        ] {
            let shown = UnitProperties::parse(text);
            assert!(shown.ended() && !shown.running(), "{text}");
            assert_eq!(shown.end(), end, "{text}");
        }
        let unknown = UnitProperties::parse(recorded!("systemd/show-unknown"));
        assert_eq!((unknown.load.as_str(), unknown.result.as_str()), ("not-found", "success"));
        let dumped = UnitProperties { code: nix::libc::CLD_DUMPED, status: 6, ..UnitProperties::parse(late) };
        assert_eq!(dumped.end(), End::Killed("signal 6 (SIGABRT), core dumped".to_owned()));
    }

    #[test]
    fn systemd_unit_does_not_count_as_ended_while_it_is_stopping() {
        let shown = UnitProperties::parse(
            "LoadState=loaded\nActiveState=deactivating\nSubState=stop-sigterm\nMainPID=0\n",
        );
        assert!(!shown.ended() && !shown.running());
    }

    #[test]
    fn unit_name_must_be_a_safe_file_name() {
        for name in ["", ".", "..", "../x", "a/b", "a b", "a\0", "-%n$", &"x".repeat(201)] {
            assert!(admit_name(name).is_err(), "{name:?}");
        }
        assert!(admit_name("liftlock-7-apt-install-kubelet-kubectl-1.20.2").is_ok());
    }

    /// Each protected path becomes a `ReadOnlyPaths` property of the systemd unit, so the unit's
    /// command cannot write to the path.
    // Invariant: PROTECT-5
    #[test]
    fn protected_paths_are_quoted_in_systemd_properties() {
        let limits = Limits { time: Duration::ZERO, silence: Duration::ZERO };
        assert_eq!(mounts(&limits.into()), [""; 0]);
        let bounds = Bounds {
            limits,
            read_only: vec!["/root".into(), r#"/srv/a "b"\c"#.into()],
            read_write: vec!["/root/.cache".into()],
        };
        assert_eq!(
            mounts(&bounds),
            [
                r#"--property=ReadOnlyPaths="-/root""#,
                r#"--property=ReadOnlyPaths="-/srv/a \"b\"\\c""#,
                r#"--property=ReadWritePaths="-/root/.cache""#,
                "--property=PrivateMounts=yes",
            ]
        );
    }

    proptest::proptest! {
        #[test]
        fn unit_counts_as_successful_only_if_systemd_says_so(text in "[A-Za-z]{0,12}(=[a-z0-9-]{0,8})?(\n(ActiveState|SubState|ExecMainCode|MainPID)=[a-z0-9-]{0,8}){0,6}") {
            let shown = UnitProperties::parse(&text);
            if shown.end() == End::Well {
                proptest::prop_assert!(text.contains("ActiveState=active") && text.contains("ExecMainCode=1"));
            }
        }
    }
}
