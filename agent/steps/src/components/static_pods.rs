//! Reads the manifests of the control plane's static pods, and checks whether the containers run as
//! the manifests say.

use std::time::Duration;

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{HostError, HostResult, RunningContainer};
use liftlock_agent_node::backup::{Backup, kubeadm_folders};
use liftlock_agent_node::kubeadm_config;
use liftlock_agent_node::yaml;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::image::tag;
use liftlock_proto::message;
use liftlock_proto::version::KubernetesVersion;
use serde::Deserialize;
use serde_json::Value;

use crate::progress::api::retry_transient;

/// kubeadm's static pods. All but etcd have the Kubernetes version as their image tag.
pub(crate) const ALL: [&str; 4] = [ETCD, "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// The static pod of a local etcd.
const ETCD: &str = "etcd";

/// How long static pods may take to restart after a change of their manifests. kubeadm itself gives
/// each one five minutes.
pub(crate) const LIMIT: Duration = Duration::from_mins(5);

/// The short time limit for a check of static pods that should already be healthy.
const QUICK_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the agent polls the container runtime for static pods. The agent must poll, because
/// the runtime's API offers no way to wait for a container.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Whether a check of the static pods accepts an old container that still runs beside the new one.
///
/// Both can run at once, because the old API server keeps its watches open for up to 30 seconds
/// while it stops. Meanwhile the new API server already answers requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OldContainers {
    /// The check passes even if a container with an earlier image is still stopping.
    MayLinger,
    /// The check fails if an old container has not stopped yet. It also fails if the kubelet will
    /// soon restart one of the running static pods.
    Gone,
}

/// The parts of a static pod's manifest that the steps need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The image of the static pod's main container, which has the same name as the pod.
    pub(crate) image: String,
    /// Whether the component elects a leader. Operators can disable leader election if the
    /// component has only one instance (`--leader-elect=false`).
    pub(crate) elects_leader: bool,
}

impl Manifest {
    /// Parses `yaml` as the manifest of `component`. Returns `None` if `yaml` is invalid or
    /// describes another component. For example, a power cut can leave kubeadm's new manifest
    /// empty.
    pub(crate) fn parse(component: &str, yaml: &[u8]) -> Option<Self> {
        #[derive(Clone, Deserialize)]
        struct Pod {
            kind: String,
            metadata: Metadata,
            spec: Spec,
        }
        #[derive(Clone, Deserialize)]
        struct Metadata {
            name: String,
        }
        #[derive(Clone, Deserialize)]
        struct Spec {
            containers: Vec<Container>,
        }
        #[derive(Clone, Deserialize)]
        struct Container {
            name: String,
            image: String,
            #[serde(default)]
            command: Vec<String>,
            #[serde(default)]
            args: Vec<String>,
        }
        let pod: Pod = yaml::read(std::str::from_utf8(yaml).ok()?).ok()?;
        (pod.kind == "Pod" && pod.metadata.name == component).then_some(())?;
        let container = pod.spec.containers.into_iter().find(|container| container.name == component)?;
        let elects_leader =
            !container.command.iter().chain(&container.args).any(|flag| flag == "--leader-elect=false");
        Some(Self { image: container.image, elects_leader })
    }

    /// The manifest of a component on this node. `None` if it is missing or invalid.
    pub(crate) async fn read(cx: &Context, component: &str) -> HostResult<Option<Self>> {
        let path = cx.host.layout.manifests().join(format!("{component}.yaml"));
        let yaml = cx.host.files.read(&path).await?;
        Ok(yaml.and_then(|yaml| Self::parse(component, &yaml)))
    }

    pub(crate) async fn in_backup(
        cx: &Context,
        backup: &Backup,
        component: &str,
    ) -> HostResult<Option<Self>> {
        let yaml = cx.host.files.read(&backup.folder.copy_of(&path_of(component))).await?;
        Ok(yaml.and_then(|yaml| Self::parse(component, &yaml)))
    }

    pub(crate) fn version(&self) -> Option<KubernetesVersion> {
        tag(&self.image)?.parse().ok()
    }

    pub(crate) fn etcd_release(&self) -> Option<EtcdRelease> {
        tag(&self.image)?.parse().ok()
    }
}

/// The path of a manifest, such as `/etc/kubernetes/manifests/etcd.yaml`.
pub(crate) fn path_of(component: &str) -> String {
    format!("/etc/kubernetes/manifests/{component}.yaml")
}

/// Whether this node is a control plane.
pub(crate) async fn is_control_plane(cx: &Context) -> HostResult<bool> {
    Ok(Manifest::read(cx, "kube-apiserver").await?.is_some())
}

/// Whether a component's manifest exists and differs from its earlier content, `before`. Always
/// `false` if `before` is `None`.
pub(crate) async fn has_changed(cx: &Context, component: &str, before: Option<&[u8]>) -> HostResult<bool> {
    let now = cx.host.files.read(&cx.host.layout.at(&path_of(component))).await?;
    Ok(before.is_some() && now.is_some() && now.as_deref() != before)
}

/// The static pods that this node must have. etcd is included only if it is local.
pub(crate) async fn expected(cx: &Context, backup: Option<&Backup>) -> HostResult<Vec<&'static str>> {
    let mut components = ALL.to_vec();
    if !etcd_is_local(cx, backup).await? {
        components.remove(0);
    }
    Ok(components)
}

/// Whether etcd is a static pod of this node. The manifest of etcd may be missing after a power
/// cut. In that case, the function looks for the manifest in the backup. If there is no backup, it
/// reads `kubeadm-config`.
pub(crate) async fn etcd_is_local(cx: &Context, backup: Option<&Backup>) -> HostResult<bool> {
    if Manifest::read(cx, ETCD).await?.is_some() {
        return Ok(true);
    }
    if let Some(backup) = backup {
        return Ok(backup.files(&path_of(ETCD)).next().is_some());
    }
    // If no API server answers, it is unknown whether etcd is local. Return false in that case.
    let config_map = cx.host.kube.config_map("kubeadm-config").await.ok().flatten();
    Ok(config_map.is_some_and(|yaml| config_map_has_local_etcd(&yaml)))
}

fn config_map_has_local_etcd(yaml: &str) -> bool {
    let cluster: Value = kubeadm_config::parse(yaml).unwrap_or_default();
    cluster.pointer("/etcd/local").is_some_and(|local| !local.is_null())
}

/// Waits until:
/// - the static pods match their manifests,
/// - the kubelet is not about to restart them, and
/// - this node's own API server answers.
///
/// Static pods may restart after a failed or interrupted kubeadm run. They may also restart when
/// the kubelet's minor version changes. Without this wait, the next kubeadm run could find etcd
/// unhealthy.
pub(crate) async fn settle(cx: &Context, backup: Option<&Backup>) -> Result<(), StepFailure> {
    let expected = expected(cx, backup).await?;
    wait_until_like_manifests(cx, &expected, None, OldContainers::Gone).await?;
    wait_for_own_api_server(cx).await
}

/// The names of the existing folders in which kubeadm has backed up manifests.
pub(crate) async fn kubeadm_backups(cx: &Context) -> HostResult<Vec<String>> {
    let mut names = cx.host.files.list(&cx.host.layout.backups()).await?;
    names.retain(|name| name.starts_with(kubeadm_folders::MANIFESTS));
    Ok(names)
}

/// The manifests of `component` that kubeadm has replaced since `backup` was made, the newest first.
/// kubeadm moves the old manifest into a folder of its own when it writes the new one. If the upgrade
/// fails, kubeadm moves the old manifest back.
pub(crate) async fn kubeadms_copies(
    cx: &Context,
    backup: Option<&Backup>,
    component: &str,
) -> HostResult<Vec<Utf8PathBuf>> {
    let mut copies = Vec::new();
    for folder in kubeadm_backups(cx).await?.iter().rev() {
        let is_earlier = backup.is_some_and(|backup| backup.index.earlier_kubeadm_backups.contains(folder));
        let copy = cx.host.layout.backups().join(folder).join(format!("{component}.yaml"));
        if !is_earlier && cx.host.files.exists(&copy).await? {
            copies.push(copy);
        }
    }
    Ok(copies)
}

/// Describes each static pod that does not match its manifest, or whose version is not `version`.
/// The result is empty if everything is healthy.
///
/// The function gets the state of the pods from the container runtime, because the mirror pods in
/// the API lag behind. A successful run of kubeadm does not prove that the new pods are running.
/// kubeadm can report success while the old API server is still running (kubernetes/kubeadm issue
/// 1617).
pub(crate) async fn unlike_manifests(
    cx: &Context,
    expected: &[&str],
    version: Option<KubernetesVersion>,
    earlier: OldContainers,
) -> HostResult<Vec<String>> {
    // The container runtime may not answer at once: it may still be starting after a boot, or an
    // upgrade of its package may be in progress.
    let running = retry_transient(cx, || cx.host.runtime.running()).await?;
    unlike(cx, &running, expected, version, earlier).await
}

/// Like [`unlike_manifests`], for containers that have been listed.
pub(crate) async fn unlike(
    cx: &Context,
    running: &[RunningContainer],
    expected: &[&str],
    version: Option<KubernetesVersion>,
    earlier: OldContainers,
) -> HostResult<Vec<String>> {
    let mut findings = Vec::new();
    for component in expected {
        let Some(manifest) = Manifest::read(cx, component).await? else {
            findings.push(format!("the manifest of {component} is missing or invalid"));
            continue;
        };
        if let Some(version) = version
            && *component != ETCD
            && manifest.version() != Some(version)
        {
            let image = &manifest.image;
            findings.push(format!(
                "the manifest of {component} has the image {image}, which is not version {version}"
            ));
            continue;
        }
        let pod = name_of(cx, component);
        let containers = running.iter().filter(|container| {
            container.namespace == "kube-system" && container.pod == pod && container.name == *component
        });
        let (like, unlike): (Vec<_>, Vec<_>) = containers
            .partition(|container| container.images.iter().any(|image| same_image(image, &manifest.image)));
        if like.is_empty() && unlike.is_empty() {
            findings.push(format!("no container of {component} is running"));
        }
        if like.is_empty() || earlier == OldContainers::Gone {
            findings
                .extend(unlike.iter().map(|old| format!("{component} still runs {}", old.images.join(", "))));
        }
    }
    if findings.is_empty() && earlier == OldContainers::Gone {
        findings = about_to_end(cx, running, expected).await;
    }
    Ok(findings)
}

/// Describes each static pod that looks healthy, but that the kubelet will soon restart.
///
/// The kubelet computes a static pod's uid by hashing the parsed manifest
/// (pkg/kubelet/config/common.go, `applyDefaults`). A kubelet of another minor version knows
/// different fields, so it computes different uids and treats every static pod as new. The new
/// kubelet runs for a few seconds before it stops the old containers. Until then everything looks
/// healthy, and only the kubelet knows which containers it will stop.
async fn about_to_end(cx: &Context, running: &[RunningContainer], expected: &[&str]) -> Vec<String> {
    if expected.is_empty() {
        return Vec::new();
    }
    let wanted = match cx.host.kube.pods_of_kubelet().await {
        Ok(pods) => pods,
        // The request to the kubelet goes through an API server. The request may have failed
        // because the kubelet or the API server is still starting.
        Err(error) => {
            return vec![format!("the kubelet has not listed its static pods. Cause: {error}")];
        }
    };
    let unread = expected.iter().filter(|component| {
        let name = name_of(cx, component);
        wanted.iter().all(|pod| pod.name != name)
    });
    // Check all pods of the kubelet, not only those in `expected`. The node may have other static
    // pods, such as a load balancer for the API servers.
    let ends = wanted.iter().filter(|pod| {
        running.iter().any(|container| {
            (&container.namespace, &container.pod) == (&pod.namespace, &pod.name)
                && container.pod_uid != pod.uid
        })
    });
    unread
        .map(|component| format!("the kubelet has not read the manifest of {component} yet"))
        .chain(ends.map(|pod| format!("the kubelet is about to restart {}", pod.name)))
        .collect()
}

/// The name of a static pod, such as `etcd-cp1`.
pub(crate) fn name_of(cx: &Context, component: &str) -> String {
    format!("{component}-{}", cx.node)
}

/// Whether `tag` and `named` refer to the same image. `tag` is the full name that the runtime
/// reports, and `named` is the name in a manifest. A digest in `named` is ignored, because the
/// runtime's tags contain no digest.
pub(crate) fn same_image(tag: &str, named: &str) -> bool {
    let named = named.split('@').next().unwrap_or(named);
    tag == named || tag.strip_suffix(named).is_some_and(|registry| registry.ends_with('/'))
}

/// Waits until the static pods in `expected` match their manifests and run the Kubernetes version
/// `version`.
pub(crate) async fn wait_until_like_manifests(
    cx: &Context,
    expected: &[&str],
    version: Option<KubernetesVersion>,
    earlier: OldContainers,
) -> Result<(), StepFailure> {
    Ok(wait(cx, expected, version, earlier, LIMIT).await?)
}

/// Whether the static pods in `expected` run `version` and are not about to be restarted. The API
/// server may be busy, so the function retries for a few seconds before it returns false.
pub(crate) async fn are_settled(
    cx: &Context,
    expected: &[&str],
    version: KubernetesVersion,
) -> HostResult<bool> {
    match wait(cx, expected, Some(version), OldContainers::Gone, QUICK_CHECK_TIMEOUT).await {
        Ok(()) => Ok(true),
        Err(HostError::Timeout { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn wait(
    cx: &Context,
    expected: &[&str],
    version: Option<KubernetesVersion>,
    earlier: OldContainers,
    limit: Duration,
) -> HostResult<()> {
    let what = version.map_or_else(
        || format!("the static pods of {} to run according to their manifests", cx.node),
        |version| format!("the static pods of {} to run {version}", cx.node),
    );
    wait_until_none(cx, what, limit, || unlike_manifests(cx, expected, version, earlier)).await
}

/// Checks the static pods repeatedly until no problem is left. Logs the list of problems whenever
/// it changes. On a timeout, the error says "timed out … while waiting for `what`".
pub(crate) async fn wait_until_none<F>(
    cx: &Context,
    what: String,
    limit: Duration,
    mut check: impl FnMut() -> F,
) -> HostResult<()>
where
    F: Future<Output = HostResult<Vec<String>>>,
{
    let clock = &cx.host.clock;
    let deadline = clock.monotonic() + limit;
    let mut last_logged = Vec::new();
    cx.timed(TimeSpent::Wait, async {
        loop {
            let findings = check().await?;
            if findings.is_empty() {
                return Ok(());
            }
            if findings != last_logged {
                cx.reporter.line(
                    cx.step,
                    &format!(
                        "waiting for static pods: {}",
                        message::without_hints(&message::joined(&findings))
                    ),
                );
                last_logged.clone_from(&findings);
            }
            if clock.monotonic() >= deadline {
                return Err(HostError::Timeout { what, limit, seen: message::joined(&findings) });
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    })
    .await
}

/// Waits until this node's own API server is ready and runs the version that its manifest
/// specifies. First logs a line, so that operators can see why the step is waiting.
pub(crate) async fn wait_for_own_api_server(cx: &Context) -> Result<(), StepFailure> {
    let manifest = Manifest::read(cx, "kube-apiserver").await?;
    if let Some(version) = manifest.and_then(|manifest| manifest.version()) {
        cx.reporter.line(
            cx.step,
            &format!("waiting for this node's own API server to be ready with version {version}"),
        );
        let answered = cx.host.kube.wait_for_own_api_server(version, LIMIT);
        cx.timed(TimeSpent::Wait, answered).await?;
    }
    Ok(())
}

/// Fails if restoring etcd's manifest from the backup would change the minor version of etcd.
/// Liftlock never downgrades etcd's data.
pub(crate) async fn refuse_etcd_downgrade(cx: &Context, backup: &Backup) -> Result<(), StepFailure> {
    let (Some(now), Some(before)) =
        (Manifest::read(cx, ETCD).await?, Manifest::in_backup(cx, backup, ETCD).await?)
    else {
        return Ok(());
    };
    if minor(&now.image) == minor(&before.image) {
        return Ok(());
    }
    Err(StepFailure::Refused(format!(
        "{0} cannot be rolled back: its etcd has changed from {1} to {2}, and etcd's data cannot return to \
         an earlier minor version. Hint: Run `liftlock abort`. Then either finish the upgrade with \
         `liftlock apply VERSION`, or restore the etcd snapshot in {3} yourself. Note: A restore loses \
         everything that was written after the snapshot",
        cx.node,
        before.image,
        now.image,
        backup.folder.path()
    )))
}

/// The major and minor version of an image of etcd: `3.5` for `registry.k8s.io/etcd:3.5.12-0`.
fn minor(image: &str) -> Option<(&str, &str)> {
    let mut numbers = tag(image)?.trim_start_matches('v').split('.');
    Some((numbers.next()?, numbers.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minor_version_is_read_from_the_tag_of_an_image() {
        assert_eq!(minor("k8s.gcr.io/etcd:3.4.13-0"), Some(("3", "4")));
    }

    #[test]
    fn short_and_fully_qualified_names_of_an_image_count_as_the_same_image() {
        assert!(same_image("docker.io/library/etcd:3", "etcd:3"));
        assert!(same_image("k8s.gcr.io/etcd:3.4.13-0", "k8s.gcr.io/etcd:3.4.13-0@sha256:abc"));
        assert!(!same_image("k8s.gcr.io/not-etcd:3", "etcd:3"));
        assert!(!same_image("k8s.gcr.io/etcd:3.4.13-0", "k8s.gcr.io/etcd:3.5.0-0"));
    }

    #[test]
    fn parser_refuses_a_manifest_that_is_invalid_or_belongs_to_another_component() {
        let yaml = include_bytes!("../../../../tests/fixtures/real/files/manifest-kube-apiserver/stdout");
        let manifest = Manifest::parse("kube-apiserver", yaml).unwrap();
        assert_eq!(manifest.version(), Some(KubernetesVersion::new(1, 19, 7)));
        assert_eq!(Manifest::parse("etcd", yaml), None);
        assert_eq!(Manifest::parse("kube-apiserver", b""), None);
        assert_eq!(Manifest::parse("kube-apiserver", &[0; 512]), None);
    }

    #[test]
    fn local_etcd_is_detected_in_kubeadm_config() {
        let config_map = |etcd: &str| {
            format!(
                "data:\n  ClusterConfiguration: |\n    kind: ClusterConfiguration\n    etcd:\n      {etcd}\n"
            )
        };
        assert!(config_map_has_local_etcd(&config_map("local:\n        dataDir: /var/lib/etcd")));
        assert!(!config_map_has_local_etcd(&config_map("external:\n        endpoints: []")));
        assert!(!config_map_has_local_etcd("nonsense"));
    }
}
