//! Enrols the agent. If the node boots before the coordinator has started, the agent waits for the
//! coordinator.

use camino::Utf8Path;
use liftlock_agent_host::Clock;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::name::NodeName;
use liftlock_trust::enrollment::EnrollmentError;

use crate::identity::{Enrolled, IdentityError, IdentityStore};
use crate::session::backoff::Backoff;
use crate::session::transport::Transport;

/// Enrols the agent with the join token in `token_file`. Retries while the coordinator is
/// unreachable or busy, but not if the coordinator refuses the token.
pub async fn enroll(
    transport: &dyn Transport,
    store: &IdentityStore,
    coordinator: &CoordinatorUrl,
    node: &NodeName,
    token_file: &Utf8Path,
    clock: &dyn Clock,
) -> Result<Enrolled, IdentityError> {
    let mut backoff = Backoff::default();
    let mut last_logged = String::new();
    loop {
        let error = match store.enroll(transport, coordinator, node, token_file).await {
            Err(
                error @ IdentityError::Enrollment(
                    EnrollmentError::Connect { .. } | EnrollmentError::NotNow { .. },
                ),
            ) => error.to_string(),
            result => return result,
        };
        if error != last_logged {
            tracing::warn!(%error, "cannot enrol this node yet; the agent keeps trying");
            last_logged = error;
        }
        clock.sleep(backoff.next(transport.jitter())).await;
    }
}
