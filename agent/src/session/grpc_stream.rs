//! Handles one gRPC stream to the coordinator, from the agent's `Hello` message until the stream
//! breaks.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryStreamExt};
use liftlock_agent_host::Clock;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::causes::causes;
use liftlock_proto::name::FencingToken;
use liftlock_proto::step::STEP_LIST_VERSION;
use liftlock_proto::v1::agent_message::Message;
use liftlock_proto::v1::coordinator_message::Message as Order;
use liftlock_proto::v1::{AgentMessage, CoordinatorMessage, Hello};
use liftlock_trust::enrollment::CONNECT_TIMEOUT;
use tokio::sync::mpsc::{self, Permit, Sender};
use tonic::Status;

use crate::session::duties::{Done, EngineFailed, Finished};
use crate::session::fitting::Receiver;
use crate::session::order::{self, Unreadable};
use crate::session::transport::{IncomingMessages, TransportError};
use crate::session::{Agent, StartError};

/// How long to wait for the coordinator's `Welcome`.
const WELCOME: Duration = Duration::from_secs(15);

/// The capacity of the channel between the agent's outgoing message queue and the network. The
/// capacity is small for two reasons. First, the agent cannot discard a message that is already in
/// the channel. Second, a lease renewal must wait behind all messages in the channel.
const IN_FLIGHT: usize = 4;

/// How long to wait for a new certificate before requesting it again.
const CERTIFICATE_RETRY: Duration = Duration::from_mins(10);

/// Why a stream ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Broken {
    #[error("cannot reach the coordinator at {coordinator}. Cause: {why}")]
    Unreachable { coordinator: CoordinatorUrl, why: String },
    #[error("the connection to the coordinator at {coordinator} has ended. Cause: {why}")]
    Ended { coordinator: CoordinatorUrl, why: String },
    #[error("the coordinator at {0} accepted the connection but did not answer within {WELCOME:?}")]
    NoWelcome(CoordinatorUrl),
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error(
        "this node's lease (its permission to run steps) expired before it was renewed. Note: The agent \
         reconnects and asks the coordinator for the same lease"
    )]
    LeaseLapsed,
    /// The agent failed while it ran the steps of a lease. Only a restart of the agent can fix
    /// this.
    #[error(transparent)]
    EngineFailed(#[from] EngineFailed),
    /// The agent cannot continue, for example because it cannot write its own files. Only a restart
    /// of the agent can fix this.
    #[error(transparent)]
    State(#[from] StartError),
}

/// The next event that the agent must handle while it is connected to the coordinator.
enum Next<'a> {
    Heard(Result<Option<CoordinatorMessage>, Status>),
    Say(Permit<'a, AgentMessage>, Due),
    Finished(Finished),
    NoWelcome,
}

/// The kind of message that the agent must send to the coordinator next. The variants are sorted by
/// urgency, most urgent first.
enum Due {
    Renewal,
    CertificateRequest,
    Message(Box<Message>),
}

/// The state of one gRPC stream to the coordinator.
struct StreamState {
    welcomed: bool,
    receiver: Receiver,
    /// The unanswered requests to renew a lease, oldest first. Each entry has the lease's token and
    /// the time at which the request was sent.
    renewals: VecDeque<(FencingToken, Duration)>,
    renew_at: Duration,
    certificate_at: Duration,
}

impl Agent {
    /// Connects, sends the `Hello` and serves the coordinator until the stream ends. Returns why
    /// the stream ended.
    pub(crate) async fn run_stream(&mut self) -> Broken {
        let Err(broken) = self.try_run_stream().await;
        broken
    }

    async fn try_run_stream(&mut self) -> Result<std::convert::Infallible, Broken> {
        let clock = Arc::clone(&self.place.host.clock);
        let outbox = Arc::clone(&self.outbox);
        let (sender, outgoing) = mpsc::channel(IN_FLIGHT);
        // Some work may have finished while the agent was disconnected. Process its results first,
        // so that the `Hello` message is up to date.
        while let Some(finished) = self.duties.finished().now_or_never() {
            self.duties.take(finished).await?;
        }
        self.duties.start_new_session();
        self.greet(&sender).await;
        let mut heard = self.connect(outgoing).await?;

        let now = clock.monotonic();
        let greet_by = now.saturating_add(WELCOME);
        let mut talk = StreamState {
            welcomed: false,
            receiver: Receiver::Older,
            renewals: VecDeque::new(),
            renew_at: now,
            certificate_at: now.saturating_add(self.until_certificate_renewal()),
        };
        loop {
            let greet_by = (!talk.welcomed).then_some(greet_by);
            let renew_at = self.duties.to_renew().map(|_| talk.renew_at);
            // Reserve a slot in the channel before taking a message from the outbox. Otherwise the
            // message could be lost while it waits for a slot.
            let speak = async {
                let Ok(place) = sender.reserve().await else {
                    // The stream is closing. Keep receiving, because the last incoming message
                    // gives the reason.
                    return std::future::pending().await;
                };
                tokio::select! {
                    biased;
                    () = until(clock.as_ref(), renew_at) => (place, Due::Renewal),
                    () = until(clock.as_ref(), Some(talk.certificate_at)) => (place, Due::CertificateRequest),
                    message = outbox.next() => (place, Due::Message(Box::new(message))),
                }
            };
            let next = tokio::select! {
                biased;
                message = heard.try_next() => Next::Heard(message),
                finished = self.duties.finished() => Next::Finished(finished),
                (place, due) = speak => Next::Say(place, due),
                () = until(clock.as_ref(), greet_by) => Next::NoWelcome,
            };
            match next {
                Next::Heard(message) => self.handle_message(message, &mut talk).await?,
                Next::Say(place, due) => self.send_due(place, due, &mut talk),
                Next::Finished(finished) => {
                    let done = self.duties.take(finished).await?;
                    self.show_status("connected");
                    if done == Done::LeaseLapsed {
                        return Err(Broken::LeaseLapsed);
                    }
                }
                Next::NoWelcome => return Err(Broken::NoWelcome(self.enrolled.coordinator.clone())),
            }
        }
    }

    /// Queues `Hello` as the first message to the coordinator. The agent does this before it opens
    /// the stream.
    async fn greet(&self, sender: &Sender<AgentMessage>) {
        let resources = &self.place.resources;
        let key = resources.invitation_key.as_ref().map(|key| key.recipient().to_string());
        let hello = Message::Hello(Hello {
            agent_version: liftlock_proto::VERSION.to_owned(),
            boot_id: self.boot_id.clone(),
            highest_token: self.duties.highest_token().0,
            held: self.duties.held(),
            step_list_version: STEP_LIST_VERSION,
            signers: resources.signing.signers.clone().map(Into::into),
            invitation_key: key.unwrap_or_default(),
        });
        // This cannot fail: the receiver is still open, and the channel has room.
        let _ = sender.send(self.message(hello)).await;
    }

    async fn connect(&self, outgoing: mpsc::Receiver<AgentMessage>) -> Result<IncomingMessages, Broken> {
        let coordinator = self.enrolled.coordinator.clone();
        tokio::select! {
            biased;
            opened = self.place.transport.open(&self.enrolled.coordinator, &self.enrolled.identity, outgoing) => opened.map_err(|error| match error {
                TransportError::Unreachable(why) => Broken::Unreachable { coordinator, why },
                TransportError::Refused(status) => self.ended(&status),
            }),
            () = self.place.host.clock.sleep(CONNECT_TIMEOUT.saturating_add(WELCOME)) => {
                Err(Broken::NoWelcome(coordinator.clone()))
            }
        }
    }

    async fn handle_message(
        &mut self,
        message: Result<Option<CoordinatorMessage>, Status>,
        talk: &mut StreamState,
    ) -> Result<(), Broken> {
        let message = message.map_err(|status| self.ended(&status))?;
        let message = message.ok_or_else(|| self.ended(&Status::ok("the coordinator gave no reason")))?;
        match order::known(message)? {
            Order::Welcome(welcome) => {
                talk.welcomed = true;
                talk.receiver = Receiver::of(&welcome);
                self.duties.adviser.welcomed(welcome.gives_advice);
                self.connected(&welcome.coordinator_version);
                if self.take_authorities(welcome.ca_pem) {
                    talk.certificate_at = self.place.host.clock.monotonic();
                }
            }
            Order::FactsRequest(request) => self.duties.read_facts(request),
            Order::Prepare(message) => {
                self.duties.preparing.begin(&self.place, &self.outbox, order::preparation(message)?);
            }
            Order::Grant(mut message) => {
                let (known, approval) = (std::mem::take(&mut message.known), message.approval.take());
                let (lease, ttl) = order::lease(message, &self.place.node)?;
                self.duties.grant(lease, ttl, known, approval);
                // Renew the lease at once. This tells the coordinator that the agent has received
                // the lease.
                talk.renew_at = self.place.host.clock.monotonic();
            }
            Order::LeaseRenewed(renewed) => {
                // The coordinator answers renewal requests in order. So match this answer with the
                // oldest pending request that has the same fencing token. Drop pending requests for
                // earlier leases.
                let token = FencingToken(renewed.fencing_token);
                while let Some((asked, sent)) = talk.renewals.pop_front() {
                    if asked == token {
                        self.duties.renewed(token, sent, Duration::from_millis(renewed.ttl_ms.into()));
                        break;
                    }
                }
            }
            Order::LeaseEndRecorded(recorded) => {
                let token = FencingToken(recorded.fencing_token);
                self.duties.handle_lease_over(token, "the lease has ended").await?;
            }
            Order::LeaseRefused(refused) => {
                self.duties.handle_lease_over(FencingToken(refused.fencing_token), &refused.reason).await?;
            }
            Order::CertificatePem(pem) => {
                if self.take_certificate(pem) {
                    // Wait at least `CERTIFICATE_RETRY` before the next renewal. If the agent's
                    // clock is ahead, every new certificate may seem due for renewal at once.
                    // Without this wait, the agent would renew in a tight loop.
                    let wait = self.until_certificate_renewal().max(CERTIFICATE_RETRY);
                    talk.certificate_at = self.place.host.clock.monotonic().saturating_add(wait);
                }
            }
            Order::TidyBackups(_) => self.duties.tidy(),
            Order::MarkNodes(message) => self.duties.marking.ask(&self.place, order::marks(&message)?),
            Order::Question(question) => self.duties.answer(question),
            Order::JoinAnswer(answer) => self.duties.mailbox.put(answer),
            Order::AdviceAnswer(answer) => self.duties.adviser.answered(answer),
        }
        self.show_status("connected");
        Ok(())
    }

    fn send_due(&self, place: Permit<'_, AgentMessage>, due: Due, talk: &mut StreamState) {
        let now = self.place.host.clock.monotonic();
        let message = match due {
            Due::Message(message) => talk.receiver.fit(*message),
            Due::Renewal => {
                let Some((renew, ttl)) = self.duties.to_renew() else {
                    return;
                };
                talk.renewals.push_back((FencingToken(renew.fencing_token), now));
                talk.renew_at = now.saturating_add(ttl / 3);
                Message::RenewLease(renew)
            }
            Due::CertificateRequest => {
                talk.certificate_at = now.saturating_add(CERTIFICATE_RETRY);
                match self.store.renewal(&self.enrolled) {
                    Ok(request) => Message::RenewCertificateCsrDer(request),
                    Err(error) => {
                        return tracing::error!(%error, "cannot request a new certificate; the agent tries again later");
                    }
                }
            }
        };
        place.send(self.message(message));
    }

    fn ended(&self, status: &Status) -> Broken {
        let coordinator = self.enrolled.coordinator.clone();
        let why = if status.message().is_empty() { causes(status) } else { status.message().to_owned() };
        Broken::Ended { coordinator, why }
    }

    fn message(&self, mut message: Message) -> AgentMessage {
        let now_ms = self.place.host.clock.unix_ms();
        match &mut message {
            Message::StepReport(report) => report.sent_at_ms = now_ms,
            Message::Remark(remark) => remark.sent_at_ms = now_ms,
            _ => {}
        }
        AgentMessage { node: self.place.node.to_string(), message: Some(message) }
    }
}

/// Waits until `moment` on the monotonic clock. Waits forever if `moment` is `None`.
async fn until(clock: &dyn Clock, moment: Option<Duration>) {
    match moment {
        Some(moment) => clock.sleep(moment.saturating_sub(clock.monotonic())).await,
        None => std::future::pending().await,
    }
}
