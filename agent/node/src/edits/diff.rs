//! Compares the static pods' manifests with those that kubeadm would write from kubeadm-config.

use std::time::Duration;

use liftlock_agent_host::{CRI_SOCKET, Host, HostError, HostResult};
use liftlock_proto::argv;
use liftlock_proto::v1::ManifestDrift;
use liftlock_proto::version::KubernetesVersion;

use super::{FIRST_WITH_PATCHES, etcd, masking};

/// The time limit of `kubeadm upgrade diff`, which reads the configuration from the API and
/// generates three manifests.
const LIMIT: Duration = Duration::from_secs(30);

/// The agent reports at most this many changed lines of each manifest.
const LINES: usize = 40;

/// A manifest that differs from the one that kubeadm would write.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// The manifest's path: `/etc/kubernetes/manifests/kube-scheduler.yaml`.
    pub path: String,
    /// The changed lines: `-` before lines that kubeadm would remove, `+` before lines that it
    /// would add.
    pub lines: Vec<String>,
    /// The manifest that kubeadm would write.
    pub made: String,
}

/// Returns why the node's manifests cannot be checked for edits, or `None` if they can.
///
/// The check compares them with the manifests that kubeadm would write. So kubeadm must have the
/// same minor version as the running API server. Otherwise, differences between the versions would
/// look like an operator's edits.
pub fn uncheckable_reason(kubeadm: KubernetesVersion, running: KubernetesVersion) -> Option<String> {
    (kubeadm.minor != running.minor).then(|| {
        format!(
            "the check for manual edits needs kubeadm and the API server to have the same minor version. \
             The node has kubeadm {kubeadm}, but its API server runs {running}. Hint: Install kubeadm {}. \
             Hint: Or check /etc/kubernetes/manifests on this node for edits yourself, and make them again \
             afterwards, because kubeadm overwrites them all",
            running.minor_name()
        )
    })
}

/// Compares this control plane's manifests with those that kubeadm would write for the Kubernetes
/// version `running`. Returns the differences. The installed kubeadm must have the same minor
/// version as `running`.
///
/// `kubeadm upgrade diff` skips etcd's manifest, so the agent compares that separately. This
/// function includes that comparison if kubeadm is older than [`FIRST_WITH_PATCHES`]. For a newer
/// kubeadm, see [`super::Edits::find`].
pub async fn find(host: &Host, running: KubernetesVersion) -> HostResult<Vec<Difference>> {
    let mut found = match host.commands.read(&argv::kubeadm_upgrade_diff(running), LIMIT).await {
        Err(HostError::Command { output, .. }) if output.contains(CRI_SOCKET) => {
            return Err(missing_cri_socket_error(host).await?);
        }
        diff => parse(&diff?),
    };
    if running.minor < FIRST_WITH_PATCHES {
        found.extend(etcd::difference(host, running).await?);
    }
    Ok(found)
}

/// Builds the error for a Node whose CRI socket annotation is missing. kubeadm versions before 1.35
/// need this annotation. A Node loses the annotation if somebody deletes the Node and the kubelet
/// registers it again.
async fn missing_cri_socket_error(host: &Host) -> HostResult<HostError> {
    let (node, runtime) = (host.kube.node().await?.name, host.runtime.endpoint().await?.url);
    Ok(HostError::Malformed {
        what: format!("kubeadm cannot use the Node {node}"),
        why: format!(
            "the Node has no annotation with the socket of the container runtime. The installed kubeadm \
             needs this annotation. Hint: To add it, run `kubectl annotate node {node} \
             {CRI_SOCKET}={runtime}`"
        ),
    })
}

/// Parses the output of `kubeadm upgrade diff`. This output has kubeadm's own messages first, and
/// then a unified diff for each manifest. Each diff also contains the unchanged lines of its
/// manifest.
fn parse(diff: &str) -> Vec<Difference> {
    let mut found: Vec<Difference> = Vec::new();
    for line in diff.lines() {
        if let Some(path) = line.strip_prefix("--- /") {
            found.push(Difference { path: format!("/{}", path.trim_end()), ..Difference::default() });
            continue;
        }
        let Some(difference) = found.last_mut().filter(|_| !line.starts_with("+++ ")) else { continue };
        if let Some(made) = line.strip_prefix([' ', '+']) {
            difference.made.push_str(made);
            difference.made.push('\n');
        }
        if line.starts_with(['-', '+']) && difference.lines.len() < LINES {
            difference.lines.push(masking::line(line.trim_end()));
        }
    }
    found
}

impl From<Difference> for ManifestDrift {
    fn from(Difference { path, lines, made: _ }: Difference) -> Self {
        Self { path, lines }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeadm_diff_parser_finds_the_edited_lines_of_a_manifest() {
        let found =
            parse(include_str!("../../../../tests/fixtures/v1.36/kubeadm/upgrade-diff-edited/stdout"));
        let [Difference { path, lines, made }] = found.as_slice() else { panic!("{found:?}") };
        assert_eq!(path, "/etc/kubernetes/manifests/kube-scheduler.yaml");
        assert_eq!(lines, &["-    - --profiling=false"]);
        let written = include_str!("../../../../tests/fixtures/v1.36/files/manifest-kube-scheduler/stdout");
        assert_eq!(made.trim_end(), written.trim_end(), "without the flag the manifest is the original one");
    }

    /// The manifests can be compared only if kubeadm has the same minor version as the running API
    /// server.
    #[test]
    fn manifests_are_not_compared_if_kubeadm_and_the_api_server_differ_in_minor_version() {
        let [older, newer] = ["v1.30.4", "v1.31.2"].map(|version| version.parse().unwrap());
        let why = uncheckable_reason(newer, older).unwrap();
        for part in ["The node has kubeadm v1.31.2", "runs v1.30.4", "Install kubeadm v1.30. "] {
            assert!(why.contains(part), "{part}: {why}");
        }
        assert_eq!(uncheckable_reason(newer, KubernetesVersion::new(1, 31, 0)), None);
    }

    #[test]
    fn unchanged_manifests_have_no_differences() {
        assert_eq!(
            parse(include_str!("../../../../tests/fixtures/real/kubeadm/upgrade-diff-same/stdout")),
            []
        );
        assert_eq!(parse(""), []);
    }
}
