//! Installs the updates of the node's system. Nothing can undo this.

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{HostResult, REBOOT_REQUIRED};
use liftlock_agent_node::backup::Backup;
use liftlock_proto::argv::KUBERNETES_PACKAGES;

use crate::progress::mark::Mark;
use crate::software::packages::RETRY;
use crate::software::runtime_package::{CONTAINERD, CRI_O};

pub(crate) struct UpdateSystem;

async fn kernels(cx: &Context) -> HostResult<Vec<String>> {
    let mut names = cx.host.files.list(&cx.host.layout.at("/boot")).await?;
    names.retain(|name| name.starts_with("vmlinu"));
    Ok(names)
}

#[async_trait]
impl StepRunner for UpdateSystem {
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        Ok(Mark::observe(cx).await?)
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        Ok(kernels(cx).await?.into())
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        Backup::require(cx).await?;
        // These packages have upgrades of their own, with checks and a way back.
        let except = [KUBERNETES_PACKAGES, CONTAINERD, [CRI_O, "liftlock", "liftlock-agent"]].concat();
        cx.timed(TimeSpent::Child, cx.host.system_packages.update(&cx.permit()?, &except, cx)).await?;
        // Debian asks for a reboot only if an optional package is installed.
        if PreState::from(kernels(cx).await?) != *pre {
            let flag = cx.host.layout.at(REBOOT_REQUIRED);
            cx.host.files.write(&cx.permit()?, &flag, b"A new kernel is installed\n", 0o644).await?;
        }
        Ok(Mark::PLAIN.write(cx).await?)
    }

    async fn undo(&self, cx: &Context, _: &PreState) -> Result<(), StepFailure> {
        cx.timed(TimeSpent::Child, cx.host.system_packages.repair(&cx.permit()?, cx)).await?;
        cx.reporter.warn(
            cx.step,
            &format!("the updates of {}'s system stay, because they cannot be undone", cx.node),
        );
        Ok(Mark::remove(cx).await?)
    }

    fn policy(&self) -> StepPolicy {
        RETRY
    }
}
