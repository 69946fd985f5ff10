//! Finds the socket of the container runtime that the kubelet uses.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Files, HostError, HostResult, Layout};
use liftlock_agent_node::kubelet::Settings;

/// The default sockets, in kubeadm's order of preference on Linux.
const USUAL: [&str; 2] = ["/run/containerd/containerd.sock", "/var/run/crio/crio.sock"];
/// The sockets that kubeadm checks if none is configured
/// (`cmd/kubeadm/app/constants/constants_unix.go`).
const KNOWN: [&str; 3] =
    ["/var/run/containerd/containerd.sock", "/var/run/crio/crio.sock", "/var/run/cri-dockerd.sock"];

/// The socket in the kubelet's settings, or else the first default socket that exists.
pub(super) async fn find(layout: &Layout, files: &dyn Files, kubelet: &Settings) -> HostResult<Utf8PathBuf> {
    if let Some((endpoint, _)) = kubelet.value("container-runtime-endpoint", "containerRuntimeEndpoint") {
        return Ok(layout.at(path_of(&endpoint).as_str()));
    }
    for path in USUAL {
        let path = layout.at(path);
        if files.exists(&path).await? {
            return Ok(path);
        }
    }
    Err(HostError::Malformed {
        what: "cannot find the socket of the container runtime".to_owned(),
        why: format!(
            "the kubelet's settings do not name it, and no socket exists at {}. Hint: Set \
             `runtime-endpoint` in /etc/liftlock/agent.toml",
            USUAL.join(" or ")
        ),
    })
}

/// Whether this node has more than one of the container runtime sockets that kubeadm looks for.
pub(super) async fn are_several(layout: &Layout, files: &dyn Files) -> HostResult<bool> {
    let mut found = 0;
    for path in KNOWN {
        found += u32::from(files.exists(&layout.at(path)).await?);
    }
    Ok(found > 1)
}

/// Returns the path of the endpoint's socket. Removes the prefix `unix://` if the endpoint has it.
pub(super) fn path_of(endpoint: &str) -> &Utf8Path {
    Utf8Path::new(endpoint.strip_prefix("unix://").unwrap_or(endpoint))
}
