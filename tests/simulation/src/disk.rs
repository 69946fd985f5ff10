//! The simulated disk on which an agent stores its journals and the highest fencing token. Every
//! write is durable at once, as the trait `Disk` requires. Only a deliberately injected bug
//! (`Sabotage`) changes this.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::journal::Header;
use liftlock_agent_engine::transition::Event;
use liftlock_agent_host::disk::{Appender, Disk};
use liftlock_model::Twin;
use serde::Deserialize;

use super::invariants::Invariants;
use super::lock;
use super::sabotage::Sabotage;
use super::schedule::Arrives;

/// The number of bytes before the payload of each record in a journal.
const FRAME_HEAD: usize = 12;

/// The disk of a node. Clones share its state.
#[derive(Clone)]
pub(super) struct SimulatedDisk {
    node: String,
    invariants: Invariants,
    sabotage: Option<Sabotage>,
    /// The node's machine. It is set only if the rollout replaces the machine's whole system.
    ///
    /// The simulated disk then also writes the fencing token to a file on this machine. The agent
    /// exports this file to the new system. If the file is missing, the agent knows that the system
    /// was replaced.
    machine: Option<Twin>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<Utf8PathBuf, Vec<u8>>,
    /// The number of bytes of each file that are durable. The remaining bytes are only in the page
    /// cache.
    durable: BTreeMap<Utf8PathBuf, usize>,
    full: bool,
    /// True if the agent crashed in the middle of an append to a journal. Later writes by the
    /// crashed process have no effect.
    dead: bool,
}

#[derive(Deserialize)]
struct Record {
    what: Event,
}

impl SimulatedDisk {
    pub(super) fn new(node: &str, invariants: &Invariants, sabotage: Option<Sabotage>) -> Self {
        Self {
            node: node.to_owned(),
            invariants: invariants.clone(),
            sabotage,
            machine: None,
            state: Arc::default(),
        }
    }

    /// Makes the disk also write the fencing token to a file on `machine`. This is needed if the
    /// rollout replaces the machine's whole system.
    pub(super) fn in_machine(self, machine: &Twin) -> Self {
        Self { machine: Some(machine.clone()), ..self }
    }

    /// Simulates a full disk if `full` is true, and a disk with free space otherwise.
    pub(super) fn fill(&self, full: bool) {
        lock(&self.state).full = full;
    }

    /// Prepares the disk for a restart of the agent. After a power cut, this removes all data that
    /// was not durable.
    pub(super) fn agent_starts(&self, after_power_cut: bool) {
        let mut state = lock(&self.state);
        state.dead = false;
        let volatile = std::mem::take(&mut state.durable);
        if after_power_cut {
            for (path, length) in volatile {
                if let Some(file) = state.files.get_mut(&path) {
                    file.truncate(length);
                }
            }
        }
    }

    /// The journals that are not closed.
    pub(super) fn open_journals(&self) -> Vec<String> {
        let state = lock(&self.state);
        let open = state.files.keys().filter(|path| path.extension() == Some("journal"));
        open.map(ToString::to_string).collect()
    }

    fn is_fence(path: &Utf8Path) -> bool {
        path.file_name() == Some("fence")
    }

    fn record(bytes: &[u8]) -> Option<Event> {
        serde_json::from_slice::<Record>(bytes.get(FRAME_HEAD..)?).ok().map(|record| record.what)
    }
}

fn full() -> io::Error {
    ErrorKind::StorageFull.into()
}

impl Disk for SimulatedDisk {
    fn read(&self, path: &Utf8Path) -> io::Result<Option<Vec<u8>>> {
        Ok(lock(&self.state).files.get(path).cloned())
    }

    fn list(&self, folder: &Utf8Path) -> io::Result<Vec<String>> {
        let state = lock(&self.state);
        let inside = state.files.keys().filter(|path| path.parent() == Some(folder));
        Ok(inside.filter_map(|path| path.file_name()).map(str::to_owned).collect())
    }

    fn create_folder(&self, _: &Utf8Path) -> io::Result<()> {
        Ok(())
    }

    fn replace(&self, path: &Utf8Path, content: &[u8]) -> io::Result<()> {
        if self.sabotage == Some(Sabotage::NoTokenCheck) && Self::is_fence(path) {
            return Ok(());
        }
        let mut state = lock(&self.state);
        if state.dead || state.full {
            return Err(full());
        }
        state.files.insert(path.to_owned(), content.to_vec());
        drop(state);
        if let Some(twin) = self.machine.as_ref().filter(|_| Self::is_fence(path)) {
            twin.world().change(&self.node, |machine| machine.disk.put(path, content, 0o600));
        }
        if path.extension() == Some("journal")
            && let Some(header) = content.get(FRAME_HEAD..)
            && let Ok(header) = serde_json::from_slice::<Header>(header)
        {
            self.invariants.journal_started(&self.node, header);
        }
        Ok(())
    }

    fn append_to(&self, path: &Utf8Path, length: u64) -> io::Result<Box<dyn Appender>> {
        let mut state = lock(&self.state);
        let file = state.files.get_mut(path).ok_or(ErrorKind::NotFound)?;
        file.truncate(usize::try_from(length).unwrap_or(usize::MAX));
        Ok(Box::new(SimulatedFile { disk: self.clone(), path: path.to_owned() }))
    }

    fn rename(&self, from: &Utf8Path, to: &Utf8Path) -> io::Result<()> {
        let mut state = lock(&self.state);
        let content = state.files.remove(from).ok_or(ErrorKind::NotFound)?;
        state.files.insert(to.to_owned(), content);
        Ok(())
    }

    fn remove(&self, path: &Utf8Path) -> io::Result<()> {
        lock(&self.state).files.remove(path);
        Ok(())
    }
}

struct SimulatedFile {
    disk: SimulatedDisk,
    path: Utf8PathBuf,
}

impl Appender for SimulatedFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let ends = self.disk.invariants.append(&self.disk.node);
        let mut state = lock(&self.disk.state);
        if state.dead || state.full {
            return Err(full());
        }
        let arrive = match ends {
            None | Some(Arrives::All) => bytes.len(),
            Some(Arrives::Half) => bytes.len() / 2,
            Some(Arrives::Nothing) => 0,
        };
        state.dead = ends.is_some();
        let file = state.files.get_mut(&self.path).ok_or(ErrorKind::NotFound)?;
        let before = file.len();
        file.extend_from_slice(bytes.get(..arrive).unwrap_or(bytes));
        if self.disk.sabotage == Some(Sabotage::NoFsync) {
            state.durable.entry(self.path.clone()).or_insert(before);
            return Ok(());
        }
        drop(state);
        if arrive == bytes.len()
            && let Some(event) = SimulatedDisk::record(bytes)
        {
            self.disk.invariants.journalled(&self.disk.node, &event);
        }
        if ends.is_some() { Err(ErrorKind::Other.into()) } else { Ok(()) }
    }
}
