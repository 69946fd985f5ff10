//! Credentials for machines that join the cluster. The joining machine asks for the credentials
//! while it holds its lease. A control plane creates them, and the coordinator forwards them.
//!
//! The control plane encrypts the credentials with the joining machine's key, unless one of the two
//! agents is too old for this. The coordinator never stores, logs or shows the credentials. If the
//! coordinator restarts before it has forwarded the credentials, they are lost. The machine then
//! asks again.

use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_proto::v1;
use liftlock_proto::v1::answer::Outcome;
use liftlock_proto::v1::asked::Kind as Asked;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_proto::v1::join_answer::Outcome as Joined;
use liftlock_proto::v1::reply::Kind;

use super::State;
use super::questions::Waiting;
use super::sessions::clipped;

impl State {
    /// Asks a control plane for the credentials that `node` needs to join the cluster. Refuses
    /// unless `node` holds a lease for joining.
    pub(super) fn ask_to_join(&mut self, node: &NodeName, asked: &v1::AskToJoin, now_ms: u64) {
        let token = FencingToken(asked.fencing_token);
        if let Err(why) = self.forward_join_request(node, token, now_ms) {
            self.send_join_answer(node, token, Joined::Failure(why));
        }
    }

    fn forward_join_request(
        &mut self,
        node: &NodeName,
        token: FencingToken,
        now_ms: u64,
    ) -> Result<(), String> {
        let role = self.joins_as(node, token).ok_or_else(|| {
            let why = if self.holds(node, token) {
                format!("the current plan does not add {node}")
            } else {
                format!("the agent's permission to change {node} (lease {token}) is no longer valid")
            };
            format!("{node} is not allowed to join the cluster, because {why}. Hint: See `liftlock status`")
        })?;
        let Some(host) = self.choose_credential_issuer(node) else {
            self.look_for_another_issuer();
            return Err("no control plane can create the credentials for `kubeadm join`. Note: The control \
                        plane needs a connected agent and a working API server, and must stay in the \
                        cluster. Hint: See `liftlock nodes`"
                .to_owned());
        };
        let invite = v1::Invite {
            node: node.to_string(),
            role: v1::Role::from(role).into(),
            invitation_key: self.sessions.get(node).map_or_default(|session| session.invitation_key.clone()),
            approval: self.approval_for(node),
        };
        let asked = v1::Asked { kind: Some(Asked::Invite(invite)) };
        let waiting = Waiting::Joining(node.clone(), token);
        self.send_question(&host, asked, now_ms, waiting).map_err(|error| error.to_string())?;
        tracing::info!(lease = %token, "asked {host} to create credentials, so that {node} can join the \
            cluster");
        Ok(())
    }

    /// Returns the role that a node gets when it joins the cluster. Returns `None` if the node does
    /// not hold the lease with this fencing token, or if the lease has no `kubeadm-join` step.
    fn joins_as(&self, node: &NodeName, token: FencingToken) -> Option<Role> {
        let (planned, _) = self.planned(node).filter(|_| self.holds(node, token))?;
        planned.steps.iter().find_map(|step| match step {
            Step::KubeadmJoin { role, .. } => Some(*role),
            _ => None,
        })
    }

    /// Chooses the control plane that creates the credentials for a joining machine. A control
    /// plane qualifies if it is connected and will stay in the cluster. If several qualify, chooses
    /// the one with the newest facts.
    fn choose_credential_issuer(&self, joining: &NodeName) -> Option<NodeName> {
        let membership = self.rollout()?.plan.membership()?;
        let newest = self.facts.newest(|cluster| {
            cluster.connected && cluster.by != joining && !membership.is_departing(cluster.by)
        });
        Some(newest?.by.clone())
    }

    /// Asks the control planes for new facts, before the machine repeats its request. Nothing else asks
    /// them during a lease, and an API server may have started or stopped since their last reports.
    fn look_for_another_issuer(&mut self) {
        self.ask(self.connected_control_planes(), false, 0);
    }

    /// Forwards a control plane's answer to the machine that requested join credentials. Drops the
    /// answer if the machine's lease has ended since the request.
    pub(super) fn forward_join_answer(
        &mut self,
        host: &NodeName,
        node: &NodeName,
        token: FencingToken,
        outcome: Outcome,
    ) {
        if self.joins_as(node, token).is_none() {
            tracing::info!(lease = %token, "the lease of {node} has ended, so {node} gets no join credentials");
            return;
        }
        let answer = match outcome {
            Outcome::Reply(v1::Reply { kind: Some(Kind::Invitation(invitation)) }) => {
                Joined::Invitation(invitation)
            }
            Outcome::Reply(_) => Joined::Failure(format!(
                "the agent on {host} sent an answer that the coordinator does not understand. Hint: Install \
                 the same version of Liftlock on {host} and on the coordinator"
            )),
            Outcome::Refusal(why) | Outcome::Failure(why) => Joined::Failure(format!(
                "{host} did not create the credentials for `kubeadm join`. Cause: {}",
                clipped(&why)
            )),
        };
        if matches!(answer, Joined::Failure(_)) {
            self.look_for_another_issuer();
        }
        self.send_join_answer(node, token, answer);
    }

    fn send_join_answer(&mut self, node: &NodeName, token: FencingToken, outcome: Joined) {
        if let Joined::Failure(why) = &outcome {
            tracing::warn!(lease = %token, why, "{node} did not get credentials to join the cluster");
        }
        let answer = v1::JoinAnswer { fencing_token: token.0, outcome: Some(outcome) };
        self.send(node, ToAgent::JoinAnswer(answer));
    }
}
