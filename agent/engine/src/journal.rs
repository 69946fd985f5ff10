//! The journal of one lease on this node. It records the start and the end of each step. Every
//! record is on the disk before the engine continues.
//!
//! Opening the journal removes an incomplete last record. This is safe: the write never succeeded,
//! so the engine never acted on that record. Any other record with a wrong checksum is an error.

use std::io::{self, ErrorKind};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::disk::{Appender, Disk};
use liftlock_proto::name::{FencingToken, NodeName, PlanId};
use liftlock_proto::plan::Purpose;
use liftlock_proto::step::{STEP_LIST_VERSION, Step};
use serde::{Deserialize, Serialize};

use crate::context::Captured;
use crate::frame::{self, MAX_PAYLOAD, Next};
use crate::transition::{Event, Illegal, State};

/// The version of the file format. Increase it when an older agent could misread a newer journal.
const FORMAT: u32 = 1;

/// The first record of a journal. It describes the lease, so that a restarted agent can continue
/// the lease.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Header {
    /// The version of the file format.
    pub format: u32,
    /// The node that wrote the journal. The agent refuses another node's journal, such as one on a
    /// cloned disk.
    pub node: NodeName,
    /// The plan that the lease belongs to.
    pub plan: PlanId,
    /// The plan's hash, in lower-case hexadecimal.
    pub plan_hash: String,
    /// The lease's fencing token.
    pub token: FencingToken,
    /// Whether the lease upgrades the node or rolls it back.
    #[serde(default)]
    pub purpose: Purpose,
    /// The value of [`STEP_LIST_VERSION`] when the journal was created.
    pub step_list: u32,
    /// The lease's steps, in order.
    pub steps: Vec<Step>,
    /// The states that earlier leases of this plan captured. Each entry is the node's state from
    /// before one step. Steps that were rolled back have no entry.
    pub inherited: Captured,
    /// The time at which the agent received the lease, in milliseconds since the Unix epoch.
    pub granted_at_ms: u64,
}

impl Header {
    /// The header of a new lease.
    pub fn new(
        node: NodeName,
        plan: PlanId,
        plan_hash: String,
        token: FencingToken,
        purpose: Purpose,
        steps: Vec<Step>,
    ) -> Self {
        Self {
            format: FORMAT,
            node,
            plan,
            plan_hash,
            token,
            purpose,
            step_list: STEP_LIST_VERSION,
            steps,
            inherited: Captured::new(),
            granted_at_ms: 0,
        }
    }

    /// Whether `self` and `other` describe the same lease with the same steps.
    pub fn same_lease(&self, other: &Self) -> bool {
        let key = |header: &Self| (header.plan.clone(), header.plan_hash.clone(), header.token);
        key(self) == key(other) && self.purpose == other.purpose && self.steps == other.steps
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Entry {
    /// The time at which the event was recorded, in milliseconds since the Unix epoch. The engine
    /// does not use this time.
    at_ms: u64,
    #[serde(rename = "what")]
    event: Event,
}

/// Why a journal cannot be written or used.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The disk has no space for the journal record, so the engine did not start its next action.
    #[error(
        "cannot write the journal {path}. Cause: {source}. Note: The agent has stopped before its next \
         change to the node, and nothing is lost. Hint: Free some disk space, or raise the quota or file \
         size limit. Then run `liftlock retry` for this node"
    )]
    NoRoom {
        /// The journal's path.
        path: Utf8PathBuf,
        /// The cause: no space, a quota, or a limit on the size of files.
        source: io::Error,
    },
    /// A disk operation failed. If there is no space for a record, the error is [`Self::NoRoom`]
    /// instead.
    #[error("cannot {doing} {path}. Cause: {source}")]
    Io {
        /// What failed, such as `read the journal`.
        doing: &'static str,
        /// The path of the journal, or of the folder with all journals.
        path: Utf8PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// An earlier append failed. The agent does not know where the file ends until it opens the
    /// journal again.
    #[error(
        "the agent stopped writing to the journal {0} after a write error. Note: The agent will open the \
         journal again before the next step"
    )]
    Unusable(Utf8PathBuf),
    /// The file was damaged after it was written.
    #[error(
        "the journal {path} is damaged at byte {offset}. Cause: {why}. Note: The agent runs no steps, \
         because only the journal says which steps have already run. Hint: Check by hand how far the \
         upgrade of this node has come. Then move the journal to another folder and restart liftlock-agent. \
         Finally, run `liftlock retry` for this node"
    )]
    Damaged {
        /// The journal's path.
        path: Utf8PathBuf,
        /// The offset of the damaged record in the file, in bytes.
        offset: usize,
        /// Why the record is invalid.
        why: String,
    },
    /// The plan cannot be rolled back, because one of its journals is missing. Without that
    /// journal, the agent does not know what the plan changed on this node.
    #[error(
        "cannot roll back this node. Cause: a journal of plan {plan} is missing from {folder}, so the agent \
         does not know which steps to undo. Hint: If you have a copy of the journals, restore them and run \
         `liftlock retry` for this node. Hint: Otherwise, repair the node by hand from its backup in \
         /etc/kubernetes/tmp. Then move that backup and this plan's other journals to another folder, and \
         run `liftlock abort`"
    )]
    NothingKnown {
        /// The plan to roll back.
        plan: PlanId,
        /// The folder for journals.
        folder: Utf8PathBuf,
    },
    /// The plan cannot be rolled back, because another plan has run on the node since.
    #[error(
        "cannot roll back plan {plan} on this node. Cause: plan {later} has run here since. Note: The \
         coordinator may have been restored from an older copy. Hint: Run `liftlock abort`, and make a new plan"
    )]
    Overtaken {
        /// The plan to roll back.
        plan: PlanId,
        /// The plan of the node's last lease.
        later: PlanId,
    },
    /// The journal is valid, but it belongs to another node or lease, or another version of
    /// Liftlock wrote it.
    #[error("the agent started no step, because it cannot use the journal {path}. Cause: {why}")]
    Foreign {
        /// The journal's path.
        path: Utf8PathBuf,
        /// Why the agent cannot use the journal, and what to do.
        why: String,
    },
    /// The engine tried to record an event that cannot follow the last one. Nothing was written.
    #[error(
        "internal error: the agent produced an inconsistent entry for the journal {path}, and did not write \
         it. Cause: {source}. Hint: Please report this bug"
    )]
    Illegal {
        /// The journal's path.
        path: Utf8PathBuf,
        /// Why the event is invalid.
        source: Illegal,
    },
}

/// A journal that is open for appending.
pub struct Journal {
    path: Utf8PathBuf,
    header: Header,
    state: State,
    file: Box<dyn Appender>,
    length: usize,
    usable: bool,
}

/// The content of a journal that was opened read-only.
pub(crate) struct JournalContents {
    pub(crate) header: Header,
    pub(crate) state: State,
    /// The total size of the complete records in the file, in bytes.
    length: usize,
}

impl Journal {
    /// Creates a journal. The file appears with its complete header, or not at all.
    pub fn create(disk: &dyn Disk, path: Utf8PathBuf, header: Header) -> Result<Self, JournalError> {
        let state = start(&path, &header)?;
        let frame = encode(&path, 0, &header)?;
        disk.replace(&path, &frame).map_err(failed("create the journal", &path))?;
        let file = disk.append_to(&path, frame.len() as u64).map_err(failed("create the journal", &path))?;
        Ok(Self { path, header, state, file, length: frame.len(), usable: true })
    }

    /// Opens a journal after a restart. Removes the last record if it is incomplete, because that
    /// write never succeeded. Any other invalid record is an error.
    pub fn open(disk: &dyn Disk, path: Utf8PathBuf) -> Result<Self, JournalError> {
        let JournalContents { header, state, length } = read(disk, &path)?;
        let file = disk.append_to(&path, length as u64).map_err(failed("open the journal", &path))?;
        Ok(Self { path, header, state, file, length, usable: true })
    }

    /// Writes an event to the disk. If this fails, the journal's state stays unchanged, and the
    /// journal must be opened again before it accepts another event.
    pub fn append(&mut self, at_ms: u64, event: &Event) -> Result<(), JournalError> {
        if !self.usable {
            return Err(JournalError::Unusable(self.path.clone()));
        }
        let illegal = |source| JournalError::Illegal { path: self.path.clone(), source };
        let next = self.state.after(event).map_err(illegal)?;
        let frame = encode(&self.path, self.length, &Entry { at_ms, event: event.clone() })?;
        self.usable = false;
        self.file.append(&frame).map_err(failed("write the journal", &self.path))?;
        self.usable = true;
        self.length += frame.len();
        self.state = next;
        Ok(())
    }

    /// The lease that this journal belongs to.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The progress of the lease.
    pub fn state(&self) -> &State {
        &self.state
    }
}

/// Reads a journal. Returns an error if any complete record is invalid.
pub(crate) fn read(disk: &dyn Disk, path: &Utf8Path) -> Result<JournalContents, JournalError> {
    scan(disk, path, |_| {})
}

/// Reads the header and all events of a journal, oldest event first. Each event comes with its time
/// in milliseconds since the Unix epoch. This function never changes the file, so it is safe to
/// call while the agent writes to the file.
pub fn records(disk: &dyn Disk, path: &Utf8Path) -> Result<(Header, Vec<(u64, Event)>), JournalError> {
    let mut records = Vec::new();
    let reading = scan(disk, path, |entry| records.push((entry.at_ms, entry.event)))?;
    Ok((reading.header, records))
}

fn scan(
    disk: &dyn Disk,
    path: &Utf8Path,
    mut each: impl FnMut(Entry),
) -> Result<JournalContents, JournalError> {
    let bytes = disk.read(path).map_err(failed("read the journal", path))?;
    let bytes = bytes.ok_or_else(|| failed("read the journal", path)(ErrorKind::NotFound.into()))?;
    let damaged = |offset, why: &dyn std::fmt::Display| JournalError::Damaged {
        path: path.to_owned(),
        offset,
        why: why.to_string(),
    };
    let frame_at = |offset| frame::next(&bytes, offset).map_err(|damage| damaged(damage.offset, &damage.why));

    let Next::Frame { payload, end } = frame_at(0)? else {
        return Err(damaged(0, &"the first entry is incomplete"));
    };
    // Check the format first: this agent may be unable to parse a newer header.
    let format: Format = serde_json::from_slice(payload).map_err(|error| damaged(0, &error))?;
    if format.format != FORMAT {
        let why = format!(
            "another version of liftlock-agent wrote the journal in format {}. The installed version reads \
             only format {FORMAT}. Hint: Reinstall the liftlock-agent version that this node had before. \
             Keep it until the node's upgrade or rollback has finished",
            format.format
        );
        return Err(JournalError::Foreign { path: path.to_owned(), why });
    }
    let header: Header = serde_json::from_slice(payload).map_err(|error| damaged(0, &error))?;
    let mut state = start(path, &header)?;
    let mut length = end;
    while let Next::Frame { payload, end } = frame_at(length)? {
        let entry: Entry = serde_json::from_slice(payload).map_err(|error| damaged(length, &error))?;
        state = state.after(&entry.event).map_err(|illegal| damaged(length, &illegal))?;
        each(entry);
        length = end;
    }
    Ok(JournalContents { header, state, length })
}

#[derive(Deserialize)]
struct Format {
    format: u32,
}

fn start(path: &Utf8Path, header: &Header) -> Result<State, JournalError> {
    if header.step_list != STEP_LIST_VERSION {
        let why = format!(
            "an incompatible version of liftlock-agent wrote the journal (step format {} instead of \
             {STEP_LIST_VERSION}). Hint: Reinstall the liftlock-agent version that this node had before. \
             Keep it until the node's upgrade or rollback has finished",
            header.step_list
        );
        return Err(JournalError::Foreign { path: path.to_owned(), why });
    }
    State::new(header.purpose, header.steps.iter().map(Step::name), header.inherited.clone())
        .map_err(|source| JournalError::Illegal { path: path.to_owned(), source })
}

fn encode(path: &Utf8Path, offset: usize, record: &impl Serialize) -> Result<Vec<u8>, JournalError> {
    let invalid =
        |why: String| failed("write the journal", path)(io::Error::new(ErrorKind::InvalidData, why));
    let payload = serde_json::to_vec(record).map_err(|error| invalid(error.to_string()))?;
    if payload.len() > MAX_PAYLOAD {
        return Err(invalid(format!(
            "the new entry has {} bytes, but the limit is {MAX_PAYLOAD} bytes",
            payload.len()
        )));
    }
    Ok(frame::encode(offset, &payload))
}

fn failed(doing: &'static str, path: &Utf8Path) -> impl FnOnce(io::Error) -> JournalError {
    let path = path.to_owned();
    move |source| match source.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
            JournalError::NoRoom { path, source }
        }
        _ => JournalError::Io { doing, path, source },
    }
}

#[cfg(test)]
mod tests;
