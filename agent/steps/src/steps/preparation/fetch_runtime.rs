//! Makes sure before the first lease that a node can get its new container runtime, and can go back.

use async_trait::async_trait;
use liftlock_agent_engine::context::PrepareContext;
use liftlock_agent_engine::step::{Preparation, StepFailure};

use crate::software::runtime_package::{self, Target};

pub(crate) struct FetchRuntime(pub(crate) Target);

#[async_trait]
impl Preparation for FetchRuntime {
    async fn run(&self, cx: &PrepareContext) -> Result<(), StepFailure> {
        let (Self(target), host) = (self, &cx.host);
        if target.runtime.is_met_by(&host.runtime.status().await?.version) {
            return Ok(());
        }
        let installed = runtime_package::installed(host).await?;
        // Only a lease may switch to the repository of another minor.
        if target.switched(&runtime_package::sources(host, &installed).await?).is_empty() {
            host.system_packages.fetch(&target.build(host, &installed).await?, cx).await?;
        }
        Ok(host.system_packages.keep(&installed, cx).await?)
    }
}
