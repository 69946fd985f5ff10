//! Watches `UpgradePlan`s that people or tools maintain. `liftlock serve --plans DIR` watches a
//! folder, and `--plans-kubeconfig FILE` watches the objects in the cluster ([`resource`]).
//!
//! The folder is a Git checkout or a mounted `ConfigMap`. It must have exactly one document. The
//! coordinator starts the upgrade only if no other rollout is active. It also waits until it has
//! read the same content twice in a row, so that it never uses a half-written document.
//!
//! The coordinator stores the document's hash and the new rollout in one atomic write. So an
//! upgrade that was aborted, rolled back or completed does not start again until the document
//! changes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use liftlock_keeper::{Followed, Keeper};
use tokio::time::sleep;

use crate::blocking::blocking;

mod attempt;
mod folder;
pub mod resource;
mod select_document;

#[cfg(test)]
mod tests;

use attempt::Attempts;
use select_document::Wanted;

/// How often the coordinator looks for `UpgradePlan` documents in the watched folder or in the
/// cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Watches a folder for an `UpgradePlan` document, and starts the upgrade that the document
/// describes.
pub struct Follower {
    keeper: Arc<Keeper>,
    folder: PathBuf,
    /// The hash of the document at the last check.
    seen: Option<String>,
    attempts: Attempts,
}

impl Follower {
    /// Creates a [`Follower`] that watches `folder`. Does not check the folder yet.
    pub fn new(keeper: Arc<Keeper>, folder: PathBuf) -> Self {
        Self { keeper, folder, seen: None, attempts: Attempts::default() }
    }

    /// Checks the watched folder for `UpgradePlan` documents regularly, and reports any problems to
    /// operators.
    pub async fn follow(mut self) {
        loop {
            let problems = self.poll_once().await.err().into_iter().collect();
            self.keeper.report_plans(problems);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks the watched folder once. If possible, starts the upgrade that the folder's document
    /// describes. The error says why the upgrade did not start.
    async fn poll_once(&mut self) -> Result<(), String> {
        let folder = self.folder.clone();
        let found = blocking(move || folder::documents(&folder)).await;
        let files = found.map_err(|error| error.to_string())?;
        let wanted = select_document::only_one(&self.folder, &files)?;
        let followed = Followed::File { name: wanted.file.clone() };
        if self.keeper.acted_on(&followed).as_ref() == Some(&wanted.hash) {
            return self.attempts.follow(&self.keeper, &followed, &wanted.document, &wanted.hash).await;
        }
        if self.seen.replace(wanted.hash.clone()).as_ref() != Some(&wanted.hash) {
            return Ok(());
        }
        if let Some(plan) = self.keeper.unfinished() {
            let Wanted { file, document, hash } = &wanted;
            let edited = attempt::edit(&self.keeper, &followed, document, hash).await;
            return edited.map_err(|why| {
                format!("{file} will not be applied until the rollout of plan {plan} has ended. Cause: {why}")
            });
        }
        let started = self.attempts.begin(&self.keeper, &followed, &wanted.document, &wanted.hash).await;
        started.map_err(|why| format!("{} is refused. Cause: {why}", wanted.file))
    }
}
