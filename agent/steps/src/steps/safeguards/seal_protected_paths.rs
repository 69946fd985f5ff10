//! Records the state of the protected paths before the first change to the node. Also copies the
//! small files in these paths.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::HostError;
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::backup::digest::FileDigest;
use liftlock_agent_node::backup::index::Entry;
use liftlock_agent_node::protect::manifest::Manifest;
use liftlock_agent_node::protect::rules::Rules;
use liftlock_agent_node::protect::{copies, manifest};

use super::verify_protected_paths;

pub(crate) struct SealProtectedPaths;

#[async_trait]
impl StepRunner for SealProtectedPaths {
    /// The step is done if the backup contains the recorded state of the protected paths. All
    /// leases of a plan use the same backup and the same recorded state.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let Some(backup) = Backup::find(cx).await? else { return Ok(Observed::Absent) };
        let sealed = Manifest::of(&cx.host, &backup).await?.is_some();
        Ok(if sealed { Observed::Done } else { Observed::Absent })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        let Backup { folder, mut index } = Backup::require(cx).await?;
        if index.entries.iter().any(|entry| entry.path == manifest::NAME) {
            return Ok(());
        }
        let rules = Rules::load(&cx.host).await?;
        let known = Manifest::earlier(cx).await?;
        let mut sealed = Manifest::take(&cx.host, &rules, known.as_ref()).await?;
        let pack = copies::pack(cx, &folder, &mut sealed).await?;
        let path = folder.path().join(manifest::NAME);
        let json = serde_json::to_vec(&sealed).map_err(|source| HostError::Malformed {
            what: format!("cannot write {path}"),
            why: source.to_string(),
        })?;
        cx.host.files.write(&cx.permit()?, &path, &json, 0o600).await?;
        index.entries.push(Entry { path: copies::NAME.into(), digest: pack });
        index.entries.push(Entry { path: manifest::NAME.into(), digest: FileDigest::of(&json) });
        Ok(index.write(cx, &folder).await?)
    }

    /// Compares the protected paths with their recorded state, as the end of an upgrade does.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        verify_protected_paths::report(cx).await
    }

    /// The engine retries this step. An attempt can fail if another program writes to a file while
    /// the step reads the file. That write may be finished by the next attempt.
    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 3, pause: Duration::from_secs(5) }
    }
}
