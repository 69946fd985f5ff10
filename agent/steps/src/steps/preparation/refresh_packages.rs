//! Refreshes the package lists.

use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_engine::context::PrepareContext;
use liftlock_agent_engine::step::{Preparation, StepFailure};
use liftlock_agent_host::HostError;

/// How long the step retries the update of the package lists if another package manager process is
/// running. A single call of `refresh` gives up quickly, because `liftlock plan` uses it too and
/// can wait only one minute.
const RETRY_TIMEOUT: Duration = Duration::from_mins(15);

pub(crate) struct RefreshPackages;

#[async_trait]
impl Preparation for RefreshPackages {
    async fn run(&self, cx: &PrepareContext) -> Result<(), StepFailure> {
        let end = cx.host.clock.monotonic() + RETRY_TIMEOUT;
        loop {
            match cx.host.packages.refresh(cx).await {
                Err(HostError::Timeout { .. }) if cx.host.clock.monotonic() < end => {}
                refreshed => return Ok(refreshed?),
            }
        }
    }
}
