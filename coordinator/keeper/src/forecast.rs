//! Provides the data for a forecast: the cluster's pods, as reported by a control plane, and the
//! durations of earlier leases.
//!
//! The agents' facts do not include the pods, because the list of pods is long and facts are
//! collected very often.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use liftlock_core::messages;
use liftlock_core::plan::compatibility::{Compatibility, Table};
use liftlock_core::plan::forecast::{Machine, Workloads, forecast};
use liftlock_core::plan::gates::request::HEALTH_CHECKS;
use liftlock_core::plan::gates::{add_ons, stored_manifests};
use liftlock_core::plan::path::Path;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::duration::durations;
use liftlock_core::rollout::health_checks::{HealthCheck, MOST_CHECKS, first_unreadable};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_proto::v1::asked::Kind as Asked;
use liftlock_proto::v1::reply::Kind;
use liftlock_proto::version::KubernetesVersion;

use super::{Keeper, KeeperError, Result, State};

/// The time limit for one control plane to read the cluster's pods.
const LIMIT: Duration = Duration::from_secs(30);

/// Each Node adds this to the limit.
const LIMIT_PER_NODE: Duration = Duration::from_millis(50);

/// What the cluster's workloads say about a path.
#[derive(Debug)]
pub struct Outlook {
    /// What the drains will do.
    pub forecast: v1::Forecast,
    /// Whether the add-ons fit the target; `None` unless the path is an upgrade.
    pub compatibility: Option<v1::Compatibility>,
    /// The refusals of the gates that need the workloads.
    pub refusals: Vec<Refusal>,
}

impl Keeper {
    /// Returns the current workloads of the cluster, or the reason why they are unknown. Asks the
    /// control planes in turn until one of them answers. Changes nothing.
    pub async fn workloads(&self) -> Result<Workloads, String> {
        self.describe_workloads(v1::DescribeWorkloads::default()).await
    }

    /// Like [`Self::workloads`], but also reads what [`Self::outlook`] needs for a path between these
    /// versions.
    pub async fn workloads_for(
        &self,
        (from, to): (KubernetesVersion, KubernetesVersion),
        conduct: &Conduct,
    ) -> Result<Workloads, String> {
        let wanted = v1::DescribeWorkloads {
            manifests: from != to,
            removed_apis: stored_manifests::removed_apis(from, to),
            gone_apis: stored_manifests::gone_apis(from),
            checked: conduct.health_checks.iter().take(MOST_CHECKS).map(HealthCheck::query).collect(),
        };
        self.describe_workloads(wanted).await
    }

    async fn describe_workloads(&self, wanted: v1::DescribeWorkloads) -> Result<Workloads, String> {
        let mut why = "no control plane has a connected agent".to_owned();
        let asked = self.lock().connected_control_planes();
        for node in asked {
            match self.workloads_by(&node, wanted.clone()).await {
                Ok(workloads) => {
                    let state = self.lock();
                    let mut old_agents: BTreeSet<NodeName> = workloads.nodes.keys().cloned().collect();
                    let has_describer = state.has_describer();
                    old_agents.retain(|node| !has_describer || !state.has_sparing_agent(node));
                    return Ok(Workloads { machines: state.machines(), old_agents, ..workloads });
                }
                Err(error) => why = error.to_string(),
            }
        }
        Err(why)
    }

    /// Predicts how the rollout of a path will go. `workloads` is the result of [`Keeper::workloads_for`].
    pub fn outlook(
        &self,
        path: &Path,
        conduct: &Conduct,
        workloads: &Result<Workloads, String>,
        table: &Table,
    ) -> Outlook {
        let (policy, versions) = (&path.first.policy, path.versions());
        let unreadable = workloads.iter().filter_map(|workloads| first_unreadable(&workloads.unreportable));
        let mut refusals: Vec<Refusal> = unreadable.map(|why| Refusal::of(&HEALTH_CHECKS, why)).collect();
        let manifests = workloads.iter().filter_map(|workloads| workloads.manifests.as_ref());
        refusals.extend(manifests.flat_map(|facts| stored_manifests::refusals(facts, versions, policy)));
        let compatibility = (versions.0 < versions.1).then(|| match workloads {
            Ok(Workloads { installed: Some(installed), manifests: Some(manifests), .. }) => {
                Compatibility::of(table, installed, manifests, versions)
            }
            Ok(_) => Compatibility::unknown(
                versions,
                "the agents are too old. Hint: Run `liftlock upgrade-agents`",
            ),
            Err(why) => Compatibility::unknown(versions, why),
        });
        refusals.extend(compatibility.iter().flat_map(|found| add_ons::refusals(found, policy)));
        let met = workloads.as_ref().map(|workloads| forecast(path, workloads)).map_err(String::clone);
        refusals.extend(met.iter().flat_map(|met| met.refusals(policy)));
        let windows = self.fit_into_windows(path, conduct).unwrap_or_default();
        let durations = durations(path, self.lock().saved.rollouts.values());
        let graceful_api_servers = self.lock().graceful_api_servers(path);
        let forecast = v1::Forecast { windows, graceful_api_servers, ..messages::forecast(met, durations) };
        Outlook { forecast, compatibility: compatibility.map(Into::into), refusals }
    }

    async fn workloads_by(&self, node: &NodeName, wanted: v1::DescribeWorkloads) -> Result<Workloads> {
        let asked = v1::Asked { kind: Some(Asked::DescribeWorkloads(wanted)) };
        let nodes = self.lock().facts.nodes().len().try_into().unwrap_or(u32::MAX);
        match self.ask(node, asked, LIMIT + LIMIT_PER_NODE * nodes).await?.kind {
            Some(Kind::Workloads(description)) => Ok(messages::workloads(description)),
            _ => Err(KeeperError::Agent(format!(
                "the agent on {node} sent an unexpected answer when asked for the cluster's workloads. \
                 Hint: Install the same version of Liftlock on {node} and on the coordinator"
            ))),
        }
    }
}

impl State {
    /// The API servers that the agents will not stop early on this path, with the reasons.
    fn graceful_api_servers(&self, path: &Path) -> Vec<v1::GracefulApiServer> {
        let of = |node: &NodeName| {
            let reasons = self.facts.get(node).into_iter().flat_map(|facts| &facts.graceful_shutdown);
            let entry = |shutdown| v1::GracefulApiServer { node: node.to_string(), shutdown: Some(shutdown) };
            reasons.cloned().map(entry).collect::<Vec<_>>()
        };
        path.upgraded_control_planes().into_iter().flat_map(of).collect()
    }

    /// The connected control planes. Those that can reach their API server come first.
    pub(super) fn connected_control_planes(&self) -> Vec<NodeName> {
        let connected = self.facts.control_planes().filter(|(name, _)| self.sessions.has(name));
        let mut names: Vec<(bool, &NodeName)> =
            connected.map(|(name, facts)| (facts.cluster.is_none(), name)).collect();
        names.sort();
        names.into_iter().map(|(_, name)| name.clone()).collect()
    }

    /// The CPUs and the memory of each machine. Machines whose agents did not report them are left
    /// out.
    pub(super) fn machines(&self) -> BTreeMap<NodeName, Machine> {
        let reports = self.facts.iter().filter_map(|(name, facts)| Some((name, facts.room.as_ref()?)));
        let known = reports.filter(|(_, room)| room.unread.is_empty());
        let machine = |room: &v1::RoomFacts| Machine {
            cpus: room.cpus,
            memory_bytes: room.memory_bytes,
            architecture: room.architecture.clone(),
        };
        known.map(|(name, room)| (name.clone(), machine(room))).collect()
    }
}
