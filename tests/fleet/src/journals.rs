//! Reads the files in which an agent stores its journals and the highest fencing token.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use camino::Utf8Path;
use liftlock_agent_engine::fence::Fence;
use liftlock_agent_engine::journal::{self, Header};
use liftlock_agent_linux::LocalDisk;

/// The journal of a lease.
#[derive(Debug, Clone)]
pub struct LeaseJournal {
    /// The header, which describes the lease.
    pub header: Header,
}

/// All journals of an agent, oldest lease first.
pub fn journals(state_dir: &Utf8Path) -> Result<Vec<LeaseJournal>> {
    'again: loop {
        let mut found = Vec::new();
        for entry in state_dir.join("journal").read_dir_utf8().into_iter().flatten() {
            let path = entry?.into_path();
            if !matches!(path.extension(), Some("journal" | "ended")) {
                continue;
            }
            match journal::records(&LocalDisk, &path) {
                // The file is gone because the agent has just closed and renamed this journal. List
                // the folder again.
                Err(_) if !path.exists() => continue 'again,
                read => found.push(LeaseJournal { header: read.with_context(|| path.to_string())?.0 }),
            }
        }
        found.sort_by_key(|journal| journal.header.token);
        return Ok(found);
    }
}

/// The highest fencing token that an agent has stored on its disk; 0 if it has seen none.
pub fn fence(state_dir: &Utf8Path) -> Result<u64> {
    Ok(Fence::open(Arc::new(LocalDisk), state_dir.join("fence"))?.highest().0)
}
