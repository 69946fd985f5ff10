//! Finds the containers that do not start, and reads why.

use std::collections::BTreeMap;

use liftlock_agent_host::{FailedStart, HostResult, RandomAccess, inspected};
use liftlock_proto::cri::v1::{
    ContainerState, ContainerStatus, ContainerStatusRequest, ContainerStatusResponse, ListContainersRequest,
    ListContainersResponse, PodSandbox,
};
use liftlock_proto::last_error::last_error;

use super::{REQUEST, RealRuntime};

/// A container that has lived longer, in nanoseconds, did start. An API server without etcd exits
/// after 20 s, and a controller that loses its leadership later still. Both happen in good upgrades.
const START_NS: i64 = 15_000_000_000;

/// The exit codes after success, SIGKILL and SIGTERM.
const STOPPED: [i32; 3] = [0, 137, 143];

/// How much of a log's end is read, in bytes.
const TAIL: u16 = u16::MAX;

pub(super) async fn find(runtime: &RealRuntime) -> HostResult<Vec<FailedStart>> {
    let mut sandboxes = runtime.ready_sandboxes().await?;
    sandboxes.retain(belongs_to_node);
    let what = "cannot list the containers";
    let ListContainersResponse { mut containers } = runtime
        .call(what, "RuntimeService/ListContainers", REQUEST, ListContainersRequest::default())
        .await?;
    containers.sort_by_key(|container| container.created_at);
    let mut newest = BTreeMap::new();
    for container in containers {
        let sandbox = sandboxes.iter().find(|sandbox| sandbox.id == container.pod_sandbox_id);
        if let Some((pod, own)) = sandbox.and_then(|it| it.metadata.as_ref()).zip(container.metadata.clone())
        {
            newest.insert((format!("{}/{}", pod.namespace, pod.name), own.name), container);
        }
    }
    newest.retain(|_, container| container.state() == ContainerState::ContainerExited);
    let mut failed = Vec::new();
    for ((pod, _), container) in newest {
        let request = ContainerStatusRequest { container_id: container.id, verbose: false };
        // The kubelet may have removed the container since.
        if let Ok(ContainerStatusResponse { status: Some(status), .. }) =
            runtime.call(what, "RuntimeService/ContainerStatus", REQUEST, request).await
            && (!STOPPED.contains(&status.exit_code) || status.reason == "OOMKilled")
            && status.finished_at.saturating_sub(status.created_at) < START_NS
        {
            failed.push(FailedStart { pod, error: error_of(runtime, &status).await });
        }
    }
    Ok(failed)
}

/// Whether the pod is static or of a `DaemonSet`.
fn belongs_to_node(sandbox: &PodSandbox) -> bool {
    sandbox.labels.contains_key("pod-template-generation")
        || sandbox.annotations.get("kubernetes.io/config.source").is_some_and(|source| source == "file")
}

async fn error_of(runtime: &RealRuntime, status: &ContainerStatus) -> String {
    let log = inspected(runtime.files.as_ref(), &runtime.layout.at(&status.log_path), tail).await;
    let ended = format!("{}, exit code {}", status.reason, status.exit_code);
    match last_error(&log.ok().flatten().unwrap_or_default()).or_else(|| last_error(&status.message)) {
        Some(line) => format!("{line} ({ended})"),
        None => format!("it has logged nothing ({ended})"),
    }
}

fn tail(log: &mut dyn RandomAccess) -> String {
    let length = u16::try_from(log.size()).unwrap_or(TAIL);
    let mut bytes = vec![0; length.into()];
    let read = log.read_at(log.size() - u64::from(length), &mut bytes);
    read.map_or_default(|()| String::from_utf8_lossy(&bytes).into_owned())
}
