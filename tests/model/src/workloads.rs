//! The workloads of the simulated cluster, and an adviser that decides as the coordinator does.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::advice::Adviser;
use liftlock_agent_node::new_pod_first;
use liftlock_core::rollout::health::Baseline;
use liftlock_core::rollout::sparing::{Drain, Released};
use liftlock_proto::v1::{
    Advice, AskForAdvice, DescribeReplicas, DrainPhase, NewPodFirst, Replica, ReplicaDescription,
    ReplicaState, StartNewPods, WorkloadReplicas,
};
use liftlock_proto::workload::{WorkloadHealth, WorkloadName};

use crate::Twin;
use crate::cluster::{Cluster, Pod};

impl Pod {
    fn workload(&self) -> Option<WorkloadName> {
        let kind = self.state.controller.clone().filter(|_| !self.state.finished)?;
        Some(WorkloadName { kind, namespace: self.state.namespace.clone(), name: self.app.clone() })
    }

    fn replica(&self) -> Replica {
        let state = match self.node {
            _ if self.state.terminating => ReplicaState::Terminating,
            None => ReplicaState::Unschedulable,
            Some(_) if self.ready => ReplicaState::Ready,
            Some(_) => ReplicaState::Starting,
        };
        Replica {
            uid: self.state.uid.clone(),
            name: self.state.name.clone(),
            node: self.node.clone().unwrap_or_default(),
            state: state.into(),
            detached: self.detached,
            labels: [("app".to_owned(), self.app.clone())].into(),
            ..Replica::default()
        }
    }
}

fn count(pods: &[Replica], counts: impl Fn(ReplicaState) -> bool) -> u32 {
    pods.iter().filter(|pod| !pod.detached && counts(pod.state())).count().try_into().unwrap_or(u32::MAX)
}

/// The simulated controllers replace a pod at once, so a workload wants the pods that are alive.
fn wanted(pods: &[Replica]) -> u32 {
    count(pods, |state| state != ReplicaState::Terminating)
}

impl Cluster {
    fn workloads(&self) -> BTreeMap<WorkloadName, Vec<Replica>> {
        let mut workloads: BTreeMap<WorkloadName, Vec<Replica>> = BTreeMap::new();
        for (workload, pod) in self.pods.values().filter_map(|pod| Some((pod.workload()?, pod))) {
            workloads.entry(workload).or_default().push(pod.replica());
        }
        workloads
    }

    /// Gives a pod back to its controller, which then deletes the replacement.
    pub(super) fn reattach(&mut self, uid: &str) -> Option<()> {
        let pod = self.pods.get_mut(uid)?;
        pod.detached = false;
        let app = pod.app.clone();
        let others = self.pods.iter().filter(|(other, pod)| pod.app == app && *other != uid);
        let surplus =
            others.min_by_key(|(_, pod)| (pod.state.terminating, pod.ready)).map(|(uid, _)| uid.clone());
        self.pods.retain(|uid, _| Some(uid) != surplus.as_ref());
        Some(())
    }

    pub(super) fn health(&self) -> Vec<WorkloadHealth> {
        let health = |(workload, pods): (WorkloadName, Vec<Replica>)| {
            let ready = count(&pods, |state| state == ReplicaState::Ready);
            WorkloadHealth { workload, revision: String::new(), wanted: wanted(&pods), ready }
        };
        self.workloads().into_iter().filter(|(workload, _)| !workload.is_job()).map(health).collect()
    }

    pub(super) fn replicas(&self, asked: &DescribeReplicas) -> ReplicaDescription {
        let named: BTreeSet<WorkloadName> =
            asked.workloads.iter().map(|name| Some(name.clone()).into()).collect();
        let is_asked = |(workload, pods): &(WorkloadName, Vec<Replica>)| {
            named.contains(workload)
                || (!asked.node.is_empty() && pods.iter().any(|pod| pod.node == asked.node))
        };
        let replicas = |(workload, pods): (WorkloadName, Vec<Replica>)| WorkloadReplicas {
            new_pod_first: if self.new_pod_first.contains(&workload.name) {
                NewPodFirst::Always
            } else {
                NewPodFirst::Never
            }
            .into(),
            workload: Some(workload.into()),
            wanted: Some(wanted(&pods)),
            pods,
            ..WorkloadReplicas::default()
        };
        ReplicaDescription {
            workloads: self.workloads().into_iter().filter(is_asked).map(replicas).collect(),
        }
    }
}

/// Advises a node that is upgraded in place while no other node is drained.
pub(super) struct LoneAdviser {
    pub(super) twin: Twin,
    pub(super) node: String,
}

#[async_trait]
impl Adviser for LoneAdviser {
    async fn advise(&self, _: &Permit, asked: AskForAdvice) -> HostResult<Advice> {
        if asked.phase() == DrainPhase::Evicting && !self.twin.world().policy.plain_drain {
            let wanted = StartNewPods { node: self.node.clone(), ..StartNewPods::default() };
            new_pod_first::start(self.twin.host("cp1").kube.as_ref(), &wanted).await?;
        }
        let world = self.twin.world();
        let policy = &world.policy;
        if policy.plain_drain || asked.phase() == DrainPhase::Drained {
            return Ok(Advice { plain: policy.plain_drain, ..Advice::default() });
        }
        if !world.api_is_up() {
            return Err(crate::kube::away("cannot list the pods of the workloads"));
        }
        let node = self
            .node
            .parse()
            .map_err(|_| HostError::Malformed { what: "cannot advise".to_owned(), why: self.node.clone() })?;
        let workloads = asked.displaced.iter().filter_map(|one| one.workload.clone()).collect();
        let described = world.cluster.replicas(&DescribeReplicas { node: self.node.clone(), workloads });
        let drain = Drain {
            node: &node,
            policy,
            baseline: &Baseline::default(),
            rollout_s: 0,
            others: &[],
            is_room_coming: false,
        };
        let advice = drain.advise(&asked, &described, &mut Released::new());
        Ok(Advice { recovery_limit_s: policy.drain_timeout_seconds, ..advice })
    }
}
