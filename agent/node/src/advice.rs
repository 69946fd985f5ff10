//! The source from which a drain learns what it must wait for. A worker may read only its own pods,
//! so it cannot find this out by itself.

use async_trait::async_trait;
use liftlock_agent_host::HostResult;
use liftlock_agent_host::lease::Permit;
use liftlock_proto::v1::{Advice, AskForAdvice};

/// Answers the questions of a drain. Advice can only delay an eviction that the plan allows.
#[async_trait]
pub trait Adviser: Send + Sync {
    /// Asks once. The adviser fills in the question's fencing token and number.
    ///
    /// # Errors
    ///
    /// A transient [`HostError::Api`](liftlock_agent_host::HostError::Api) if there is no advice
    /// now.
    async fn advise(&self, permit: &Permit, asked: AskForAdvice) -> HostResult<Advice>;
}

/// Always advises a plain drain.
#[derive(Debug)]
pub struct PlainDrains;

#[async_trait]
impl Adviser for PlainDrains {
    async fn advise(&self, _: &Permit, _: AskForAdvice) -> HostResult<Advice> {
        Ok(Advice { plain: true, ..Advice::default() })
    }
}
