//! Asks the coordinator for the credentials that this machine needs to join the cluster. The agent
//! asks only while it has a lease.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{Clock, HostError, HostResult};
use liftlock_agent_node::invitation::{Invitation, Invitations};
use liftlock_proto::name::{FencingToken, PlanId};
use liftlock_proto::v1::agent_message::Message;
use liftlock_proto::v1::join_answer::Outcome;
use liftlock_proto::v1::{AskToJoin, JoinAnswer};
use liftlock_trust::encryption::SecretKey;
use tokio::sync::Notify;

use crate::session::outbox::Outbox;

/// How long the agent waits for the coordinator to send the credentials for joining the cluster.
/// After this time the agent asks again, because the stream to the coordinator may have broken.
const ANSWER: Duration = Duration::from_secs(30);

/// How long to wait after a refusal before asking again.
const PAUSE: Duration = Duration::from_secs(5);

/// How long the agent keeps asking for the credentials that this machine needs to join the cluster.
const LIMIT: Duration = Duration::from_mins(3);

/// Holds the coordinator's last answer to a request for join credentials. The step `kubeadm-join`
/// takes the answer from here.
#[derive(Default)]
pub(crate) struct Mailbox {
    answer: Mutex<Option<JoinAnswer>>,
    came: Notify,
}

impl Mailbox {
    /// Stores an answer.
    pub(crate) fn put(&self, answer: JoinAnswer) {
        *self.answer.lock().unwrap_or_else(PoisonError::into_inner) = Some(answer);
        self.came.notify_one();
    }

    /// Waits until the coordinator answers the join request of the lease `token`. Answers that
    /// belong to other leases are dropped.
    async fn take(&self, token: FencingToken) -> Option<Outcome> {
        loop {
            let came = self.came.notified();
            let answer = self.answer.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(answer) = answer.filter(|answer| answer.fencing_token == token.0) {
                return answer.outcome;
            }
            came.await;
        }
    }
}

/// Asks the coordinator for the credentials that this machine needs to join the cluster.
pub(crate) struct CredentialRequests {
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) clock: Arc<dyn Clock>,
    /// The key that decrypts the credentials for joining the cluster.
    pub(crate) key: Option<SecretKey>,
    /// The CA of the cluster that this machine may join. Empty if any cluster is allowed.
    pub(crate) cluster_ca: Vec<String>,
}

#[async_trait]
impl Invitations for CredentialRequests {
    async fn ask(&self, permit: &Permit, plan: &PlanId) -> HostResult<Invitation> {
        let token = permit.token();
        let deadline = self.clock.monotonic().saturating_add(LIMIT);
        let mut last = "the agent received no answer".to_owned();
        while self.clock.monotonic() < deadline {
            permit.still_holds(self.clock.as_ref())?;
            self.outbox
                .push(Message::AskToJoin(AskToJoin { plan_id: plan.to_string(), fencing_token: token.0 }));
            let answer = Box::pin(self.mailbox.take(token));
            match select(answer, self.clock.sleep(ANSWER)).await {
                Either::Left((Some(Outcome::Invitation(invitation)), _)) => {
                    return Invitation::open(invitation, self.key.as_ref(), &self.cluster_ca);
                }
                Either::Left((Some(Outcome::Failure(why)), _)) => last = why,
                Either::Left((None, _)) => {
                    "the agent received an answer that it cannot parse".clone_into(&mut last);
                }
                Either::Right(_) => continue,
            }
            self.clock.sleep(PAUSE).await;
        }
        Err(HostError::Timeout {
            what: "a control plane to send the credentials for joining the cluster".to_owned(),
            limit: LIMIT,
            seen: last,
        })
    }
}
