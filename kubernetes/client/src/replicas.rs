//! Reads the health of all workloads, and the pods of those that a drain displaces.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::{DescribeReplicas, Replica, ReplicaDescription, ReplicaState, WorkloadReplicas};
use liftlock_proto::workload::{WorkloadHealth, WorkloadName};

use super::access::{Access, Refusal};
use super::mirror::SMALL;
use super::objects::{Condition, Pod};
use super::workload::Workload;
use super::{PAGE_OF_PODS, RealKube, each, get};

/// The kinds whose health is recorded, each with the name of its resource.
const KINDS: [(&str, &str); 3] =
    [("Deployment", "deployments"), ("StatefulSet", "statefulsets"), ("DaemonSet", "daemonsets")];

/// How many workloads are read at the same time.
const CONCURRENT: usize = 8;

pub(super) async fn health(kube: &RealKube) -> Result<Vec<WorkloadHealth>, Refusal> {
    let kinds = KINDS.map(|(kind, resource)| async move {
        let path = format!("/apis/apps/v1/{resource}");
        kube.collections.workloads(kind, &path, |workload| Some(workload.health.clone())).await
    });
    Ok(try_join_all(kinds).await?.into_iter().flatten().collect())
}

pub(super) async fn describe(
    kube: &RealKube,
    wanted: &DescribeReplicas,
) -> Result<ReplicaDescription, Refusal> {
    // The workloads to describe, each with its pods on the node.
    let mut names: BTreeMap<WorkloadName, Vec<Replica>> =
        wanted.workloads.iter().map(|name| (Some(name.clone()).into(), Vec::new())).collect();
    let mut jobs: BTreeMap<WorkloadName, Vec<Replica>> = BTreeMap::new();
    if let Ok(node) = wanted.node.parse::<NodeName>() {
        let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
        each(&kube.admin, &path, PAGE_OF_PODS, |pod| {
            let Some(pod) = RunningPod::of(pod) else { return };
            // The pods of a Job on other nodes do not matter, and there can be thousands.
            let found = if pod.workload.is_job() { &mut jobs } else { &mut names };
            found.entry(pod.workload.clone()).or_default().push(pod.replica());
        })
        .await?;
    }
    // A worker chooses some of the names, and they become parts of paths.
    names.retain(|name, _| is_path_segment(&name.namespace) && is_path_segment(&name.name));
    let reading = stream::iter(names).map(|(name, here)| replicas_of(kube, name, here)).buffered(CONCURRENT);
    let mut workloads: Vec<WorkloadReplicas> = reading.try_collect().await?;
    add_pods_without_selector(kube, &mut workloads).await?;
    workloads.extend(jobs.into_iter().map(|(job, pods)| WorkloadReplicas {
        workload: Some(job.into()),
        pods,
        ..WorkloadReplicas::default()
    }));
    Ok(ReplicaDescription { workloads })
}

fn is_path_segment(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}

/// If the workload's object is not known, the result has no pods and no wanted number.
pub(super) async fn replicas_of(
    kube: &RealKube,
    name: WorkloadName,
    here: Vec<Replica>,
) -> Result<WorkloadReplicas, Refusal> {
    let Some(owner) = owner(&kube.admin, &name).await? else {
        return Ok(WorkloadReplicas { workload: Some(name.into()), ..WorkloadReplicas::default() });
    };
    let health = owner.health(&name.kind);
    // A drain needs the other pods of a `DaemonSet` only to tell whether the node lacks one.
    let pods = if health.wanted as usize > SMALL && name.is_daemon_set() && !here.is_empty() {
        here
    } else {
        let path = format!(
            "/api/v1/namespaces/{}/pods?labelSelector={}",
            name.namespace,
            owner.selector().as_query()
        );
        kube.collections.pods(&path, |pod| (pod.workload == name).then(|| pod.replica())).await?
    };
    Ok(WorkloadReplicas {
        workload: Some(name.into()),
        wanted: Some(health.wanted),
        revision: health.revision,
        cannot_create: owner.cannot_create().unwrap_or_default().to_owned(),
        new_pod_first: owner.new_pod_first().into(),
        cannot_detach: String::new(),
        pods,
    })
}

/// Finds the pods of the workloads whose object is not known, such as those of an operator. The API
/// server cannot select pods by owner, so all such workloads of a namespace share one read of it.
async fn add_pods_without_selector(
    kube: &RealKube,
    workloads: &mut [WorkloadReplicas],
) -> Result<(), Refusal> {
    let mut namespaces: BTreeMap<String, BTreeMap<WorkloadName, &mut Vec<Replica>>> = BTreeMap::new();
    for one in workloads.iter_mut().filter(|one| one.wanted.is_none()) {
        let name = WorkloadName::from(one.workload.clone());
        namespaces.entry(name.namespace.clone()).or_default().insert(name, &mut one.pods);
    }
    for (namespace, mut found) in namespaces {
        let add = |pod: &RunningPod| found.get_mut(&pod.workload).map(|pods| pods.push(pod.replica()));
        kube.collections.pods(&format!("/api/v1/namespaces/{namespace}/pods"), add).await?;
    }
    Ok(())
}

/// The object of a workload; `None` if it is gone, or if its kind is not in the group `apps`.
async fn owner(access: &Access, name: &WorkloadName) -> Result<Option<Workload>, Refusal> {
    let mut kinds = KINDS.into_iter().chain([("ReplicaSet", "replicasets")]);
    let Some((_, resource)) = kinds.find(|(kind, _)| *kind == name.kind) else { return Ok(None) };
    let path = format!("/apis/apps/v1/namespaces/{}/{resource}/{}", name.namespace, name.name);
    match access.try_json(&get(&path).map_err(|error| Refusal::Other(error.to_string()))?).await {
        Err(Refusal::Status(status)) if status.code == 404 => Ok(None),
        found => found.map(Some),
    }
}

/// A pod with its workload.
pub(super) struct RunningPod {
    workload: WorkloadName,
    created: Option<Timestamp>,
    /// The pod without its age.
    replica: Replica,
}

impl RunningPod {
    /// `None` if the pod has ended or belongs to no workload.
    pub(super) fn of(Pod { metadata, spec, status }: Pod) -> Option<Self> {
        let workload = metadata.workload().filter(|_| !metadata.is_mirror() && !status.is_finished())?;
        let has = |condition: fn(&Condition) -> bool| status.conditions.iter().any(condition);
        let state = if metadata.deletion_timestamp.is_some() {
            ReplicaState::Terminating
        } else if has(Condition::is_ready) {
            ReplicaState::Ready
        } else if has(Condition::is_unschedulable) {
            ReplicaState::Unschedulable
        } else {
            ReplicaState::Starting
        };
        let replica = Replica {
            state: state.into(),
            age_s: 0,
            detached: metadata.detached_from().is_some(),
            unsafe_to_evict: metadata.is_unsafe_to_evict(),
            labels: if workload.is_job() { metadata.labels } else { BTreeMap::new() },
            uid: metadata.uid,
            name: metadata.name,
            node: spec.node_name,
        };
        Some(Self { workload, created: metadata.creation_timestamp, replica })
    }

    fn replica(&self) -> Replica {
        let age = self.created.map(|created| Timestamp::now().duration_since(created).as_secs());
        Replica {
            age_s: age.and_then(|seconds| seconds.try_into().ok()).unwrap_or_default(),
            ..self.replica.clone()
        }
    }
}
