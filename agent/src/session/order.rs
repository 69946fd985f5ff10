//! Parses the messages in which the coordinator tells the agent what to do. An invalid message ends
//! the stream.

use std::time::Duration;

use liftlock_agent_engine::journal::Header;
use liftlock_proto::name::{FencingToken, NameError, NodeName, PlanId};
use liftlock_proto::plan::{self, Purpose};
use liftlock_proto::v1::coordinator_message::Message;
use liftlock_proto::v1::{CoordinatorMessage, Grant, MarkNodes, Prepare};

use crate::session::{preparing, taint_requests};

/// The error for a message that the agent cannot parse or accept.
#[derive(Debug, thiserror::Error)]
#[error(
    "the coordinator sent {what}, but this agent cannot use it. Cause: {why}. Hint: Install the same \
     version of Liftlock on this node and on the coordinator"
)]
pub(crate) struct Unreadable {
    what: &'static str,
    why: String,
}

fn unreadable(what: &'static str) -> impl Fn(&dyn std::fmt::Display) -> Unreadable {
    move |why| Unreadable { what, why: why.to_string() }
}

/// Returns the content of a message. Fails if the agent does not know the message type.
pub(crate) fn known(message: CoordinatorMessage) -> Result<Message, Unreadable> {
    message.message.ok_or_else(|| unreadable("a message")(&"the agent does not know this type of message"))
}

/// Parses the coordinator's order to prepare the node.
pub(crate) fn preparation(message: Prepare) -> Result<preparing::Order, Unreadable> {
    let (bad, Prepare { plan_id, steps, approval, rehearse }) =
        (unreadable("a request to prepare the node"), message);
    let plan = plan_id.parse().map_err(|error| bad(&error))?;
    Ok(preparing::Order { plan, steps: plan::steps(steps).map_err(|error| bad(&error))?, approval, rehearse })
}

/// Parses the coordinator's request to set and remove taints.
pub(crate) fn marks(message: &MarkNodes) -> Result<taint_requests::Order, Unreadable> {
    let nodes = message.nodes.iter().map(|name| name.parse()).collect::<Result<_, _>>();
    let nodes = nodes.map_err(|error: NameError| unreadable("a request to taint Nodes")(&error))?;
    Ok(taint_requests::Order {
        id: message.id,
        nodes,
        hold_kured_lock: message.hold_kured_lock,
        stopped: message.stopped.clone(),
        pause: Duration::from_millis(message.pause_ms.into()),
    })
}

/// Parses a `Grant` message. Returns the lease with its steps, and the duration of the lease. The
/// duration counts from the arrival of the message.
pub(crate) fn lease(message: Grant, node: &NodeName) -> Result<(Box<Header>, Duration), Unreadable> {
    let bad = unreadable("a lease");
    let plan: PlanId = message.plan_id.parse().map_err(|error| bad(&error))?;
    if PlanId::of_hash(&message.plan_hash).as_ref() != Ok(&plan) {
        return Err(bad(&format!("the plan's id {plan} does not match the plan's hash")));
    }
    if message.ttl_ms == 0 {
        return Err(bad(&"the lease has a duration of 0 ms"));
    }
    let steps = plan::steps(message.steps).map_err(|error| bad(&error))?;
    let purpose = Purpose::try_from(message.purpose).map_err(|error| bad(&error))?;
    let token = FencingToken(message.fencing_token);
    let lease = Header::new(node.clone(), plan, message.plan_hash, token, purpose, steps);
    Ok((Box::new(lease), Duration::from_millis(message.ttl_ms.into())))
}

#[cfg(test)]
mod tests {
    use liftlock_proto::step::Step;
    use liftlock_proto::v1;

    use super::*;

    fn grant() -> Grant {
        crate::session::tests::grant(7, Duration::from_secs(30))
    }

    #[test]
    fn granted_lease_is_converted_to_a_journal_header() {
        let (lease, ttl) = lease(grant(), &"cp1".parse().unwrap()).unwrap();
        assert_eq!((lease.node.as_str(), lease.token, ttl.as_secs()), ("cp1", FencingToken(7), 30));
        assert_eq!(lease.steps, [Step::RestoreSchedulability {}]);
    }

    #[test]
    fn invalid_lease_grant_is_refused() {
        let broken: [fn(&mut Grant); 6] = [
            |grant| grant.plan_id = "../etc".to_owned(),
            |grant| grant.plan_id = "p-ba9876543210".to_owned(),
            |grant| grant.plan_hash.clear(),
            |grant| grant.ttl_ms = 0,
            |grant| grant.steps.push(v1::Step { kind: None }),
            |grant| grant.purpose = 0,
        ];
        for (number, break_it) in broken.iter().enumerate() {
            let mut grant = grant();
            break_it(&mut grant);
            assert!(lease(grant, &"cp1".parse().unwrap()).is_err(), "grant {number} was accepted");
        }
    }

    #[test]
    fn coordinator_message_of_an_unknown_type_is_refused() {
        let error = known(CoordinatorMessage { message: None }).unwrap_err().to_string();
        assert!(error.contains("does not know"), "{error}");
    }
}
