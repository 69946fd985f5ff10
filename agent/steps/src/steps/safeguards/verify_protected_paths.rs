//! Reports the protected paths that have changed since `seal-protected-paths`, and leaves them as
//! they are. Fails only if a path of the class `live` has lost its data.

use async_trait::async_trait;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepRunner};
use liftlock_agent_node::backup::{Backup, EARLIER};
use liftlock_agent_node::protect::class::CNI;
use liftlock_agent_node::protect::copies;
use liftlock_agent_node::protect::findings::{Finding, WHY_IT_HALTS, find};
use liftlock_agent_node::protect::manifest::Manifest;
use liftlock_agent_node::protect::rules::{Rules, is_in_package_folder};

use crate::progress::mark::Mark;

/// The maximum number of paths in a message. The coordinator shortens a long one, and would cut off
/// the hints.
const NAMED: usize = 10;

pub(crate) struct VerifyProtectedPaths;

#[async_trait]
impl StepRunner for VerifyProtectedPaths {
    /// A [`Mark`] records that this lease has reported the changes.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let backup = Backup::require(cx).await?;
        let Some(findings) = changes(cx, &backup).await? else {
            return Err(StepFailure::Refused(format!(
                "cannot check whether the upgrade has changed protected files. Cause: the backup {} has no \
                 record of these files. Hint: To record them now, run `liftlock retry {}`",
                backup.folder.path(),
                cx.node
            )));
        };
        let is_reported = findings.is_empty() || Mark::read(cx).await? == Some(reported(cx));
        let halts = findings.iter().any(|finding| finding.halts);
        Ok(if is_reported && !halts { Observed::Done } else { Observed::Partial })
    }

    async fn run(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        report(cx).await?;
        Ok(reported(cx).write(cx).await?)
    }
}

fn reported(cx: &Context) -> Mark {
    Mark { seen: [("lease".to_owned(), cx.lease.token().to_string())].into(), ..Mark::PLAIN }
}

async fn changes(cx: &Context, backup: &Backup) -> Result<Option<Vec<Finding>>, StepFailure> {
    let Some(manifest) = Manifest::of(&cx.host, backup).await? else { return Ok(None) };
    Ok(Some(find(&cx.host, &cx.plan, &Rules::load(&cx.host).await?, &manifest).await?))
}

/// Names the changed paths, and unpacks their earlier versions in the backup. Does nothing if the
/// backup has no record of the paths.
pub(crate) async fn report(cx: &Context) -> Result<(), StepFailure> {
    let Some(backup) = Backup::find(cx).await? else { return Ok(()) };
    let findings = changes(cx, &backup).await?.unwrap_or_default();
    let (lost, kept): (Vec<_>, Vec<_>) = findings.into_iter().partition(|finding| finding.halts);
    if !kept.is_empty() {
        let note = if kept.iter().any(|finding| finding.earlier.is_some()) {
            copies::unpack(cx, &backup, &kept).await?;
            format!(". Note: Earlier versions are in {}", backup.folder.path().join(EARLIER))
        } else {
            String::new()
        };
        let text = format!(
            "protected paths have changed. The agent leaves them as they are: {}{note}",
            named(&kept)
        );
        // A package may have made such a change. The network plug-in rewrites its files all the time.
        if kept.iter().any(|finding| is_in_package_folder(&finding.path) && !finding.path.starts_with(CNI)) {
            cx.reporter.warn(cx.step, &text);
        } else {
            cx.reporter.remark(cx.step, &text);
        }
    }
    if lost.is_empty() {
        return Ok(());
    }
    Err(StepFailure::Unproven(format!(
        "cannot accept the change of {0}. Cause: {WHY_IT_HALTS}. Hint: Restore each path by hand, then run \
         `liftlock retry {1}`. Hint: Or, if the change is intended, add the line `except PATH` to a .conf \
         file in /etc/liftlock/protect.d on {1}. Then run `liftlock retry {1}`",
        named(&lost),
        cx.node
    )))
}

/// Names the first [`NAMED`] changed paths, and says how many more there are.
fn named(findings: &[Finding]) -> String {
    let named: Vec<String> = findings.iter().take(NAMED).map(ToString::to_string).collect();
    match findings.len().saturating_sub(NAMED) {
        0 => named.join(", "),
        more => format!("{} and {more} more (`liftlock protect verify NODE` lists all)", named.join(", ")),
    }
}
