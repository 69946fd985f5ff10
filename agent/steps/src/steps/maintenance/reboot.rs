//! Reboots the node. The journal has the ID of the old boot, and the agent resumes its lease in the
//! new one, as after a power cut.

use std::convert::Infallible;
use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::HostError;
use liftlock_agent_node::backup::Backup;
use liftlock_proto::argv;

use crate::components::kubelet;
use crate::disturbance::Disturbance;
use crate::disturbance::quorum::Quorum;
use crate::progress::api::{RETRY_INTERVAL, retry_transient};
use crate::progress::mark::Mark;

/// How long systemd may take to stop the agent. The kubelet can delay a shutdown for its pods.
const SHUTDOWN: Duration = Duration::from_mins(10);
/// The shutdown itself can make the command fail, so a failure counts only if the agent outlives it.
const AFTER_FAILURE: Duration = Duration::from_mins(1);

pub(crate) struct Reboot {
    pub(crate) only_if_needed: bool,
    pub(crate) quorum: Quorum,
}

#[async_trait]
impl StepRunner for Reboot {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let observed = Mark::observe(cx).await?;
        let is_needless = observed == Observed::Absent
            && self.only_if_needed
            && !cx.host.system_packages.needs_reboot().await?;
        Ok(if is_needless { Observed::Done } else { observed })
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        Ok(cx.host.boot_id().await?.into())
    }

    async fn run(&self, cx: &Context, old_boot: &PreState) -> Result<(), StepFailure> {
        let backup = Backup::require(cx).await?;
        if *old_boot == cx.host.boot_id().await? {
            require_bootable(cx).await?;
            let reboot = Box::pin(async { go_down(cx).await.map(drop) });
            // systemd stops a worker's pods more gently than the agent could.
            return if backup.index.role.is_control_plane() {
                Disturbance::Machine.forward(cx, Some(self.quorum), reboot).await
            } else {
                reboot.await
            };
        }
        Disturbance::Machine.resume(cx, Box::pin(async { Ok(()) })).await?;
        wait_for_report(cx).await?;
        Ok(Mark::PLAIN.write(cx).await?)
    }

    /// Only starts the kubelet. What keeps the node from working may be undone later.
    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        kubelet::resume(cx).await?;
        Ok(Mark::remove(cx).await?)
    }

    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 2, ..StepPolicy::default() }
    }
}

async fn require_bootable(cx: &Context) -> Result<(), StepFailure> {
    let packages = cx.host.system_packages.unbootable().await?;
    if packages.is_empty() {
        return Ok(());
    }
    Err(StepFailure::Refused(format!(
        "{0} might not boot, because the installation of {1} has not finished. Hint: Run `liftlock abort`, and \
         then `liftlock maintain {0} --system-updates --reboot always`",
        cx.node,
        packages.join(", ")
    )))
}

/// Returns only if the machine has not rebooted.
async fn go_down(cx: &Context) -> Result<Infallible, StepFailure> {
    cx.reporter.remark(cx.step, &format!("rebooting {}", cx.node));
    let ordered = cx.run("reboot", &argv::systemctl_reboot(), &kubelet::LIMITS.into()).await;
    cx.permit()?;
    cx.timed(TimeSpent::Wait, cx.host.clock.sleep(if ordered.is_ok() { SHUTDOWN } else { AFTER_FAILURE }))
        .await;
    ordered?;
    Err(StepFailure::Refused(format!(
        "{0} still runs ten minutes after the order to reboot. Hint: See `systemctl list-jobs` and \
             `systemd-inhibit` on the node. Reboot it, then run `liftlock retry {0}`",
        cx.node
    )))
}

async fn wait_for_report(cx: &Context) -> Result<(), StepFailure> {
    // After a quick reboot, the Node is still Ready from before.
    let (boot, limit) = (cx.host.boot_id().await?, kubelet::READY_WITHIN);
    let deadline = cx.host.clock.monotonic() + limit;
    while let Some(old) = retry_transient(cx, || cx.host.kube.node()).await?.boot_id.filter(|id| *id != boot)
    {
        if cx.host.clock.monotonic() >= deadline {
            let what = format!("the kubelet of {} to report after the reboot", cx.node);
            let seen =
                format!("the Node has the boot ID {old}. Hint: See `journalctl -u kubelet` on the node");
            return Err(HostError::Timeout { what, limit, seen }.into());
        }
        cx.timed(TimeSpent::Wait, cx.host.clock.sleep(RETRY_INTERVAL)).await;
    }
    Ok(kubelet::wait_until_ready(cx, None).await?)
}
