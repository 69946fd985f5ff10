//! A client for the coordinator's gRPC operator service. Tests use it to get gRPC messages instead
//! of the text that `liftlock` prints.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use camino::Utf8Path;
use liftlock_proto::v1::operator_service_client::OperatorServiceClient;
use liftlock_proto::v1::{
    ApplyRequest, GetRequest, HistoryEvent, HistoryRequest, ListNodesRequest, MakePlanRequest, NodeEntry,
    Policy, Rollout, RolloutPhase,
};
use liftlock_trust::enrollment::Identity;
use tonic::transport::Channel;

/// A connection to the coordinator.
#[derive(Debug, Clone)]
pub struct Operator {
    /// The client of the gRPC service for operators.
    pub client: OperatorServiceClient<Channel>,
}

impl Operator {
    /// Connects to the coordinator with the identity in this folder.
    pub async fn connect(identity: &Utf8Path) -> Result<Self> {
        let read = |file: &str| {
            let path = identity.join(file);
            fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
        };
        let coordinator = read("coordinator")?.parse()?;
        let identity = Identity {
            key_pem: read("key.pem")?,
            certificate_pem: read("cert.pem")?,
            ca_pem: read("ca.pem")?,
        };
        liftlock_proto::crypto::install();
        let channel = identity.endpoints(&coordinator)?.connect().await?;
        Ok(Self { client: OperatorServiceClient::new(channel) })
    }

    /// Every node that the coordinator knows.
    pub async fn nodes(&mut self) -> Result<Vec<NodeEntry>> {
        Ok(self.client.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes)
    }

    /// Waits until each of these nodes is connected and has reported its facts.
    pub async fn wait_for_facts(&mut self, nodes: &[String], limit: Duration) -> Result<()> {
        let end = tokio::time::Instant::now() + limit;
        loop {
            let known = self.nodes().await?;
            let reports = |node: &String| {
                known.iter().any(|entry| entry.name == *node && entry.connected && entry.facts.is_some())
            };
            if nodes.iter().all(reports) {
                return Ok(());
            }
            if tokio::time::Instant::now() > end {
                bail!("not every node has reported within {limit:?}: {known:#?}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Makes a plan for an upgrade and applies it.
    pub async fn apply(&mut self, to_version: &str, policy: Policy) -> Result<Rollout> {
        let request =
            MakePlanRequest { to_version: to_version.to_owned(), policy: Some(policy), ..Default::default() };
        let answer = self.client.make_plan(request).await?.into_inner();
        if answer.plan.is_none() || !answer.refusals.is_empty() {
            bail!("no plan: {:#?}", answer.refusals);
        }
        let order =
            ApplyRequest { plan: answer.plan, onward: answer.onward, conduct: None, document: String::new() };
        Ok(self.client.apply(order).await?.into_inner())
    }

    /// The newest rollout.
    pub async fn rollout(&mut self) -> Result<Rollout> {
        Ok(self.client.get(GetRequest::default()).await?.into_inner())
    }

    /// Follows the newest rollout until a condition holds.
    pub async fn watch_until(
        &mut self,
        what: &str,
        limit: Duration,
        mut condition: impl FnMut(&Rollout) -> bool,
    ) -> Result<Rollout> {
        let mut last = None;
        let watched = tokio::time::timeout(limit, async {
            let mut stream = self.client.watch(GetRequest::default()).await?.into_inner();
            while let Some(rollout) = stream.message().await? {
                if condition(&rollout) {
                    return Ok(rollout);
                }
                last = Some(rollout);
            }
            bail!("the rollout ended before {what}")
        })
        .await;
        match watched {
            Ok(result) => result.with_context(|| describe(last.as_ref())),
            Err(_) => bail!("waited {limit:?} for {what}; {}", describe(last.as_ref())),
        }
    }

    /// Watches the newest rollout until it ends or halts. If the upgrade has more stops, watches
    /// their rollouts too.
    pub async fn watch_to_the_end(&mut self, limit: Duration) -> Result<Rollout> {
        self.watch_until("the rollout to end", limit, |rollout| match rollout.phase() {
            RolloutPhase::Raised => rollout.onward.is_empty(),
            RolloutPhase::Aborted | RolloutPhase::Halted | RolloutPhase::RolledBack => true,
            _ => false,
        })
        .await
    }

    /// All events in the coordinator's history, oldest first.
    pub async fn history(&mut self) -> Result<Vec<HistoryEvent>> {
        Ok(self.client.history(HistoryRequest::default()).await?.into_inner().events)
    }
}

/// Describes a rollout in a few lines, for the message of a failing test.
fn describe(rollout: Option<&Rollout>) -> String {
    let Some(rollout) = rollout else {
        return "no state of the rollout was seen".to_owned();
    };
    let node = |node: &liftlock_proto::v1::RolloutNode| {
        format!(
            "\n  {}: {:?}, step {} ({}/{}), connected {}, {} {}",
            node.name,
            node.phase(),
            node.step,
            node.step_number,
            node.steps_total,
            node.connected,
            node.failure,
            node.last_output
        )
    };
    let nodes: String = rollout.nodes.iter().map(node).collect();
    format!("last state: {:?} {}{nodes}", rollout.phase(), rollout.reason)
}
