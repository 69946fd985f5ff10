//! Handles the messages of agents in turns. All messages of a turn share one commit and one decision,
//! so a busy coordinator needs less work for each message than an idle one.

use std::collections::BTreeSet;

use liftlock_identity::subject::Peer;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::step::STEP_LIST_VERSION;
use liftlock_proto::v1;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use tonic::Status;

use super::sessions::{Outbox, SessionId, clipped};
use super::storing::ignore_store_error;
use super::{Keeper, KeeperError, Result, State};

/// Access to the keeper for any number of messages from agents. See [`Keeper::turn`].
pub struct Turn<'a> {
    keeper: &'a Keeper,
    state: &'a mut State,
    /// The agents that have connected in this turn.
    arrived: BTreeSet<NodeName>,
    /// Whether something has happened on which a lease could depend.
    needs_decision: bool,
}

impl Keeper {
    /// Lets `work` handle messages. Then stores their changes, and sends what the agents need next.
    pub fn turn<T>(&self, work: impl FnOnce(&mut Turn<'_>) -> T) -> T {
        let mut state = self.lock();
        let has_ended = |state: &State| state.rollout().is_some_and(|rollout| rollout.ended_at_ms.is_some());
        let before = has_ended(&state);
        let mut turn =
            Turn { keeper: self, state: &mut state, arrived: BTreeSet::new(), needs_decision: false };
        let result = work(&mut turn);
        let Turn { arrived, needs_decision, .. } = turn;
        if let Err(error) = self.flush(&mut state) {
            tracing::error!(%error, "could not store what the agents reported");
        }
        if has_ended(&state) != before {
            self.advance(&mut state);
        } else if needs_decision {
            self.advance_for(&mut state, arrived);
        }
        self.announce();
        result
    }

    /// [`Turn::open_session`] in a turn of its own.
    pub fn open_session(
        &self,
        node: &NodeName,
        certificate: Option<Peer>,
        hello: v1::Hello,
        outbox: Outbox,
    ) -> Result<SessionId> {
        self.turn(|turn| turn.open_session(node, certificate, hello, outbox))
    }

    /// [`Turn::handle_message`] in a turn of its own.
    pub fn handle_message(&self, node: &NodeName, session: SessionId, message: FromAgent) -> Result<bool> {
        self.turn(|turn| turn.handle_message(node, session, message))
    }

    /// [`Turn::close_session`] in a turn of its own.
    pub fn close_session(&self, node: &NodeName, session: SessionId) {
        self.turn(|turn| turn.close_session(node, session));
    }
}

impl Turn<'_> {
    /// Starts an agent's session after the agent has sent its `Hello`. Ends any earlier session of
    /// the same node. `certificate` is the agent's client certificate, or `None` in simulations.
    pub fn open_session(
        &mut self,
        node: &NodeName,
        certificate: Option<Peer>,
        mut hello: v1::Hello,
        outbox: Outbox,
    ) -> Result<SessionId> {
        let (keeper, state) = (self.keeper, &mut *self.state);
        // The certificate may have been revoked while the `Hello` waited for its turn.
        certificate.iter().try_for_each(|peer| keeper.check_peer(peer))?;
        if hello.step_list_version != STEP_LIST_VERSION {
            return Err(KeeperError::NotNow(format!(
                "the agent on {node} and the coordinator are incompatible. Cause: the agent runs Liftlock \
                 {} (protocol {}), and the coordinator runs Liftlock {} (protocol {STEP_LIST_VERSION}). \
                 Hint: Install the same version of Liftlock on both machines",
                clipped(&hello.agent_version),
                hello.step_list_version,
                liftlock_proto::VERSION,
            )));
        }
        if state.sessions.are_stopped() {
            return Err(KeeperError::NotNow(
                "the coordinator is stopping. Hint: Connect again after it has restarted".to_owned(),
            ));
        }
        let held = hello.held.take();
        let lease = held.as_ref().map(|held| held.fencing_token);
        let highest = FencingToken(hello.highest_token.max(lease.unwrap_or(0)));
        ignore_store_error(node, keeper.raise_fence(state, node, highest))?;
        ignore_store_error(node, keeper.agent_has_version(state, node, &hello.agent_version))?;

        if let Some(earlier) = state.remove_session(node) {
            earlier.end(Status::aborted(format!(
                "a newer connection from {node} has replaced this one. Hint: If this happens repeatedly, \
                 look for a second machine that uses the certificate of {node}, and stop its agent"
            )));
        }
        let version = clipped(&hello.agent_version);
        tracing::info!(version, unfinished_lease = lease, "the agent on {node} connected");
        let id = state.sessions.open(node, certificate, hello, outbox);
        state.facts.set_connected(node, true);
        state.heartbeats.seen(node, keeper.clock.unix_ms());
        let welcome = v1::Welcome {
            coordinator_version: liftlock_proto::VERSION.to_owned(),
            ca_pem: keeper.authority.trusted_pem(),
            gives_advice: true,
            takes_changes: true,
        };
        state.send(node, ToAgent::Welcome(welcome));
        state.ask([node.clone()], false, 0);
        state.forget_taint_update_on_reconnect(node);
        // etcd may have lost a member while the rollback waited for this agent.
        if state.rollout().is_some_and(|rollout| rollout.rollback_needs_facts(node, state.facts.report())) {
            state.reset_gate_recheck();
        }
        if let Some(held) = held {
            keeper.handle_held_lease(state, node, held);
        }
        self.arrived.insert(node.clone());
        self.needs_decision = true;
        Ok(id)
    }

    /// Handles a message from an agent. By the end of the turn, any answers are in the session's
    /// [`Outbox`]. Returns false if `session` is no longer the node's current session.
    pub fn handle_message(
        &mut self,
        node: &NodeName,
        session: SessionId,
        message: FromAgent,
    ) -> Result<bool> {
        let (keeper, state) = (self.keeper, &mut *self.state);
        if !state.sessions.is_current(node, session) {
            return Ok(false);
        }
        state.heartbeats.seen(node, keeper.clock.unix_ms());
        self.needs_decision |= !matches!(
            message,
            FromAgent::StepReport(_) | FromAgent::OutputLine(_) | FromAgent::AskForAdvice(_)
        );
        let heard = match message {
            FromAgent::Hello(_) => Err(KeeperError::Invalid(format!(
                "the agent on {node} sent its opening message (Hello) twice. Hint: Report this internal \
                 error in Liftlock"
            ))),
            FromAgent::Facts(facts) => {
                state.report_facts(node, *facts, keeper.clock.unix_ms())?;
                let settled = keeper.settle_role(state, node);
                keeper.record_file_warning(state, node).and(settled)
            }
            FromAgent::PrepareReport(report) => keeper.prepare_reported(state, node, &report),
            FromAgent::RenewLease(renewal) => {
                match keeper.renew(node, &renewal)? {
                    Some(renewed) => state.send(node, renewed),
                    None => state.refuse(node, FencingToken(renewal.fencing_token)),
                }
                Ok(())
            }
            FromAgent::StepReport(report) => keeper.step_reported(state, node, &report),
            FromAgent::OutputLine(line) => {
                keeper.show_output(node, &line);
                Ok(())
            }
            FromAgent::LeaseEnd(end) => keeper.lease_ended(state, node, &end),
            FromAgent::Remark(remark) => keeper.remarked(state, node, &remark),
            FromAgent::RenewCertificateCsrDer(request) => {
                let certificate = keeper.renew_certificate(state, node, &request)?;
                state.send(node, ToAgent::CertificatePem(certificate));
                Ok(())
            }
            FromAgent::Answer(answer) => {
                let recorded = keeper.agent_upgrade_answered(state, node, &answer);
                state.answered(node, answer, keeper.clock.unix_ms()).and(recorded)
            }
            FromAgent::AskToJoin(asked) => {
                state.ask_to_join(node, &asked, keeper.clock.unix_ms());
                Ok(())
            }
            FromAgent::AskForAdvice(asked) => {
                state.ask_for_advice(node, asked, keeper.clock.unix_ms());
                Ok(())
            }
            FromAgent::NodesMarked(answer) => {
                state.handle_taint_answer(node, &answer);
                Ok(())
            }
        };
        ignore_store_error(node, heard).map(|()| true)
    }

    /// Handles the end of a session. A node that holds a lease keeps it.
    pub fn close_session(&mut self, node: &NodeName, session: SessionId) {
        self.state.sessions.note_disconnection(node, self.keeper.clock.unix_ms());
        if self.state.sessions.is_current(node, session) {
            self.state.remove_session(node);
            tracing::info!("the agent on {node} disconnected");
        }
        self.needs_decision = true;
    }
}
