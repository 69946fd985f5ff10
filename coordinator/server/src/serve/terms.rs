//! The life of the process, as a series of terms. In a term, the process owns the store, has a
//! keeper and answers on its port. A term ends when the lead is lost, or when the store must be
//! opened again after a failed commit. The next term starts from the store alone, as after a crash.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::FusedFuture as _;
use liftlock_identity::files;
use liftlock_store::StoreError;
use liftlock_store::choice::choose_etcd;
use liftlock_store::etcd::{Candidate, Etcd, EtcdUrl};
use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::database::Database;
use super::metrics::{self, Sources};
use super::settings::{Settings, etcd_credentials, host_name};
use super::{Coordinator, ServeError, listen, optional, standby};
use crate::blocking::blocking;

/// The pause before the coordinator joins the election again after an error of etcd.
const RETRY: Duration = Duration::from_secs(1);

/// Runs one term after the other until `stop` completes.
pub(super) async fn run(mut settings: Settings, stop: impl Future<Output = ()>) -> Result<(), ServeError> {
    // A standby must not learn only at a take-over that it cannot listen. This also chooses one
    // port for all terms if the setting is 0.
    settings.listen = listen(settings.listen).await?.1;
    let (settings, sources) = (Arc::new(settings), watch::Sender::new(Sources::default()));
    let metrics = metrics::serve(settings.metrics_listen, sources.subscribe(), settings.state_dir.clone());
    let mut background = JoinSet::new();
    background.spawn(optional("the server for metrics", metrics));
    let mut stop = pin!(stop.fuse());
    while !stop.is_terminated() {
        let (coordinator, database) = tokio::select! {
            begun = begin(&settings, &sources) => begun?,
            () = &mut stop => break,
        };
        let term = (Arc::clone(&coordinator.keeper), Arc::clone(&coordinator.notifier));
        sources.send_modify(|sources| sources.term = Some(term));
        let end = async {
            tokio::select! {
                () = &mut stop => {}
                () = database.lost() => tracing::warn!("this coordinator has lost the lead"),
                () = database.recoverable() => {
                    tracing::info!("the database takes changes again, so the coordinator opens it anew");
                }
            }
            sources.send_modify(|sources| sources.term = None);
        };
        let served = coordinator.serve(end).await;
        let state_dir = settings.state_dir.clone();
        blocking(move || database.close(&state_dir)).await;
        served?;
    }
    Ok(())
}

/// Waits until this process owns the store, however long etcd is away.
async fn begin(
    settings: &Arc<Settings>,
    sources: &watch::Sender<Sources>,
) -> Result<(Coordinator, Database), ServeError> {
    let mut reported = false;
    loop {
        match try_begin(settings, sources).await {
            Err(ServeError::Store(StoreError::Etcd(error))) if error.may_pass() => {
                let status = format!(
                    "this coordinator cannot take part in the election, and keeps trying. Cause: {error}"
                );
                if !std::mem::replace(&mut reported, true) {
                    tracing::warn!("{status}");
                }
                let _ = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(&status)]);
            }
            begun => return begun,
        }
        sleep(RETRY).await;
    }
}

async fn try_begin(
    settings: &Arc<Settings>,
    sources: &watch::Sender<Sources>,
) -> Result<(Coordinator, Database), ServeError> {
    let state_dir = settings.state_dir.clone();
    let database = match &settings.store {
        None => blocking(move || Database::sled(&state_dir)).await?,
        Some(url) => {
            let leader = campaign(url, settings, sources).await?;
            blocking(move || Database::etcd(leader, &state_dir)).await?
        }
    };
    files::remove(&standby::mark(&settings.state_dir))?;
    Ok((Coordinator::with(Settings::clone(settings), database.clone()).await?, database))
}

async fn campaign(
    url: &EtcdUrl,
    settings: &Arc<Settings>,
    sources: &watch::Sender<Sources>,
) -> Result<Arc<Candidate>, ServeError> {
    files::make_folder(&settings.state_dir)?;
    choose_etcd(&settings.state_dir)?;
    files::write(&standby::mark(&settings.state_dir), "")?;
    // Each campaign reads the credentials, so a renewed certificate needs no restart.
    let etcd = Etcd::new(url, &etcd_credentials(&settings.config))?;
    let name = match host_name() {
        Some(host) if settings.listen.ip().is_unspecified() => host,
        _ => settings.listen.to_string(),
    };
    let entering = Arc::clone(&etcd);
    let candidate = Arc::new(blocking(move || Candidate::enter(&entering, &name)).await?);
    sources.send_modify(|sources| sources.candidate = Arc::downgrade(&candidate));
    standby::wait(&etcd, &candidate, settings).await?;
    Ok(candidate)
}
