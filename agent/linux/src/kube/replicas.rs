//! Reads the health of all workloads, and the pods of those that a drain displaces.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::{DescribeReplicas, Replica, ReplicaDescription, ReplicaState, WorkloadReplicas};
use liftlock_proto::workload::{WorkloadHealth, WorkloadName};

use super::access::{Access, Refusal};
use super::objects::{Condition, Pod};
use super::workload::Workload;
use super::{PAGE_OF_PODS, each, get};

/// The kinds whose health is recorded, each with the name of its resource.
const KINDS: [(&str, &str); 3] =
    [("Deployment", "deployments"), ("StatefulSet", "statefulsets"), ("DaemonSet", "daemonsets")];

/// How many workloads are read at the same time.
const CONCURRENT: usize = 8;

pub(super) async fn health(access: &Access) -> Result<Vec<WorkloadHealth>, Refusal> {
    let mut all = Vec::new();
    for (kind, resource) in KINDS {
        let path = format!("/apis/apps/v1/{resource}");
        each(access, &path, PAGE_OF_PODS, |workload: Workload| all.push(workload.health(kind))).await?;
    }
    Ok(all)
}

pub(super) async fn describe(
    access: &Access,
    wanted: &DescribeReplicas,
) -> Result<ReplicaDescription, Refusal> {
    let mut names: BTreeSet<WorkloadName> =
        wanted.workloads.iter().map(|name| Some(name.clone()).into()).collect();
    let mut jobs: BTreeMap<WorkloadName, Vec<Replica>> = BTreeMap::new();
    if let Ok(node) = wanted.node.parse::<NodeName>() {
        let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
        each(access, &path, PAGE_OF_PODS, |pod| match running(pod) {
            // The pods of a Job on other nodes do not matter, and there can be thousands.
            Some((job, pod)) if job.is_job() => jobs.entry(job).or_default().push(pod),
            Some((workload, _)) => drop(names.insert(workload)),
            None => {}
        })
        .await?;
    }
    // A worker chooses some of the names, and they become parts of paths.
    names.retain(|name| is_path_segment(&name.namespace) && is_path_segment(&name.name));
    let reading = stream::iter(names).map(|name| replicas_of(access, name)).buffered(CONCURRENT);
    let mut workloads: Vec<WorkloadReplicas> = reading.try_collect().await?;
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

async fn replicas_of(access: &Access, name: WorkloadName) -> Result<WorkloadReplicas, Refusal> {
    let owner = owner(access, &name).await?;
    let selector = owner.as_ref().map(|owner| owner.selector().as_query()).unwrap_or_default();
    let path = format!("/api/v1/namespaces/{}/pods?labelSelector={selector}", name.namespace);
    let mut pods = Vec::new();
    each(access, &path, PAGE_OF_PODS, |pod| {
        pods.extend(running(pod).filter(|(of, _)| *of == name).map(|(_, pod)| pod));
    })
    .await?;
    let cannot_create = owner.as_ref().and_then(Workload::cannot_create).unwrap_or_default().to_owned();
    let new_pod_first = owner.as_ref().map(Workload::new_pod_first).unwrap_or_default().into();
    let health = owner.map(|owner| owner.health(&name.kind));
    Ok(WorkloadReplicas {
        workload: Some(name.into()),
        wanted: health.as_ref().map(|health| health.wanted),
        revision: health.map(|health| health.revision).unwrap_or_default(),
        cannot_create,
        new_pod_first,
        cannot_detach: String::new(),
        pods,
    })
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

/// A pod with its workload; `None` if the pod has ended or belongs to no workload.
fn running(Pod { metadata, spec, status }: Pod) -> Option<(WorkloadName, Replica)> {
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
    let age = metadata.creation_timestamp.map(|created| Timestamp::now().duration_since(created).as_secs());
    let replica = Replica {
        state: state.into(),
        age_s: age.and_then(|seconds| seconds.try_into().ok()).unwrap_or_default(),
        detached: metadata.detached_from().is_some(),
        unsafe_to_evict: metadata.is_unsafe_to_evict(),
        labels: if workload.is_job() { metadata.labels } else { BTreeMap::new() },
        uid: metadata.uid,
        name: metadata.name,
        node: spec.node_name,
    };
    Some((workload, replica))
}
