//! Finds the socket of the container runtime. Looks in the places that the kubelet uses.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Files, HostError, HostResult, Layout};
use liftlock_agent_node::yaml;
use serde::Deserialize;

/// The default sockets, in kubeadm's order of preference on Linux.
const USUAL: [&str; 2] = ["/run/containerd/containerd.sock", "/var/run/crio/crio.sock"];
/// The sockets that kubeadm checks if none is configured
/// (`cmd/kubeadm/app/constants/constants_unix.go`).
const KNOWN: [&str; 3] =
    ["/var/run/containerd/containerd.sock", "/var/run/crio/crio.sock", "/var/run/cri-dockerd.sock"];
const FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
const CONFIGURATION: &str = "/var/lib/kubelet/config.yaml";

/// Finds the container runtime's socket. Looks in these places, in this order: Liftlock's
/// configuration, the kubelet's flags, the kubelet's configuration, and the default socket paths.
/// Up to Kubernetes 1.26, kubeadm writes the socket's path into the kubelet's flags. From
/// Kubernetes 1.27 on, the kubelet's configuration can contain the path.
pub(super) async fn find(
    layout: &Layout,
    files: &dyn Files,
    configured: Option<&str>,
) -> HostResult<Utf8PathBuf> {
    if let Some(endpoint) = configured {
        return Ok(socket(endpoint).to_owned());
    }
    let text = async |path: &str| -> HostResult<String> {
        let content = files.read(&layout.at(path)).await?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&content).into_owned())
    };
    if let Some(endpoint) = in_flags(&text(FLAGS).await?) {
        return Ok(layout.at(socket(&endpoint).as_str()));
    }
    if let Some(endpoint) = in_configuration(&text(CONFIGURATION).await?) {
        return Ok(layout.at(socket(&endpoint).as_str()));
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
            "neither {FLAGS} nor {CONFIGURATION} names it, and no socket exists at {}. Hint: Set \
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
fn socket(endpoint: &str) -> &Utf8Path {
    Utf8Path::new(endpoint.strip_prefix("unix://").unwrap_or(endpoint))
}

/// The value of `--container-runtime-endpoint` in `KUBELET_KUBEADM_ARGS="…"`.
fn in_flags(text: &str) -> Option<String> {
    let words = || text.split(|c: char| c.is_whitespace() || c == '"' || c == '\'');
    let joined = words().find_map(|word| word.strip_prefix("--container-runtime-endpoint="));
    let apart = || words().skip_while(|word| *word != "--container-runtime-endpoint").nth(1);
    joined.or_else(apart).filter(|value| !value.is_empty()).map(str::to_owned)
}

fn in_configuration(text: &str) -> Option<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Configuration {
        container_runtime_endpoint: Option<String>,
    }
    let configuration: Configuration = yaml::read(text).ok()?;
    configuration.container_runtime_endpoint.filter(|endpoint| !endpoint.is_empty())
}

#[cfg(test)]
mod tests {
    use liftlock_testing::recorded;

    use super::*;

    #[test]
    fn runtime_socket_is_read_from_the_kubelet_flags_of_a_real_node() {
        let found = in_flags(recorded!("files/kubeadm-flags.env"));
        assert_eq!(found.as_deref(), Some("/run/containerd/containerd.sock"));
    }

    #[test]
    fn runtime_endpoint_flag_and_its_value_may_be_separated_by_a_space() {
        let found = |text| in_flags(text).as_deref().map(socket).map(ToString::to_string);
        let text = "KUBELET_KUBEADM_ARGS=\"--a=b --container-runtime-endpoint unix:///run/crio.sock --c\"\n";
        assert_eq!(found(text).as_deref(), Some("/run/crio.sock"));
        assert_eq!(found("KUBELET_KUBEADM_ARGS=\"--container-runtime-endpoint=\""), None);
        assert_eq!(found("KUBELET_KUBEADM_ARGS=\"--network-plugin=cni\""), None);
        assert_eq!(found(""), None);
    }

    #[test]
    fn runtime_socket_is_read_from_the_kubelet_configuration() {
        let text =
            "kind: KubeletConfiguration\ncontainerRuntimeEndpoint: unix:///run/containerd/containerd.sock\n";
        assert_eq!(in_configuration(text).as_deref(), Some("unix:///run/containerd/containerd.sock"));
        assert_eq!(in_configuration(recorded!("files/kubelet-config.yaml")), None);
        assert_eq!(in_configuration("containerRuntimeEndpoint: ''"), None);
    }
}
