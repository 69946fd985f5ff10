//! Sends an operator's question to one agent. Each question has a number, which the agent repeats
//! in its answer.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_core::counted;
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::rollout::absent::enrol_again;
use liftlock_proto::frozen;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::v1;
use liftlock_proto::v1::answer::Outcome;
use liftlock_proto::v1::asked::Kind as Asked;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_proto::v1::reply::Kind;
use liftlock_store::records::Change;
use tokio::sync::oneshot;

use super::sessions::clipped;
use super::{Keeper, KeeperError, Result, State};

/// The questions that an agent has not answered yet, by question number. If the agent's session
/// ends, the callers stop waiting for the answers.
pub(super) type Unanswered = BTreeMap<u64, Waiting>;

/// Who is waiting for an agent's answer to a question.
pub(super) enum Waiting {
    /// The answer goes to the caller of [`Keeper::ask`]. The question comes from an operator, or
    /// from the coordinator on an operator's behalf.
    Caller(oneshot::Sender<Result<v1::Reply>>),
    /// The answer goes to the operator who requested the upgrade of this agent. The upgrade
    /// continues even if the operator stops waiting.
    Upgrade(oneshot::Sender<Result<v1::Reply>>),
    /// The answer goes to a machine that is joining the cluster. The fields are the machine's name
    /// and the fencing token of its lease.
    Joining(NodeName, FencingToken),
    /// The answer decides the advice that this node has asked for.
    Draining(NodeName, v1::AskForAdvice),
}

impl Keeper {
    /// Sends a question to a node's agent, and waits up to `limit` for the answer.
    pub async fn ask(&self, node: &NodeName, asked: v1::Asked, limit: Duration) -> Result<v1::Reply> {
        let answer = self.lock().put_question(node, asked, self.clock.unix_ms())?;
        match tokio::time::timeout(limit, answer).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_ended)) => Err(KeeperError::Unanswered(format!(
                "{node}'s agent disconnected before it answered. Hint: See `liftlock nodes`, then try \
                 again"
            ))),
            Err(_elapsed) => Err(KeeperError::Unanswered(format!(
                "{node}'s agent is connected but did not answer within {} s. Hint: Check `journalctl -u \
                 liftlock-agent` on {node}",
                limit.as_secs()
            ))),
        }
    }

    /// Records two kinds of answer in the history. One reports that the agent has removed backups
    /// at an operator's request. The other reports the agent's new version after an upgrade. Other
    /// answers are not recorded.
    pub fn record_answer(&self, node: &NodeName, reply: &v1::Reply, operator: &str) -> Result<()> {
        if let Some(Kind::AgentPackage(package)) = &reply.kind {
            return self.agent_has_version(&mut self.lock(), node, &package.installed);
        }
        let Some(Kind::Pruned(v1::PrunedBackups { pruned, dry_run: false, kept })) = &reply.kind else {
            return Ok(());
        };
        if pruned.is_empty() {
            return Ok(());
        }
        let text = format!(
            "pruned the backups on {node}: removed {}, kept {}",
            counted(pruned.len(), "folder"),
            counted(kept, "backup")
        );
        let record = HistoryRecord {
            node: Some(node.clone()),
            operator: Some(operator.to_owned()),
            ..self.record(HistoryKind::BackupsPruned, text)
        };
        Ok(self.commit(&mut self.lock(), Change { history: vec![record], ..Change::default() })?)
    }
}

impl State {
    pub(super) fn put_question(
        &mut self,
        node: &NodeName,
        asked: v1::Asked,
        now_ms: u64,
    ) -> Result<oneshot::Receiver<Result<v1::Reply>>> {
        self.refuse_agent_upgrade(node, &asked)?;
        let (waiting, answer) = oneshot::channel();
        let waiting = match asked.kind {
            Some(Asked::UpgradeAgent(_)) => Waiting::Upgrade(waiting),
            _ => Waiting::Caller(waiting),
        };
        self.send_question(node, asked, now_ms, waiting)?;
        Ok(answer)
    }

    /// Sends a question to a node's agent, and remembers who waits for the answer.
    pub(super) fn send_question(
        &mut self,
        node: &NodeName,
        asked: v1::Asked,
        now_ms: u64,
        waiting: Waiting,
    ) -> Result<()> {
        // An agent may still answer a question from before the coordinator restarted. So the new id
        // must be higher than every id used before the restart.
        let id = self.sessions.next_question(now_ms);
        let known = self.saved.enrolled.contains_key(node) || self.facts.get(node).is_some();
        let revoked = known && self.is_revoked(node);
        let Some(unanswered) = self.sessions.unanswered_of(node) else {
            return Err(if revoked {
                KeeperError::NotNow(format!(
                    "the certificate of {node}'s agent was revoked. Hint: To enrol the agent again, {}",
                    enrol_again(node.as_str())
                ))
            } else if known {
                KeeperError::NotNow(format!(
                    "{node}'s agent is not connected. Hint: Check `systemctl status liftlock-agent` on \
                     {node}"
                ))
            } else {
                KeeperError::NotFound(format!(
                    "there is no agent on a node named {node}. Hint: See `liftlock nodes`"
                ))
            });
        };
        // Remove callers that have stopped waiting.
        unanswered.retain(|_, waiting| !matches!(waiting, Waiting::Caller(caller) if caller.is_closed()));
        unanswered.insert(id, waiting);
        self.send(node, ToAgent::Question(v1::Question { id, asked: Some(asked) }));
        Ok(())
    }

    /// Delivers an agent's answer to the caller that asked. Ignores the answer if the caller no
    /// longer waits.
    pub(super) fn answered(&mut self, node: &NodeName, answer: v1::Answer, now_ms: u64) -> Result<()> {
        let kind = answer.refusal_kind();
        let outcome = answer.outcome.ok_or_else(|| {
            KeeperError::Invalid(format!(
                "the agent on {node} sent an answer that the coordinator does not understand. Hint: Install \
                 the same version of Liftlock on {node} and on the coordinator"
            ))
        })?;
        match self.sessions.unanswered_of(node).and_then(|unanswered| unanswered.remove(&answer.id)) {
            // Ignore a failure to send: it only means that the caller has just stopped waiting.
            Some(Waiting::Caller(waiting) | Waiting::Upgrade(waiting)) => {
                drop(waiting.send(reply(outcome, kind)));
            }
            Some(Waiting::Joining(joining, token)) => {
                self.forward_join_answer(node, &joining, token, outcome);
            }
            Some(Waiting::Draining(draining, asked)) => self.advise(&draining, &asked, outcome, now_ms),
            None => {
                tracing::info!(question = answer.id, "ignored a late answer from the agent on {node}");
            }
        }
        Ok(())
    }
}

/// Converts an agent's answer to the result that the caller gets.
fn reply(outcome: Outcome, kind: v1::RefusalKind) -> Result<v1::Reply> {
    match outcome {
        Outcome::Reply(reply) => Ok(reply),
        Outcome::Refusal(why) => Err(match frozen::refusal_kind(kind, &why) {
            v1::RefusalKind::UnknownQuestion => KeeperError::UnknownQuestion(clipped(&why)),
            v1::RefusalKind::Other | v1::RefusalKind::Unspecified => KeeperError::NotNow(clipped(&why)),
        }),
        Outcome::Failure(why) => Err(KeeperError::Agent(clipped(&why))),
    }
}
