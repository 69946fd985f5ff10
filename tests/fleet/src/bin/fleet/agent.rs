//! An agent whose steps do nothing. Its session is real, and has a connection of its own.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use liftlock_proto::step::{STEP_LIST_VERSION, Step};
use liftlock_proto::v1::agent_message::Message as Report;
use liftlock_proto::v1::agent_service_client::AgentServiceClient;
use liftlock_proto::v1::coordinator_message::Message as Order;
use liftlock_proto::v1::{self, DrainPhase, StepState, answer, asked, reply};
use liftlock_trust::approval;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Endpoint;

use crate::cluster::{CONTROL_PLANES, Cluster, Stage, name};
use crate::tally::Tally;

/// The first and the longest pause between attempts to connect, as in the real agent.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

/// One agent in this many verifies the signature. All agents share a thread, and thousands of
/// verifications in a row would make it miss the pings of the connections.
const VERIFYING: usize = 49;

/// What all agents share.
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) tally: watch::Sender<Tally>,
    /// The fingerprint of the key that must have signed the plan.
    pub(crate) signer: String,
}

pub(crate) struct Agent {
    node: usize,
    world: Arc<World>,
    highest_token: u64,
    held: Option<v1::HeldLease>,
    /// The messages of the lease that are not sent yet.
    script: VecDeque<Report>,
    /// See [`Cluster::facts`].
    reported: Option<usize>,
}

impl Agent {
    pub(crate) fn new(node: usize, world: Arc<World>) -> Self {
        Self { node, world, highest_token: 0, held: None, script: VecDeque::new(), reported: None }
    }

    /// Keeps a session open. Returns only if the coordinator does something wrong.
    pub(crate) async fn run(mut self, coordinator: Endpoint) -> Result<()> {
        let mut longest = BACKOFF.0;
        loop {
            let had_session = self.session(&coordinator).await.with_context(|| name(self.node))?;
            longest = if had_session { BACKOFF.0 } else { BACKOFF.1.min(longest * 2) };
            let random = getrandom::u32().map_err(|error| anyhow!("no random number: {error}"))?;
            tokio::time::sleep(longest.mul_f64(f64::from(random) / f64::from(u32::MAX))).await;
        }
    }

    /// Returns whether the coordinator has welcomed the agent.
    async fn session(&mut self, coordinator: &Endpoint) -> Result<bool> {
        let Ok(channel) = coordinator.connect().await else { return Ok(false) };
        let ((sender, reports), node) = (mpsc::unbounded_channel(), name(self.node));
        let send = |report| _ = sender.send(v1::AgentMessage { node: node.clone(), message: Some(report) });
        send(Report::Hello(v1::Hello {
            agent_version: liftlock_proto::VERSION.to_owned(),
            highest_token: self.highest_token,
            held: self.held.clone(),
            step_list_version: STEP_LIST_VERSION,
            signers: Some(v1::Signers { keys: vec![self.world.signer.clone()], required: 1 }),
            ..Default::default()
        }));
        let mut client = AgentServiceClient::new(channel);
        let Ok(mut orders) = client.session(UnboundedReceiverStream::new(reports)).await else {
            return Ok(false);
        };
        let Ok(Some(_welcome)) = orders.get_mut().message().await else { return Ok(false) };
        let kills = self.world.tally.borrow().kills;
        self.world.tally.send_modify(Tally::welcome);
        self.reported = None;
        while let Ok(Some(order)) = orders.get_mut().message().await {
            self.obey(order.message.context("an empty order")?, &send)?;
        }
        self.world.tally.send_modify(|tally| {
            if tally.kills == kills {
                tally.connected -= 1;
                tally.connections_lost += 1;
            }
        });
        Ok(true)
    }

    fn obey(&mut self, order: Order, send: &impl Fn(Report)) -> Result<()> {
        let World { cluster, tally, signer } = &*self.world;
        match order {
            Order::FactsRequest(asked) => {
                ensure!(asked.pause_ms == 0, "a gate has closed");
                if self.node < CONTROL_PLANES {
                    tally.send_modify(|tally| tally.cluster_reports += 1);
                }
                let facts = cluster.facts(self.node, &mut self.reported);
                send(Report::Facts(Box::new(v1::NodeFacts { answers: asked.number, ..facts })));
            }
            Order::Prepare(prepare) => {
                let approval = prepare.approval.context("the plan has no signatures")?;
                if self.node.is_multiple_of(VERIFYING) {
                    let (share, signed) = approval::open(&approval).map_err(|why| anyhow!(why))?;
                    let is_signed = signed.iter().any(|signed| signed.key == *signer);
                    ensure!(
                        is_signed && share.node.as_str() == name(self.node),
                        "the plan is not signed for this node"
                    );
                }
                let rehearsal = Some(v1::UpgradeRehearsal::default());
                send(Report::PrepareReport(v1::PrepareReport {
                    plan_id: prepare.plan_id,
                    failure: String::new(),
                    rehearsal,
                }));
            }
            Order::Grant(grant) => {
                let (plan_id, fencing_token) = (grant.plan_id.clone(), grant.fencing_token);
                if self.held.as_ref().is_none_or(|held| held.fencing_token != fencing_token) {
                    tally.send_modify(|tally| tally.grant(self.node, fencing_token));
                    self.held = Some(v1::HeldLease { plan_id, fencing_token, ended: None });
                    self.highest_token = fencing_token;
                }
                cluster.advance(self.node, Stage::Cordoned);
                self.script = script(grant)?;
                self.go_on(send);
            }
            Order::AdviceAnswer(_) => self.go_on(send),
            Order::LeaseEndRecorded(_) => self.held = None,
            Order::MarkNodes(marks) => {
                send(Report::NodesMarked(v1::NodesMarked { id: marks.id, ..Default::default() }));
            }
            Order::Question(v1::Question { id, asked }) => {
                let kind = Some(match asked.and_then(|asked| asked.kind) {
                    Some(asked::Kind::DescribeWorkloads(_)) => reply::Kind::Workloads(cluster.workloads()),
                    Some(asked::Kind::DescribeReplicas(_) | asked::Kind::StartNewPods(_)) => {
                        reply::Kind::Replicas(v1::ReplicaDescription::default())
                    }
                    other => bail!("an unexpected question: {other:?}"),
                });
                let outcome = Some(answer::Outcome::Reply(v1::Reply { kind }));
                send(Report::Answer(v1::Answer { id, outcome, ..Default::default() }));
            }
            Order::LeaseRenewed(_) | Order::TidyBackups(_) => {}
            other => bail!("an unexpected order: {other:?}"),
        }
        Ok(())
    }

    /// Sends the messages of the lease, up to the next one that needs an answer.
    fn go_on(&mut self, send: &impl Fn(Report)) {
        while let Some(report) = self.script.pop_front() {
            if let (Report::LeaseEnd(end), Some(held)) = (&report, &mut self.held)
                && held.ended.replace(end.clone()).is_none()
            {
                self.world.cluster.advance(self.node, Stage::Upgraded);
                self.world.tally.send_modify(Tally::end);
            }
            let waits = matches!(report, Report::AskForAdvice(_));
            send(report);
            if waits {
                return;
            }
        }
    }
}

/// The messages that an agent sends under a lease if nothing goes wrong and nothing takes time.
fn script(v1::Grant { plan_id, fencing_token, steps, .. }: v1::Grant) -> Result<VecDeque<Report>> {
    let mut script = vec![Report::RenewLease(v1::RenewLease { plan_id: plan_id.clone(), fencing_token })];
    for (index, step) in (0..).zip(liftlock_proto::plan::steps(steps)?) {
        let report = |state: StepState| {
            let (plan_id, step, state) = (plan_id.clone(), step.name().to_owned(), state.into());
            Report::StepReport(v1::StepReport {
                plan_id,
                fencing_token,
                step,
                index,
                state,
                attempt: 1,
                ..Default::default()
            })
        };
        let phases: &[DrainPhase] = match step {
            Step::Drain { .. } => &[DrainPhase::Before, DrainPhase::Evicting, DrainPhase::Drained],
            Step::RestoreSchedulability {} => &[DrainPhase::Upgraded, DrainPhase::Recovered],
            _ => &[],
        };
        let ask = |phase: &DrainPhase| {
            let (number, phase) = (fencing_token + *phase as u64, (*phase).into());
            Report::AskForAdvice(v1::AskForAdvice { fencing_token, number, phase, ..Default::default() })
        };
        script.push(report(StepState::Started));
        script.extend(phases.iter().map(ask));
        script.push(report(StepState::Succeeded));
    }
    script.push(Report::LeaseEnd(v1::LeaseEnd { plan_id, fencing_token, ..Default::default() }));
    Ok(script.into())
}
