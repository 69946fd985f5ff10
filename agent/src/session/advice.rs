//! Asks the coordinator what a drain must wait for.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{Clock, HostError, HostResult};
use liftlock_agent_node::advice::{Adviser, PlainDrains};
use liftlock_proto::v1::advice_answer::Outcome;
use liftlock_proto::v1::agent_message::Message;
use liftlock_proto::v1::{Advice, AdviceAnswer, AskForAdvice};
use tokio::sync::watch;

use crate::session::outbox::Outbox;

/// How long the agent waits for an answer. A control plane's request to the API may take 15 s.
const ANSWER: Duration = Duration::from_secs(20);

/// The last thing that the coordinator has said about advice.
#[derive(Debug, Clone)]
enum Heard {
    /// A session has begun. The questions of an earlier session may be lost.
    Welcome {
        gives_advice: bool,
    },
    Answer(AdviceAnswer),
}

/// Passes questions to the session, and its answers to the step that waits for them.
pub(crate) struct CoordinatorAdviser {
    outbox: Arc<Outbox>,
    clock: Arc<dyn Clock>,
    heard: watch::Sender<Heard>,
    next_number: AtomicU64,
}

impl CoordinatorAdviser {
    pub(crate) fn new(outbox: Arc<Outbox>, clock: Arc<dyn Clock>) -> Self {
        // An answer to an earlier agent process may still arrive, so its numbers must not be reused.
        let next_number = AtomicU64::new(clock.unix_ms());
        Self { outbox, clock, heard: watch::Sender::new(Heard::Welcome { gives_advice: false }), next_number }
    }

    /// Call this when a session begins, with the field `gives_advice` of its Welcome.
    pub(crate) fn welcomed(&self, gives_advice: bool) {
        self.heard.send_replace(Heard::Welcome { gives_advice });
    }

    pub(crate) fn answered(&self, answer: AdviceAnswer) {
        self.heard.send_replace(Heard::Answer(answer));
    }
}

/// Waits for the answer with this number. Fails if a new session begins first.
async fn answer_to(number: u64, heard: &mut watch::Receiver<Heard>) -> Result<Advice, String> {
    while heard.changed().await.is_ok() {
        let now = heard.borrow_and_update().clone();
        match now {
            Heard::Answer(answer) if answer.number != number => {}
            Heard::Answer(AdviceAnswer { outcome: Some(Outcome::Advice(advice)), .. }) => return Ok(advice),
            Heard::Answer(AdviceAnswer { outcome: Some(Outcome::Failure(why)), .. }) => return Err(why),
            Heard::Answer(_) => return Err("the agent cannot parse the answer".to_owned()),
            Heard::Welcome { .. } => break,
        }
    }
    Err("the connection was interrupted".to_owned())
}

#[async_trait]
impl Adviser for CoordinatorAdviser {
    async fn advise(&self, permit: &Permit, asked: AskForAdvice) -> HostResult<Advice> {
        let mut heard = self.heard.subscribe();
        if matches!(*heard.borrow_and_update(), Heard::Welcome { gives_advice: false }) {
            return PlainDrains.advise(permit, asked).await;
        }
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.outbox.push(Message::AskForAdvice(AskForAdvice {
            fencing_token: permit.token().0,
            number,
            ..asked
        }));
        let answer = match select(pin!(answer_to(number, &mut heard)), self.clock.sleep(ANSWER)).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => Err(format!("no answer came within {} s", ANSWER.as_secs())),
        };
        answer.map_err(|why| HostError::Api {
            what: "cannot learn the state of this node's workloads".to_owned(),
            endpoint: "the coordinator, which asks a control plane".to_owned(),
            why,
            transient: true,
        })
    }
}
