//! The gRPC status that tells an operator's program that an agent is older than its question.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::frozen;
use crate::v1::RefusalKind;

/// The key of the metadata that has the name of a [`RefusalKind`].
const KEY: &str = "liftlock-refusal-kind";

/// Makes the status. `why` is the agent's text.
pub fn status(why: &str) -> Status {
    let mut status = Status::failed_precondition(why);
    status.metadata_mut().insert(KEY, MetadataValue::from_static(RefusalKind::UnknownQuestion.as_str_name()));
    status
}

/// Whether a request failed because the agent does not know the question.
pub fn is_cause_of(status: &Status) -> bool {
    let sent = status.metadata().get(KEY).and_then(|name| RefusalKind::from_str_name(name.to_str().ok()?));
    status.code() == Code::FailedPrecondition
        && frozen::refusal_kind(sent.unwrap_or_default(), status.message()) == RefusalKind::UnknownQuestion
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_of_a_new_or_an_old_coordinator_is_recognised() {
        assert!(is_cause_of(&status("any words")));
        assert!(is_cause_of(&Status::failed_precondition("the agent on w1 does not know this question")));
        assert!(!is_cause_of(&Status::failed_precondition("w1's agent is not connected")));
    }
}
