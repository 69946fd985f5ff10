//! What a coordinator does until it leads.
//!
//! A standby keeps its port closed. So a client that knows nothing of standbys goes on to the next
//! address of the coordinators' name, and a TCP balancer needs no special health check.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use liftlock_identity::authority::Authority;
use liftlock_identity::clock::SystemClock;
use liftlock_identity::files::{self, FileError};
use liftlock_identity::rotation::CaState;
use liftlock_store::etcd::{Candidate, Etcd, EtcdError, Standing};
use sd_notify::NotifyState;
use tokio::time::sleep;

use super::ServeError;
use super::settings::Settings;
use crate::blocking::blocking;

/// How often a standby looks whether it leads, and whether the CA has changed.
const LOOK: Duration = Duration::from_millis(250);

/// Whether the coordinator with this state folder is a standby, or was one when it stopped.
pub fn is_standby(state_dir: &Path) -> Result<bool, FileError> {
    files::is_file(&mark(state_dir))
}

/// The file that exists while the coordinator does not lead.
pub(super) fn mark(state_dir: &Path) -> PathBuf {
    state_dir.join("standby")
}

/// Returns when the candidate leads or is out. Meanwhile keeps this machine's CA and identity
/// current, so that `liftlock` commands work here too.
pub(super) async fn wait(
    etcd: &Arc<Etcd>,
    candidate: &Candidate,
    settings: &Arc<Settings>,
) -> Result<(), ServeError> {
    let (mut ca, mut announced) = (None, None);
    while candidate.standing() == Standing::StandsBy {
        let leader = candidate.coordinators().into_iter().next();
        let (etcd, settings) = (Arc::clone(etcd), Arc::clone(settings));
        ca = blocking(move || follow_ca(&etcd, &settings, ca)).await?;
        if let Some(leader) = leader.filter(|leader| announced.as_ref() != Some(leader)) {
            let status = format!("this coordinator stands by, and {leader} leads");
            tracing::info!("{status}");
            let _ = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(&status)]);
            announced = Some(leader);
        }
        sleep(LOOK).await;
    }
    Ok(())
}

/// Returns the CA from which this machine's identity comes. `known` is the result of the last call.
fn follow_ca(
    etcd: &Etcd,
    settings: &Settings,
    known: Option<CaState>,
) -> Result<Option<CaState>, ServeError> {
    let (folder, operator) = (settings.state_dir.join("ca"), settings.state_dir.join("operator"));
    let ca = match etcd.fetch_ca(&folder) {
        // The election decides when etcd has been away for too long.
        Err(EtcdError::Unreachable(_)) => return Ok(known),
        fetched => fetched?,
    };
    // The end of a rotation is left to the next leader, which records it in the history.
    if ca != known && ca.as_ref().is_some_and(|ca| !ca.is_finished) {
        Authority::open(&folder, &SystemClock)?.local_operator(&operator, &SystemClock)?;
        files::write(
            &operator.join("coordinator"),
            &format!("{}\n", settings.url_from_here(settings.listen)),
        )?;
    }
    Ok(ca)
}
