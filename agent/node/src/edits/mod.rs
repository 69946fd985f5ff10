//! Finds an operator's changes to files and objects that `kubeadm upgrade` overwrites: the static
//! pods' manifests, the kubelet's configuration, the Deployment of `CoreDNS` and the `DaemonSet` of
//! kube-proxy. Where possible, the changes are passed to kubeadm as patches (`--patches`), so that
//! they are kept.

use camino::Utf8Path;
use liftlock_agent_host::{Host, HostError, HostResult};
use liftlock_proto::v1::{Edit, EditFacts, EditFate, EditedFile};
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use crate::kubeadm_addons::{ADDONS, Installed};
use crate::kubeadm_config::ClusterConfiguration;
use crate::static_pod::StaticPod;
use crate::yaml::parse;

mod addon;
mod baseline;
pub mod diff;
mod etcd;
mod kubelet;
mod masking;
pub mod merge;
mod pod;
mod rewritten;
pub mod unedited;
pub mod withdrawn;
pub use addon::{FIRST_WITH_KUBE_PROXY_PATCH, KUBE_PROXY_PATCH_TARGET};
use diff::Difference;
pub use etcd::etcd_folder_refusal;
pub use masking::without_passwords;
pub use pod::KEYS;
pub use rewritten::rewritten;

/// The first minor version in which kubeadm can also patch the kubelet's configuration. With an
/// older kubeadm, Liftlock makes no patches, so an upgrade overwrites the operators' changes.
pub const FIRST_WITH_PATCHES: u16 = 25;

/// The file to which kubeadm writes the kubelet's configuration.
pub const KUBELET_CONFIGURATION: &str = "/var/lib/kubelet/config.yaml";

/// The files that `kubeadm upgrade` overwrites. Workers have only the first file. On a simulated
/// node, these paths are below the node's root folder.
pub const REWRITTEN: [&str; 5] = [
    KUBELET_CONFIGURATION,
    "/etc/kubernetes/manifests/etcd.yaml",
    "/etc/kubernetes/manifests/kube-apiserver.yaml",
    "/etc/kubernetes/manifests/kube-controller-manager.yaml",
    "/etc/kubernetes/manifests/kube-scheduler.yaml",
];

/// A file that exists only on control planes. Its presence shows that a node is a control plane.
const CONTROL_PLANE_MARKER: &str = "/etc/kubernetes/controller-manager.conf";

/// The largest number of characters in the reported value of a setting. Longer values are cut.
const MAX_VALUE_CHARS: usize = 2000;

/// An operator's changes to files and objects that kubeadm overwrites. Also contains the patches
/// that preserve these changes.
#[derive(Debug, Default)]
pub struct Edits {
    /// The files and cluster objects that the operator has changed. A file is named by its absolute
    /// path on the node, and an object by its kind and name.
    pub files: Vec<EditedFile>,
    /// The patches for kubeadm.
    pub patches: Vec<Patch>,
}

/// An operator's edits to one file, and the kubeadm patches that preserve these edits.
#[derive(Default)]
struct Compared {
    edits: Vec<Edit>,
    patches: Vec<Patch>,
}

/// A patch file that kubeadm reads from its `--patches` folder.
#[derive(Debug, PartialEq)]
pub struct Patch {
    /// The name of the component to patch, such as `kube-apiserver` or `kubeletconfiguration`.
    target: String,
    kind: PatchType,
    content: Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PatchType {
    Json,
    Merge,
    Strategic,
}

impl Patch {
    /// The file's name, which tells kubeadm what to patch and how: `kube-apiserver+strategic.json`.
    pub fn file_name(&self) -> String {
        let kind = match self.kind {
            PatchType::Json => "json",
            PatchType::Merge => "merge",
            PatchType::Strategic => "strategic",
        };
        format!("{}+{kind}.json", self.target)
    }

    /// The content of the patch file.
    pub fn content(&self) -> String {
        format!("{:#}\n", self.content)
    }
}

impl Edits {
    /// Finds the manual changes that an operator has made on this node. Returns `None` if the
    /// installed version of kubeadm (`kubeadm`) is older than [`FIRST_WITH_PATCHES`].
    ///
    /// On a control plane, `manifests` is the result of [`diff::find`]. On a worker, `manifests` is
    /// `None`.
    pub async fn find(
        host: &Host,
        kubeadm: KubernetesVersion,
        manifests: Option<&[Difference]>,
    ) -> HostResult<Option<Self>> {
        if kubeadm.minor < FIRST_WITH_PATCHES {
            return Ok(None);
        }
        let mut edits = Self::default();
        if let Some((cluster, node)) = kubelet_configurations(host).await? {
            let mut compared = kubelet::compare(&cluster, &node);
            compared.edits.extend(kubelet::arriving(&cluster, &node, ""));
            edits.add(KUBELET_CONFIGURATION, compared);
        }
        let Some(manifests) = manifests else { return Ok(Some(edits)) };
        let configuration = ClusterConfiguration::read(host).await?;
        for Difference { path, made, .. } in manifests {
            let component = component(path);
            let Some(found) = pod(host, component, path).await? else { continue };
            let made = parse(path, made.as_bytes())?;
            edits.add(path, pod::compare(component, &made, &found, &configuration.arguments(component)));
        }
        edits.add(etcd::MANIFEST, etcd::find(host, kubeadm, &configuration).await?);
        for addon in ADDONS {
            let compared = match addon.installed(host).await? {
                Installed::Not => continue,
                _ if configuration.disables(addon.name) => continue,
                Installed::ByKubeadm(found) => {
                    let registry = configuration.image_repository_of(addon.name);
                    let made = baseline::addon(host, kubeadm, &addon, registry).await?;
                    addon::compare(&addon, kubeadm.minor, &made, &found)
                }
                Installed::ByOther(sign) => {
                    let owner = edit("owner", &sign.into(), EditFate::LeftAlone, &Value::Null);
                    Compared { edits: vec![owner], patches: Vec::new() }
                }
            };
            edits.add(&addon.workload().1.to_string(), compared);
        }
        Ok(Some(edits))
    }

    /// Finds an operator's changes to the file at `path`, by comparing `edited` with the earlier
    /// content, `copy`. `path` must be one of [`REWRITTEN`]. `kubeadm` is the version of kubeadm
    /// that is about to overwrite the file.
    ///
    /// The result includes patches that preserve the changes.
    ///
    /// Returns `None` if `edited` is damaged.
    pub async fn since(
        host: &Host,
        kubeadm: KubernetesVersion,
        path: &str,
        copy: &[u8],
        edited: &[u8],
    ) -> HostResult<Option<Self>> {
        let found = parse(path, edited).ok().filter(Value::is_object);
        let Some(found) = found else { return Ok(None) };
        let copy = parse(path, copy)?;
        let mut compared = if path == KUBELET_CONFIGURATION {
            let configurations = kubelet_configurations(host).await?;
            configurations.map_or_else(Compared::default, |(cluster, _)| {
                kubelet::compare(&cluster, &kubelet::changed(&copy, &found))
            })
        } else {
            let configured = ClusterConfiguration::read(host).await?.arguments(component(path));
            let mut compared = pod::compare(component(path), &copy, &found, &configured);
            // kubeadm itself writes a value that the operator has also put into kubeadm-config.
            compared.edits.retain(|edit| {
                edit.fate() == EditFate::Kept
                    || !configured.contains(&(edit.setting.clone(), edit.value.clone()))
            });
            compared
        };
        if kubeadm.minor < FIRST_WITH_PATCHES {
            compared.patches.clear();
            compared.edits.iter_mut().for_each(|edit| edit.set_fate(EditFate::Lost));
        }
        for patch in &mut compared.patches {
            patch.target.push_str(LATE);
        }
        let mut edits = Self::default();
        edits.add(path, compared);
        Ok(Some(edits))
    }

    fn add(&mut self, path: &str, Compared { edits, patches }: Compared) {
        if !edits.is_empty() {
            self.files.push(EditedFile { path: path.to_owned(), edits });
        }
        self.patches.extend(patches);
    }
}

/// [`Edits::since`] adds this suffix to the component's name in patch file names, as in
/// `kube-apiserver-late+strategic.json`. kubeadm still recognizes the component. It applies these
/// patches after those without the suffix.
const LATE: &str = "-late";

/// The component of a manifest: `kube-apiserver` for `…/kube-apiserver.yaml`.
fn component(path: &str) -> &str {
    Utf8Path::new(path).file_stem().unwrap_or_default()
}

/// Returns the operator's settings in `file` that no patch preserves. These settings are lost when
/// kubeadm overwrites the file. Each setting comes with its current value, such as
/// `clusterDomain=a`.
pub fn not_kept(file: &EditedFile) -> impl Iterator<Item = String> {
    let now = |Edit { setting, value, .. }: &Edit| {
        if value.is_empty() { format!("{setting} (removed)") } else { format!("{setting}={value}") }
    };
    file.edits
        .iter()
        .filter(|edit| !matches!(edit.fate(), EditFate::Kept | EditFate::LeftAlone) && !arrives(edit))
        .map(now)
}

/// Whether the node lacks this setting, and gets it from the cluster's configuration.
fn arrives(edit: &Edit) -> bool {
    edit.fate() == EditFate::Replaced && edit.value.is_empty()
}

/// Converts the settings that operators have edited into facts for the coordinator. If `found` is
/// an error, the facts contain that error.
pub fn facts(found: HostResult<Option<Edits>>) -> Option<EditFacts> {
    match found {
        Ok(edits) => Some(EditFacts { unread: String::new(), files: edits?.files }),
        Err(error) => Some(EditFacts { unread: error.to_string(), files: Vec::new() }),
    }
}

/// Returns the cluster-wide kubelet settings and this node's own kubelet settings. During the
/// upgrade, kubeadm combines both into the kubelet's new configuration. `None` if the node has no
/// configuration yet.
pub async fn kubelet_settings_after_upgrade(host: &Host) -> HostResult<Option<(Value, Value)>> {
    let found = kubelet_configurations(host).await?;
    Ok(found.map(|(cluster, node)| {
        let own = kubelet::own_settings(&cluster, &node);
        (cluster, own)
    }))
}

/// Returns two kubelet configurations: the one in the cluster's `ConfigMap`, and the one in this
/// node's file. `None` if either is missing. For example, the file does not exist before the
/// machine joins.
async fn kubelet_configurations(host: &Host) -> HostResult<Option<(Value, Value)>> {
    let Some(node) = file(host, KUBELET_CONFIGURATION).await? else { return Ok(None) };
    let name = "kubelet-config";
    let Some(map) = host.kube.config_map(name).await? else { return Ok(None) };
    let what = format!("the ConfigMap {name}");
    let map: Value = parse(&what, map.as_bytes())?;
    let Some(cluster) = map.pointer("/data/kubelet").and_then(Value::as_str) else { return Ok(None) };
    Ok(Some((parse(&what, cluster.as_bytes())?, node)))
}

/// Reads the files that kubeadm will overwrite on this node, and returns an error for each file
/// that cannot be read. An empty file is not an error: a power cut can leave a file empty, and the
/// agent restores such a file during the next lease.
pub async fn unreadable(host: &Host) -> Vec<HostError> {
    let is_control_plane = host.files.exists(&host.layout.at(CONTROL_PLANE_MARKER)).await.unwrap_or_default();
    let mut errors = Vec::new();
    for path in REWRITTEN.into_iter().take(if is_control_plane { REWRITTEN.len() } else { 1 }) {
        let read = match host.files.read(&host.layout.at(path)).await {
            Ok(Some(content)) if !content.trim_ascii().is_empty() => {
                let found = if path == KUBELET_CONFIGURATION {
                    parse(path, &content)
                } else {
                    parse_pod(component(path), path, &content)
                };
                found.map(drop)
            }
            read => read.map(drop),
        };
        errors.extend(read.err());
    }
    errors
}

async fn file(host: &Host, path: &str) -> HostResult<Option<Value>> {
    let text = host.files.read(&host.layout.at(path)).await?;
    text.map(|text| parse(path, &text)).transpose()
}

/// Reads the manifest of a static pod.
async fn pod(host: &Host, component: &str, path: &str) -> HostResult<Option<Value>> {
    let manifest = host.files.read(&host.layout.at(path)).await?;
    manifest.map(|manifest| parse_pod(component, path, &manifest)).transpose()
}

/// Parses the manifest of a static pod. For an invalid manifest, prefers the error from
/// `StaticPod::parse`. Other facts about this manifest report that error too, and the coordinator
/// can remove duplicates only if their text is the same.
fn parse_pod(component: &str, path: &str, manifest: &[u8]) -> HostResult<Value> {
    let found: HostResult<Value> = parse(path, manifest);
    if !found.as_ref().is_ok_and(|found| found.pointer("/spec/containers").is_some()) {
        StaticPod::parse(component, manifest)?;
    }
    found
}

/// Describes an edit in human-readable form, such as `the upgrade keeps maxPods=250`.
pub fn describe(edit: &Edit) -> String {
    let Edit { setting, value, instead, .. } = edit;
    if arrives(edit) {
        return format!("the upgrade adds {setting}={instead} from the cluster's configuration");
    }
    if edit.kept_from_minor > 0 {
        return format!("only an upgrade to 1.{} or later keeps the edit of {setting}", edit.kept_from_minor);
    }
    // The agent reports a removed setting and a setting with an empty value in the same way.
    if value.is_empty() {
        let fate = match edit.fate() {
            EditFate::Kept | EditFate::LeftAlone | EditFate::Unspecified => {
                "The upgrade keeps this edit".to_owned()
            }
            EditFate::Replaced | EditFate::Lost if instead.is_empty() => {
                "The upgrade undoes this edit".to_owned()
            }
            EditFate::Replaced | EditFate::Lost => format!(
                "The upgrade undoes this edit and sets the \
                 value {instead}"
            ),
        };
        return format!("{setting} was removed or left empty. {fate}");
    }
    let now = format!("{setting}={value}");
    match edit.fate() {
        EditFate::Replaced if instead.is_empty() => {
            format!("{now} will be removed, because the cluster's configuration does not set it")
        }
        EditFate::Replaced => {
            format!("{now} will be replaced: the cluster's configuration sets the value to {instead}")
        }
        EditFate::Lost if instead.is_empty() => format!("{now} will be lost: kubeadm removes it"),
        EditFate::Lost => format!("{now} will be lost: kubeadm sets the value to {instead}"),
        EditFate::LeftAlone => format!("the upgrade leaves this object to its owner, because {value}"),
        EditFate::Kept | EditFate::Unspecified => format!("the upgrade keeps {now}"),
    }
}

fn edit(setting: &str, value: &Value, fate: EditFate, instead: &Value) -> Edit {
    Edit {
        setting: setting.to_owned(),
        value: display(setting, value),
        fate: fate.into(),
        instead: display(setting, instead),
        kept_from_minor: 0,
    }
}

/// The value of a setting as it may leave the node: short, and without secrets. Empty for null.
pub fn display(setting: &str, value: &Value) -> String {
    display_value(&masking::value(setting, value))
}

/// Formats a value for display. Returns an empty string for null.
fn display_value(value: &Value) -> String {
    let text = match value {
        Value::Null => String::new(),
        Value::String(text) => without_passwords(text),
        other => without_passwords(&other.to_string()),
    };
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        Some((at, _)) => format!("{}…", text.get(..at).unwrap_or_default()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};
    use serde_json::json;

    use super::*;

    #[test]
    fn files_that_kubeadm_overwrites_are_checked_for_invalid_yaml() {
        let version = KubernetesVersion::new(1, 30, 4);
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        let scheduler = "/etc/kubernetes/manifests/kube-scheduler.yaml";
        let found = |node: &str| {
            let host = twin.host(node);
            let errors = twin.drive(unreadable(&host)).done().unwrap();
            errors.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let put = |path: &str, content: &str| {
            for node in ["cp1", "w1"] {
                twin.world().change(node, |machine| machine.disk.put(path, content, 0o600));
            }
        };
        assert!(found("cp1").is_empty() && found("w1").is_empty());
        put(scheduler, "spec: {containers: [");
        let names = |error: &str, path: &str| error.starts_with(&format!("cannot parse {path}. "));
        assert!(matches!(&found("cp1")[..], [error] if names(error, scheduler)), "{:?}", found("cp1"));
        assert_eq!(found("w1"), [""; 0], "no upgrade of a worker reads its manifests");
        put(scheduler, "");
        put(KUBELET_CONFIGURATION, "maxPods: [250");
        for node in ["cp1", "w1"] {
            let errors = found(node);
            assert!(matches!(&errors[..], [error] if names(error, KUBELET_CONFIGURATION)), "{errors:?}");
        }
    }

    #[test]
    fn proxy_passwords_are_not_shown() {
        let secret = json!("http://alice:s3cret@proxy:3128/x@y,https://proxy:1,http://bob:p@ss@b");
        assert_eq!(display_value(&secret), "http://…@proxy:3128/x@y,https://proxy:1,http://…@b");
        assert_eq!(display_value(&json!({"a": "ssh://git:x@host"})), "{\"a\":\"ssh://…@host\"}");
        for plain in ["--v=2", "Node,RBAC", "http://127.0.0.1:2381", "äöü://"] {
            assert_eq!(display_value(&json!(plain)), plain);
        }
    }

    #[test]
    fn both_manifest_parsers_return_the_same_error_for_an_invalid_manifest() {
        let path = "/etc/kubernetes/manifests/kube-apiserver.yaml";
        for manifest in ["spec: {containers: [", "kind: Pod\nspec:\ncontainers: []\n", "kind\n"] {
            let found = parse_pod("kube-apiserver", path, manifest.as_bytes()).unwrap_err();
            let expected = StaticPod::parse("kube-apiserver", manifest.as_bytes()).unwrap_err();
            assert_eq!(found.to_string(), expected.to_string());
        }
    }

    #[test]
    fn message_about_a_removed_flag_says_whether_the_upgrade_sets_the_flag_again() {
        let removed = |fate, instead| describe(&edit("--profiling", &Value::Null, fate, &instead));
        for (text, end) in [
            (removed(EditFate::Kept, Value::Null), "keeps this edit"),
            (removed(EditFate::Lost, Value::Null), "undoes this edit"),
            (removed(EditFate::Lost, json!("true")), "undoes this edit and sets the value true"),
        ] {
            assert_eq!(text, format!("--profiling was removed or left empty. The upgrade {end}"));
        }
    }

    #[test]
    fn long_value_is_cut_without_splitting_a_character() {
        let shown = display_value(&json!("ä".repeat(MAX_VALUE_CHARS + 1)));
        assert_eq!((shown.chars().count(), shown.ends_with("ä…")), (MAX_VALUE_CHARS + 1, true));
    }
}
