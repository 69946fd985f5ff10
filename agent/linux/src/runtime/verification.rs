//! The calls that show whether a container runtime works.

use std::time::Duration;

use liftlock_agent_host::{Clock as _, HostResult, RuntimeStatus};
use liftlock_proto::cri::v1::{
    LinuxPodSandboxConfig, LinuxSandboxSecurityContext, NamespaceMode, NamespaceOption, PodSandboxConfig,
    PodSandboxId, PodSandboxMetadata, RunPodSandboxRequest, StatusResponse, VersionResponse,
};

use super::{REQUEST, RealRuntime};
use crate::system::RealClock;

/// The kubelet needs these conditions. Others, such as that about deprecations, only inform.
const REQUIRED: [&str; 2] = ["RuntimeReady", "NetworkReady"];
/// A new runtime may first have to pull its `pause` image.
const START: Duration = Duration::from_mins(3);

pub(super) async fn status(runtime: &RealRuntime) -> HostResult<RuntimeStatus> {
    let what = "cannot read the status of the container runtime";
    let version: VersionResponse = runtime.call(what, "RuntimeService/Version", REQUEST, ()).await?;
    let answer: StatusResponse = runtime.call(what, "RuntimeService/Status", REQUEST, ()).await?;
    let mut conditions = answer.status.unwrap_or_default().conditions.into_iter();
    let unmet = conditions.find(|one| !one.status && REQUIRED.contains(&one.r#type.as_str()));
    let unready = unmet.map(|one| format!("{} is false ({})", one.r#type, one.message));
    Ok(RuntimeStatus { name: version.runtime_name, version: version.runtime_version, unready })
}

pub(super) async fn try_pod(runtime: &RealRuntime) -> HostResult<()> {
    // These parents work with both cgroup drivers.
    let parent = if status(runtime).await?.name == "containerd" { "system.slice" } else { "" };
    let namespace_options = Some(NamespaceOption { network: NamespaceMode::Node.into() });
    let config = PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: "liftlock-trial".to_owned(),
            uid: format!("liftlock-{}", RealClock.unix_ms()),
            namespace: "kube-system".to_owned(),
            attempt: 0,
        }),
        linux: Some(LinuxPodSandboxConfig {
            cgroup_parent: parent.to_owned(),
            security_context: Some(LinuxSandboxSecurityContext { namespace_options }),
        }),
    };
    let request = RunPodSandboxRequest { config: Some(config) };
    let pod: PodSandboxId =
        runtime.call("cannot start a pod", "RuntimeService/RunPodSandbox", START, request).await?;
    for method in ["RuntimeService/StopPodSandbox", "RuntimeService/RemovePodSandbox"] {
        if let Err(error) = runtime.call::<_, ()>("cannot remove a pod", method, REQUEST, pod.clone()).await {
            tracing::debug!(%error, "the kubelet will remove the trial pod");
        }
    }
    Ok(())
}
