//! The gRPC services for agents and operators, over mutual TLS.

use std::sync::Arc;

use liftlock_identity::authority::IdentityError;
use liftlock_identity::token::TokenRefused;
use liftlock_keeper::{Keeper, KeeperError};
use liftlock_proto::unknown_question;
use tonic::{Code, Status};

pub mod access;
pub mod agents;
mod inbox;
pub mod operators;
mod planning;
mod store;
mod watch;

/// Runs the closure `call` on a thread that may block, because the keeper may wait for the disk.
/// The closure runs to its end even if the client disconnects. If the closure panics, only this
/// request fails.
async fn with_keeper<T: Send + 'static>(
    keeper: &Arc<Keeper>,
    call: impl FnOnce(&Keeper) -> Result<T, KeeperError> + Send + 'static,
) -> Result<T, Status> {
    let keeper = Arc::clone(keeper);
    let done = tokio::task::spawn_blocking(move || call(&keeper)).await;
    let inside = |error| {
        tracing::error!(%error, "a request failed because of an internal error: please report this error, \
            and include the preceding log lines");
        Status::internal(format!(
            "the request failed because of an internal error in the coordinator. Cause: {error}. \
             Hint: Report this error with the output of `journalctl -u liftlock`"
        ))
    };
    done.map_err(inside)?.map_err(|error| status(&error))
}

/// Converts an error to a gRPC status. The status carries the error's message, which tells the user
/// what to do.
fn status(error: &KeeperError) -> Status {
    let code = match error {
        KeeperError::NotFound(_) => Code::NotFound,
        KeeperError::NotNow(_) | KeeperError::Transition(_) => Code::FailedPrecondition,
        KeeperError::UnknownQuestion(why) => return unknown_question::status(why),
        KeeperError::Denied(_) => Code::PermissionDenied,
        // `AlreadyExists` tells an agent that its join token has already been used, perhaps by this
        // same agent.
        KeeperError::Token(TokenRefused::Used { .. }) => Code::AlreadyExists,
        KeeperError::Token(_) => Code::Unauthenticated,
        KeeperError::Invalid(_) | KeeperError::Identity(IdentityError::Request(_)) => Code::InvalidArgument,
        KeeperError::Agent(_) => Code::Unknown,
        KeeperError::Unanswered(_) => Code::DeadlineExceeded,
        KeeperError::Identity(_) | KeeperError::Store(_) => Code::Internal,
    };
    Status::new(code, error.to_string())
}
