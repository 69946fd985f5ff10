//! Checks free disk space.

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::PrepareContext;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::message;

pub(crate) const MIB: u64 = 1 << 20;

/// The bytes for a snapshot of a database of this size, for its trial restore, and for the write-ahead
/// log that this restore creates.
pub(crate) fn room_for_a_snapshot(database: u64) -> u64 {
    2 * database + 64 * MIB
}

/// The free disk space that one folder needs.
pub(crate) struct Need {
    pub(crate) path: Utf8PathBuf,
    pub(crate) bytes: u64,
}

/// Fails if a file system has too little free space for `needs`. Entries of `needs` that share a
/// file system are added up. `action` says what the space is for, such as `pull IMAGE`.
pub(crate) async fn require_space(
    cx: &PrepareContext,
    needs: Vec<Need>,
    action: &str,
) -> Result<(), StepFailure> {
    let findings = too_full(&cx.host, needs).await?;
    if findings.is_empty() {
        return Ok(());
    }
    Err(StepFailure::Refused(format!(
        "{0} does not have enough space to {action}. Cause: {1}. Hint: Free some space, then run `liftlock \
         retry {0}`",
        cx.node,
        message::joined(&findings)
    )))
}

/// Returns a message for each file system that has too little free space for `needs`. Entries of
/// `needs` that share a file system are added up.
pub(crate) async fn too_full(host: &Host, needs: Vec<Need>) -> HostResult<Vec<String>> {
    let mut systems: Vec<(u64, u64, Vec<Need>)> = Vec::new();
    for need in needs {
        let space = host.files.space(&need.path).await?;
        match systems.iter_mut().find(|(device, ..)| *device == space.device) {
            Some((_, _, needs)) => needs.push(need),
            None => systems.push((space.device, space.free, vec![need])),
        }
    }
    let mut findings = Vec::new();
    for (_, free, needs) in systems {
        let total: u64 = needs.iter().map(|need| need.bytes).sum();
        if total > free {
            let parts: Vec<String> =
                needs.iter().map(|need| format!("{} MiB for {}", mebibytes(need.bytes), need.path)).collect();
            findings.push(format!(
                "{} MiB are needed ({}), but only {} MiB are free on that file system",
                mebibytes(total),
                parts.join(", "),
                free / MIB
            ));
        }
    }
    Ok(findings)
}

pub(crate) fn mebibytes(bytes: u64) -> u64 {
    bytes.div_ceil(MIB)
}
