//! Checks the protected paths after the upgrade. Each path has a protection class that defines
//! which changes are allowed. If the upgrade may have caused a forbidden change, the step undoes
//! that change.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::protect::findings::{Finding, find};
use liftlock_agent_node::protect::manifest::Manifest;
use liftlock_agent_node::protect::repair;
use liftlock_agent_node::protect::rules::Rules;

pub(super) struct VerifyProtectedPaths;

#[async_trait]
impl StepRunner for VerifyProtectedPaths {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let backup = Backup::require(cx).await?;
        let Some(manifest) = Manifest::of(&cx.host, &backup).await? else {
            return Err(StepFailure::Refused(format!(
                "cannot check whether the upgrade has changed protected files. Cause: the backup {} has no \
                 record of these files. Hint: To record them now, run `liftlock retry {}`",
                backup.folder.path(),
                cx.node
            )));
        };
        let findings = find(&cx.host, &cx.plan, &Rules::load(&cx.host).await?, &manifest).await?;
        if findings.iter().any(Finding::may_be_from_upgrade) {
            return Ok(Observed::Partial);
        }
        repair::report_others(cx, &findings);
        Ok(Observed::Done)
    }

    /// Restores the protected paths that the upgrade may have changed. This step has no undo. A
    /// rollback checks the protected paths again when it undoes `seal-protected-paths`.
    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        repair::restore(cx).await
    }
}
