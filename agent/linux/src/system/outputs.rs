//! Stores the output of each step's commands, so that operators can read it later. The output comes
//! from the log of the command's systemd unit. Secrets and terminal codes are removed, and the size
//! is limited. [`liftlock_agent_host::outputs`] reads the stored text.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::outputs::{self, End, Origin, Record};
use liftlock_agent_host::{Clock as _, HostResult};
use liftlock_proto::argv::Argv;
use liftlock_proto::name::FencingToken;

use super::clock::RealClock;
use super::files::{failed, found, make_folder, replace};
use super::{clean_output, tree};

/// If a command's output is too long, only its first `HEAD_BYTES` bytes and its last `TAIL_BYTES`
/// bytes are stored.
const HEAD_BYTES: usize = 768 * 1024;
const TAIL_BYTES: usize = 256 * 1024;

/// The largest total size of the stored outputs of all commands, in bytes.
const MAX_TOTAL_BYTES: u64 = 64 * 1024 * 1024;

/// The largest number of commands whose output is stored.
const MAX_OUTPUTS: usize = 1000;

/// The longest stored line, in bytes. A longer line is split into several.
const LONGEST_LINE: usize = 64 * 1024;

#[derive(Debug, Clone)]
pub(super) struct Outputs {
    folder: Utf8PathBuf,
}

/// A command that runs as a systemd unit.
pub(super) struct Started {
    pub(super) unit: String,
    pub(super) argv: Argv,
    /// The time at which the command started, in milliseconds since the Unix epoch.
    pub(super) at_ms: u64,
    /// Whether an earlier agent process started the command.
    pub(super) joined: bool,
}

impl Outputs {
    pub(super) fn new(folder: Utf8PathBuf) -> Self {
        Self { folder }
    }

    /// Starts recording the output of a systemd unit. Always records the whole output, even if the
    /// agent had already recorded a part before it restarted. Removes the oldest outputs if there
    /// are too many.
    pub(super) fn begin(
        &self,
        origin: &Origin,
        started: &Started,
        log: &Utf8Path,
    ) -> HostResult<OutputRecorder> {
        make_folder(&self.folder, 0o700)?;
        let records = self.records()?;
        let known = records.iter().rev().find(|record| started.joined && record.unit == started.unit);
        let record = known.cloned().unwrap_or_else(|| next(&records, origin, started));
        self.make_room(records, record.token)?;
        self.open_recorder(Record { end: None, ..record }, log)
    }

    /// Returns the records of the commands that have no result yet.
    pub(super) fn unfinished_records(&self) -> HostResult<Vec<Record>> {
        Ok(self.records()?.into_iter().filter(|record| record.end.is_none()).collect())
    }

    /// Records a command's result as unknown, because its systemd unit no longer exists. Also
    /// stores the command's output.
    pub(super) fn lost(&self, record: Record, log: &Utf8Path) -> HostResult<()> {
        let how = "unknown result (the machine was restarted, or the command's systemd unit was removed)";
        if log.exists() {
            return self.open_recorder(record, log)?.finish(how, false);
        }
        write_end(&self.folder, record, how, false)
    }

    fn open_recorder(&self, record: Record, log: &Utf8Path) -> HostResult<OutputRecorder> {
        replace(&record.path(&self.folder), &as_json(&record), 0o600)?;
        let path = record.text(&self.folder);
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        Ok(OutputRecorder {
            folder: self.folder.clone(),
            record,
            log: File::open(log).map_err(failed("cannot open", log))?,
            at: 0,
            rest: Vec::new(),
            text: Some(file.map_err(failed("cannot create", &path))?),
            beginning: 0,
            full: false,
            ending: VecDeque::new(),
            ending_bytes: 0,
            left_out: 0,
            cut: false,
        })
    }

    #[expect(clippy::disallowed_methods, reason = "this is host::Commands")]
    fn records(&self) -> HostResult<Vec<Record>> {
        let files = tree::names_in(&self.folder)?;
        let mut records = Vec::new();
        for name in outputs::names(&files) {
            let path = self.folder.join(format!("{name}.json"));
            let content = std::fs::read(&path).map_err(failed("cannot read", &path))?;
            records.extend(outputs::read(name, &content));
        }
        outputs::sort(&mut records);
        Ok(records)
    }

    /// Removes the oldest command outputs until the stored outputs are within the limits on number
    /// and total size. Keeps the outputs of running commands. Also keeps the outputs of the newest
    /// lease, because that lease may still be active.
    fn make_room(&self, records: Vec<Record>, token: FencingToken) -> HostResult<()> {
        let newest = records.iter().map(|record| record.token).fold(token, Ord::max);
        let size = |record: &Record| record.text(&self.folder).metadata().map_or(0, |file| file.len());
        let mut bytes: u64 = records.iter().map(size).sum();
        let mut count = records.len();
        for record in records {
            if bytes <= MAX_TOTAL_BYTES && count < MAX_OUTPUTS {
                break;
            }
            if record.end.is_some() && (record.token != newest || newest == FencingToken::default()) {
                bytes = bytes.saturating_sub(size(&record));
                count -= 1;
                for path in [record.text(&self.folder), record.path(&self.folder)] {
                    found(std::fs::remove_file(&path)).map_err(failed("cannot remove", &path))?;
                }
            }
        }
        Ok(())
    }
}

/// Creates a new record for a command that has started.
fn next(records: &[Record], origin: &Origin, started: &Started) -> Record {
    let command = started.argv.join(" ");
    let of_step = || records.iter().filter(|record| record.plan == origin.plan && record.step == origin.step);
    let before = of_step().filter(|record| record.command == command).map(|record| record.attempt).max();
    Record {
        plan: origin.plan.clone(),
        step: origin.step.to_owned(),
        number: of_step().map(|record| record.number).max().unwrap_or(0) + 1,
        attempt: before.unwrap_or(0) + 1,
        token: origin.token,
        unit: started.unit.clone(),
        command,
        started_at_ms: started.at_ms,
        end: None,
    }
}

fn as_json(record: &Record) -> Vec<u8> {
    // Serialization fails only for a map with keys that are not strings, and a `Record` contains no
    // such map.
    serde_json::to_vec_pretty(record).unwrap_or_default()
}

fn write_end(folder: &Utf8Path, record: Record, how: &str, well: bool) -> HostResult<()> {
    let end = End { at_ms: RealClock.unix_ms(), how: how.to_owned(), well };
    let record = Record { end: Some(end), ..record };
    let (path, json) = (record.path(folder), as_json(&record));
    // A full disk has no room for a second file, but the record's own block has room for its end.
    replace(&path, &json, 0o600).or_else(|error| {
        File::options().write(true).open(&path).and_then(|mut file| file.write_all(&json)).map_err(|_| error)
    })
}

/// Stores the output of one command while the command runs.
pub(super) struct OutputRecorder {
    folder: Utf8PathBuf,
    record: Record,
    /// The log file of the systemd unit. The field `at` is the current read position in this file.
    log: File,
    at: u64,
    /// The beginning of a line that is not complete yet.
    rest: Vec<u8>,
    /// The file with the stored output. `None` after a write has failed, because further writes
    /// would leave a gap in the output.
    text: Option<File>,
    /// How many bytes from the start of the command's output have been stored so far. When this
    /// number exceeds [`HEAD_BYTES`], the field `full` becomes true.
    beginning: usize,
    full: bool,
    /// The last lines of a long output. Lines are collected here only after the first
    /// [`HEAD_BYTES`] bytes of the output were stored.
    ending: VecDeque<String>,
    ending_bytes: usize,
    left_out: usize,
    /// Whether the read position is in the middle of a line because a part of the log was skipped.
    cut: bool,
}

impl OutputRecorder {
    /// Reads what the unit has written since the last call.
    pub(super) fn read(&mut self) -> io::Result<()> {
        let end = self.log.metadata()?.len();
        let mut buffer = vec![0; LONGEST_LINE];
        let mut lines = String::new();
        while self.at < end {
            self.skip_middle(end);
            let length = self.log.read_at(&mut buffer, self.at)?;
            if length == 0 {
                break;
            }
            self.at += length as u64;
            for piece in buffer.get(..length).unwrap_or_default().split_inclusive(|byte| *byte == b'\n') {
                if self.cut {
                    // The reader has skipped to the middle of a line, so drop the rest of this
                    // line. The rest may begin in the middle of a secret. The agent would not
                    // recognize such a partial secret, and would leave it unmasked.
                    self.left_out += piece.len();
                    self.cut = !piece.ends_with(b"\n");
                    continue;
                }
                self.rest.extend_from_slice(piece);
                if piece.ends_with(b"\n") || self.rest.len() >= LONGEST_LINE {
                    self.line(&mut lines);
                }
            }
        }
        self.write(&lines)
    }

    /// Skips the middle of a long output, because a command may print faster than the agent can
    /// store the output. `end` is the current size of the log.
    fn skip_middle(&mut self, end: u64) {
        let next = end.saturating_sub(TAIL_BYTES as u64);
        if self.full && next > self.at {
            let passed = usize::try_from(next - self.at).unwrap_or(usize::MAX);
            self.left_out = self.left_out.saturating_add(passed) + self.rest.len() + self.ending_bytes;
            self.rest.clear();
            self.ending.clear();
            (self.ending_bytes, self.at, self.cut) = (0, next, true);
        }
    }

    fn write(&mut self, lines: &str) -> io::Result<()> {
        let written = self.text.as_mut().map_or(Ok(()), |text| text.write_all(lines.as_bytes()));
        if written.is_err() {
            self.text = None;
        }
        written
    }

    /// Reads the rest of the log, including a last line without a newline, and records how the
    /// command ended.
    pub(super) fn finish(mut self, how: &str, well: bool) -> HostResult<()> {
        let path = self.record.text(&self.folder);
        let written = self.read().and_then(|()| {
            let mut lines = String::new();
            if !self.rest.is_empty() {
                self.line(&mut lines);
            }
            if self.left_out > 0 {
                // Writing to a String cannot fail.
                let _ = writeln!(lines, "({} bytes of output are left out here)", self.left_out);
            }
            lines.extend(self.ending.drain(..));
            self.write(&lines)
        });
        // Record how the command ended, even if its output could not be written completely.
        write_end(&self.folder, self.record, how, well)?;
        written.map_err(failed("cannot write", &path))
    }

    fn line(&mut self, lines: &mut String) {
        let line = clean_output::line(&self.rest) + "\n";
        self.beginning += self.rest.len();
        self.rest.clear();
        self.full |= self.beginning > HEAD_BYTES;
        if !self.full {
            lines.push_str(&line);
            return;
        }
        self.ending_bytes += line.len();
        self.ending.push_back(line);
        while self.ending_bytes > TAIL_BYTES
            && let Some(line) = self.ending.pop_front()
        {
            self.ending_bytes -= line.len();
            self.left_out += line.len();
        }
    }
}
