//! Reads the log file of a transient unit line by line while the unit writes it.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::mem::MaybeUninit;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{HostResult, Lines};
use rustix::fs::fstatvfs;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;

use super::clean_output;
use super::files::{failed, on_a_thread};
use super::outputs::OutputRecorder;
use super::programs::LAST_LINES;
use super::readiness::Readable;

/// The maximum length of a line that [`UnitLog`] reports, in bytes. Longer lines are truncated,
/// because the lines are only meant for people to read.
const LONGEST_LINE: usize = 4096;

/// The maximum number of bytes in one read of the log. If there is more new output than this, the
/// oldest bytes are skipped.
const MAX_READ_BYTES: u64 = 1024 * 1024;

/// The largest number of non-empty lines that are reported from one read of the log. If there are
/// more, the oldest lines are skipped. Without this limit, one read of [`MAX_READ_BYTES`] bytes
/// could yield half a million lines, and processing them would delay the renewal of the lease.
const MAX_READ_LINES: usize = 10_000;

/// The maximum size of a log, in bytes. A command that writes more is stopped, because it could
/// fill the disk.
const MAX_LOG_BYTES: u64 = 64 * 1024 * 1024;

/// How often the agent polls a log if it cannot watch the log with inotify.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A reader for the log of a systemd unit. It reads only what was appended since its last read.
pub(super) struct UnitLog {
    path: Utf8PathBuf,
    file: File,
    /// An inotify descriptor that reports writes to the log. `None` if the root user has reached
    /// the kernel's limit of inotify instances (`fs.inotify.max_user_instances`, 128 by default).
    /// The kubelet, the container runtime and pods share this limit with the agent.
    events: Option<Readable>,
    /// The position up to which the log was read.
    at: u64,
    /// The beginning of a line that is not complete yet.
    rest: Vec<u8>,
    last: VecDeque<String>,
    /// The writer that stores the command's whole output on the node. `None` if storing was not
    /// requested or has failed.
    kept: Option<OutputRecorder>,
}

impl UnitLog {
    /// Opens the log at this path. The first read starts at the beginning of the log.
    pub(super) fn open(path: &Utf8Path) -> HostResult<Self> {
        let watch = || -> io::Result<Readable> {
            let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
            inotify::add_watch(&events, path.as_str(), WatchFlags::MODIFY)?;
            Readable::new(events)
        };
        // Start the inotify watch before reading the log, so that no write is missed. If a write
        // happens in between, it causes at most one needless wake-up.
        let events = watch()
            .inspect_err(
                |error| tracing::warn!(%path, %error, "cannot watch the log of a command with inotify; the agent polls the log every {POLL_INTERVAL:?} instead"),
            )
            .ok();
        let file = File::open(path).map_err(failed("cannot open", path))?;
        Ok(Self {
            path: path.to_owned(),
            file,
            events,
            at: 0,
            rest: Vec::new(),
            last: VecDeque::new(),
            kept: None,
        })
    }

    /// Makes this reader copy the unit's whole log to a file on the node. Future output is copied
    /// too.
    pub(super) fn set_recorder(&mut self, kept: OutputRecorder) {
        self.kept = Some(kept);
    }

    /// Records how the command ended. Writing the record can fail, for example on a full disk. The
    /// agent then only logs a warning, because this is not a failure of the command.
    pub(super) async fn ended(&mut self, how: &str, well: bool) {
        if let Some(kept) = self.kept.take() {
            let how = how.to_owned();
            if let Err(error) = on_a_thread(move || kept.finish(&how, well)).await {
                tracing::warn!(log = %self.path, %error, "cannot store the whole output of a command; `liftlock logs` may show only a part of it");
            }
        }
    }

    /// Waits until the log may contain new output from the unit. It is safe to cancel this wait.
    pub(super) async fn changed(&self) -> HostResult<()> {
        let Some(events) = &self.events else {
            tokio::time::sleep(POLL_INTERVAL).await;
            return Ok(());
        };
        let mut ready = events.ready().await.map_err(failed("cannot watch", &self.path))?;
        let mut buffer = [MaybeUninit::uninit(); 1024];
        let mut events = inotify::Reader::new(events, &mut buffer);
        loop {
            match events.next() {
                Ok(_) | Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    ready.clear_ready();
                    return Ok(());
                }
                Err(error) => return Err(failed("cannot watch", &self.path)(error)),
            }
        }
    }

    /// Whether the log has exceeded the size limit [`MAX_LOG_BYTES`].
    pub(super) fn is_too_long(&self) -> HostResult<bool> {
        Ok(self.written()? > MAX_LOG_BYTES)
    }

    fn written(&self) -> HostResult<u64> {
        Ok(self.file.metadata().map_err(failed("cannot stat", &self.path))?.len())
    }

    /// Passes each new complete line of the log to the receiver `lines`, and returns whether the
    /// log has grown. Stops at the current end of the log, so that the call returns even if a
    /// command never stops printing.
    pub(super) fn read(&mut self, lines: &dyn Lines) -> HostResult<bool> {
        if let Some(Err(error)) = self.kept.as_mut().map(OutputRecorder::read) {
            tracing::warn!(log = %self.path, %error, "cannot store new output of a command; `liftlock logs` may show only a part of it");
        }
        let end = self.written()?;
        let any = end > self.at;
        if end.saturating_sub(self.at) > MAX_READ_BYTES {
            let next = end - MAX_READ_BYTES;
            lines.line(&format!("({} bytes of earlier output were skipped)", next - self.at));
            self.file.seek(SeekFrom::Start(next)).map_err(failed("cannot read", &self.path))?;
            self.at = next;
            self.rest.clear();
        }
        let mut unread = (&self.file).take(end.saturating_sub(self.at));
        let mut bytes = Vec::new();
        let length = unread.read_to_end(&mut bytes).map_err(failed("cannot read", &self.path))?;
        self.at = self.at.saturating_add(u64::try_from(length).unwrap_or(u64::MAX));
        let mut line_ends =
            bytes.windows(2).enumerate().filter(|(_, pair)| matches!(pair, [last, b'\n'] if *last != b'\n'));
        let skipped = line_ends.nth_back(MAX_READ_LINES).map_or(0, |(at, _)| at + 2);
        if skipped > 0 {
            lines.line(&format!("({skipped} bytes of earlier output were skipped)"));
            self.rest.clear();
        }
        for byte in bytes.into_iter().skip(skipped) {
            match byte {
                b'\n' => self.line(lines),
                _ if self.rest.len() < LONGEST_LINE => self.rest.push(byte),
                // dpkg prints its progress as one long line, and separates the updates with
                // carriage returns. If the line gets too long, discard the older updates.
                b'\r' => self.rest.clear(),
                _ => {}
            }
        }
        Ok(any)
    }

    /// Reads the rest of the log, including a last line without a newline.
    pub(super) fn finish(&mut self, lines: &dyn Lines) -> HostResult<()> {
        self.read(lines)?;
        self.line(lines);
        Ok(())
    }

    /// Adds a last line to the output if the log's file system is full. A command that fails on a
    /// full disk cannot write its own error message to the log.
    pub(super) fn report_full_disk(&mut self, lines: &dyn Lines) {
        if fstatvfs(&self.file).is_ok_and(|space| space.f_bavail == 0) {
            let folder = self.path.parent().unwrap_or(&self.path);
            self.rest = format!("(output may be missing from {folder}: no space left on device)").into();
            self.line(lines);
        }
    }

    pub(super) fn last_lines(&self) -> String {
        self.last.iter().map(String::as_str).collect::<Vec<_>>().join("\n")
    }

    fn line(&mut self, lines: &dyn Lines) {
        let line = clean_output::line(&self.rest);
        self.rest.clear();
        if line.is_empty() {
            return;
        }
        lines.line(&line);
        if self.last.len() == LAST_LINES {
            self.last.pop_front();
        }
        self.last.push_back(line);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::Mutex;

    use super::*;
    use crate::testing::Printed;

    /// Creates a log file with this content. Returns the file, a reader for it, and a collector for
    /// the lines that are read.
    fn log(content: &[u8]) -> (tempfile::NamedTempFile, UnitLog, Printed) {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(content).unwrap();
        let log = UnitLog::open(Utf8Path::from_path(file.path()).unwrap()).unwrap();
        (file, log, Printed::default())
    }

    #[tokio::test]
    async fn each_log_line_is_read_as_soon_as_it_is_complete() {
        let (mut file, mut log, lines) = log(b"");
        assert!(!log.read(&lines).unwrap());
        file.write_all(b"one\ntw").unwrap();
        log.changed().await.unwrap();
        assert!(log.read(&lines).unwrap());
        assert_eq!(lines.take(), ["one"]);
        file.write_all(b"o\nrest").unwrap();
        log.changed().await.unwrap();
        log.read(&lines).unwrap();
        assert_eq!(lines.take(), ["two"]);
        log.finish(&lines).unwrap();
        assert_eq!(lines.take(), ["rest"]);
        assert_eq!(log.last_lines(), "one\ntwo\nrest");
    }

    #[tokio::test]
    async fn full_disk_is_reported_as_the_last_line_of_the_output() {
        let (_file, mut log, lines) = log(b"");
        log.report_full_disk(&lines);
        assert_eq!(log.last_lines(), "");
        // /proc has no free blocks, like a full disk.
        let mut log = UnitLog::open(Utf8Path::new("/proc/version")).unwrap();
        log.report_full_disk(&lines);
        assert_eq!(log.last_lines(), "(output may be missing from /proc: no space left on device)");
    }

    #[tokio::test]
    async fn lines_written_before_the_log_is_opened_are_read_too() {
        let (_file, mut log, lines) = log(b"earlier\n");
        log.read(&lines).unwrap();
        assert_eq!(lines.take(), ["earlier"]);
    }

    /// Simulates a command that never stops printing. Whenever the test reads a line of the log,
    /// `Echo` appends another line.
    struct Echo(Mutex<std::fs::File>, std::sync::atomic::AtomicUsize);

    impl Lines for Echo {
        fn line(&self, _: &str) {
            let times = self.1.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            assert!(times < 1000, "reading never ends, so nothing else can run");
            self.0.lock().unwrap().write_all(b"y\n").unwrap();
        }

        fn origin(&self) -> Option<liftlock_agent_host::outputs::Origin> {
            None
        }
    }

    // Invariant: CRASH-9
    #[tokio::test]
    async fn log_reader_does_not_hang_if_the_command_prints_forever() {
        let (file, mut log, _) = log(b"y\n");
        let echo = Echo(Mutex::new(file.reopen().unwrap()), 0.into());
        std::io::Seek::seek(&mut *echo.0.lock().unwrap(), SeekFrom::End(0)).unwrap();
        assert!(log.read(&echo).unwrap());
        assert!(log.read(&echo).unwrap());
        log.finish(&echo).unwrap();
        assert_eq!(echo.1.into_inner(), 3);
    }

    /// The reader skips to the end of a large log, and reports how many bytes it has skipped.
    #[tokio::test]
    async fn reader_skips_to_the_end_of_a_large_log() {
        let (mut file, mut log, lines) = log(&[b'a'; 1000]);
        log.read(&lines).unwrap();
        let most = usize::try_from(MAX_READ_BYTES).unwrap();
        file.write_all(&vec![b'\n'; most]).unwrap();
        file.write_all(b"the end\n").unwrap();
        log.read(&lines).unwrap();
        assert_eq!(lines.take(), ["(8 bytes of earlier output were skipped)", "the end"]);
        assert!(!log.is_too_long().unwrap());
        file.as_file().set_len(MAX_LOG_BYTES + 1).unwrap();
        assert!(log.is_too_long().unwrap());
    }

    #[tokio::test]
    async fn reader_keeps_only_the_last_lines_if_too_many_arrive_at_once() {
        let (_file, mut log, lines) = log(&b"y\n".repeat(MAX_READ_LINES + 3));
        log.read(&lines).unwrap();
        let passed_on = lines.take();
        assert_eq!(passed_on[0], "(6 bytes of earlier output were skipped)");
        assert_eq!(passed_on[1..], vec!["y"; MAX_READ_LINES]);
    }

    #[tokio::test]
    async fn new_log_lines_are_read_even_without_inotify() {
        let (mut file, mut log, lines) = log(b"");
        log.events = None;
        for line in ["one", "two"] {
            writeln!(file, "{line}").unwrap();
            log.changed().await.unwrap();
            assert!(log.read(&lines).unwrap());
            assert_eq!(lines.take(), [line]);
        }
    }

    #[tokio::test]
    async fn error_contains_only_the_last_lines_of_the_output() {
        let text: Vec<String> = (0..25).map(|number| format!("line {number}")).collect();
        let (_file, mut log, lines) = log(text.join("\n").as_bytes());
        log.finish(&lines).unwrap();
        let last = log.last_lines();
        assert_eq!(last.lines().count(), LAST_LINES);
        assert!(last.starts_with("line 15\n") && last.ends_with("line 24"), "{last}");
    }

    #[tokio::test]
    async fn very_long_log_line_is_truncated() {
        let (_file, mut log, lines) = log(&vec![b'x'; 1_000_000]);
        log.finish(&lines).unwrap();
        assert_eq!(lines.take(), ["x".repeat(LONGEST_LINE)]);
    }
}
