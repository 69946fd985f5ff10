//! Reads the stored output of commands, so that operators can see what the steps of a plan did.
//! Each command has two files in `output/` in the agent's state folder: its output, and a record
//! that describes the command. The crate `liftlock-agent-linux` writes both.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_proto::name::{FencingToken, PlanId};
use liftlock_proto::v1;
use serde::{Deserialize, Serialize};

use crate::{Files, HostError, HostResult, Layout, inspected};

/// The file extension of a command record. Such a file describes one command of a step. The
/// command's output is in a file with the same name and the extension `.log`.
const RECORD: &str = ".json";

/// The maximum number of bytes of command output that the agent sends in one message. The output
/// can triple in size, because each byte of invalid UTF-8 is replaced with a three-byte character.
/// Even then, the message must not exceed the coordinator's size limit.
const PAGE: u64 = 256 * 1024;

/// The largest number of commands that `liftlock logs` lists for a node. If there are more, only
/// the newest are listed.
const MAX_LISTED_COMMANDS: usize = 500;

/// Identifies the step that started a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The plan that the step belongs to.
    pub plan: PlanId,
    /// The step's name.
    pub step: &'static str,
    /// The fencing token of the lease under which the step runs. 0 if the command only prepares the
    /// node, without a lease.
    pub token: FencingToken,
}

/// The record of a command that a step ran.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The plan's id.
    pub plan: PlanId,
    /// The step's name.
    pub step: String,
    /// The command's sequence number, starting at 1. Commands are numbered separately for each step
    /// of each plan.
    pub number: u32,
    /// How many times the step has started this command, including this run.
    pub attempt: u32,
    /// The fencing token of the lease under which the step ran. 0 if the command only prepared the
    /// node, without a lease.
    pub token: FencingToken,
    /// The transient systemd unit that ran the command.
    pub unit: String,
    /// The command with its arguments.
    pub command: String,
    /// The time at which the command started, in milliseconds since the Unix epoch.
    pub started_at_ms: u64,
    /// How the command ended. `None` while it runs.
    pub end: Option<End>,
}

/// How a command ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct End {
    /// The time at which the command ended, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The result, such as `exit status 0`.
    pub how: String,
    /// Whether the exit status means success.
    pub well: bool,
}

impl Record {
    /// The file name of the command's record, without the extension. The command's output file has
    /// the same base name.
    pub fn name(&self) -> String {
        format!("{}.{}.{}", self.plan, self.step, self.number)
    }

    /// The path of this record's file. The command's output is in a separate file.
    pub fn path(&self, folder: &Utf8Path) -> Utf8PathBuf {
        folder.join(self.name() + RECORD)
    }

    /// The path of the text file with the command's output.
    pub fn text(&self, folder: &Utf8Path) -> Utf8PathBuf {
        text_of(folder, &self.name())
    }
}

fn text_of(folder: &Utf8Path, name: &str) -> Utf8PathBuf {
    folder.join(format!("{name}.log"))
}

/// The folder with the record and the output of each command.
pub fn folder(layout: &Layout) -> Utf8PathBuf {
    layout.state_dir.join("output")
}

/// Returns the names of the record files in `files`, without their extension. Ignores all other
/// files.
pub fn names(files: &[String]) -> impl Iterator<Item = &str> {
    files.iter().filter_map(|file| file.strip_suffix(RECORD))
}

/// Parses a record. `None` if the record is invalid, for example because a newer agent wrote it.
pub fn read(name: &str, content: &[u8]) -> Option<Record> {
    let record = serde_json::from_slice(content);
    record
        .inspect_err(|error| {
            tracing::warn!(name, %error, "cannot parse the stored record of a command, so `liftlock logs` will not show this command");
        })
        .ok()
}

/// Sorts records by the time when the commands started.
pub fn sort(records: &mut [Record]) {
    records.sort_by_key(|record| (record.started_at_ms, record.token, record.number));
}

/// Lists the most recent commands that steps ran on this node, in chronological order. If `step` is
/// not empty, lists only the commands of that step.
pub async fn list(files: &dyn Files, layout: &Layout, step: &str) -> HostResult<Vec<Record>> {
    let folder = folder(layout);
    let mut records = Vec::new();
    for name in names(&files.list(&folder).await?) {
        // The file may have been removed since it was listed.
        let content = files.read(&folder.join(format!("{name}{RECORD}"))).await?;
        records.extend(content.and_then(|content| read(name, &content)));
    }
    records.retain(|record| step.is_empty() || record.step == step);
    sort(&mut records);
    Ok(records.split_off(records.len().saturating_sub(MAX_LISTED_COMMANDS)))
}

/// Reads a part of a command's output, starting at an offset. Returns as many whole lines as fit
/// into one message to the coordinator, or `None` if the output no longer exists.
pub async fn page(
    files: &dyn Files,
    layout: &Layout,
    wanted: &v1::ReadOutput,
) -> HostResult<Option<v1::OutputText>> {
    let folder = folder(layout);
    if !names(&files.list(&folder).await?).any(|kept| kept == wanted.command) {
        return Ok(None);
    }
    let path = text_of(&folder, &wanted.command);
    let (offset, last) = (wanted.offset, wanted.last);
    let read = inspected(files, &path, move |file| {
        let start = if last == 0 { offset } else { offset.max(file.size().saturating_sub(last)) };
        let length = file.size().saturating_sub(start).min(PAGE);
        let mut bytes = vec![0; usize::try_from(length).unwrap_or_default()];
        file.read_at(start, &mut bytes).map(|()| (start, bytes))
    });
    let (start, bytes) = match read.await? {
        None => (offset, Vec::new()),
        Some(read) => read.map_err(|source| HostError::File { doing: "cannot read", path, source })?,
    };
    let after = |line_end: Option<usize>| line_end.map_or(0, |end| end + 1);
    let end = after(bytes.iter().rposition(|byte| *byte == b'\n'));
    // If the beginning of the output was skipped, the first line may be incomplete. Leave it out.
    let begin = if start > offset { after(bytes.iter().position(|byte| *byte == b'\n')) } else { 0 };
    let text = String::from_utf8_lossy(bytes.get(begin..end).unwrap_or_default()).into_owned();
    let next = start.saturating_add(u64::try_from(end).unwrap_or_default());
    Ok(Some(v1::OutputText { text, next }))
}

impl From<Record> for v1::CommandEntry {
    fn from(record: Record) -> Self {
        let name = record.name();
        let end = record.end.unwrap_or(End { at_ms: 0, how: String::new(), well: false });
        Self {
            name,
            plan_id: record.plan.to_string(),
            step: record.step,
            attempt: record.attempt,
            fencing_token: record.token.0,
            command: record.command,
            started_at_ms: record.started_at_ms,
            ended_at_ms: end.at_ms,
            result: end.how,
            failed: end.at_ms > 0 && !end.well,
        }
    }
}
