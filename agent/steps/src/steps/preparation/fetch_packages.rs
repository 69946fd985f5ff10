//! Downloads kubeadm, kubelet and kubectl before the node gets its lease, so that the agent need
//! not wait for downloads during the lease.

use async_trait::async_trait;
use liftlock_agent_engine::context::PrepareContext;
use liftlock_agent_engine::step::{Preparation, StepFailure};
use liftlock_proto::version::KubernetesVersion;

use super::measure_space::room_for_downloads;
use crate::software::space::require_space;

pub(crate) struct FetchPackages {
    pub(crate) version: KubernetesVersion,
}

impl FetchPackages {
    async fn has_room(&self, cx: &PrepareContext) -> Result<(), StepFailure> {
        let action = format!("download the packages of {}", self.version);
        require_space(cx, room_for_downloads(cx).await?, &action).await
    }
}

#[async_trait]
impl Preparation for FetchPackages {
    async fn run(&self, cx: &PrepareContext) -> Result<(), StepFailure> {
        self.has_room(cx).await?;
        if let Err(error) = cx.host.packages.download(self.version, cx).await {
            // The download may have failed because the disk is full, so check the free space again.
            // If the check fails, return its error, which gives the exact sizes. The download's own
            // error is less useful, because each package manager reports a full disk differently.
            self.has_room(cx).await?;
            return Err(error.into());
        }
        Ok(())
    }
}
