//! The files that kubeadm writes: static pod manifests and configuration files. The manifests
//! contain only the parts that Liftlock reads.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_node::kubeadm_config::ClusterConfiguration;
use liftlock_proto::argv::kubeadm_api_version;
use serde_json::Value;

use super::membership::ETCD_DATA;
use super::release::Release;

/// The folder of the static pods' manifests.
pub const MANIFESTS: &str = "/etc/kubernetes/manifests";

/// The folders in which systemd looks for units.
pub const UNIT_PATH: &str = "/etc/systemd/system /run/systemd/system /usr/lib/systemd/system";

/// The path and content of the kubelet's unit and of kubeadm's drop-in, as in the real packages.
pub const KUBELET_UNIT: [(&str, &str); 2] = [
    ("/usr/lib/systemd/system/kubelet.service", include_str!("../../../cluster/packages/kubelet.service")),
    (
        "/usr/lib/systemd/system/kubelet.service.d/10-kubeadm.conf",
        include_str!("../../../cluster/packages/10-kubeadm.conf"),
    ),
];

/// The kubelet's configuration.
pub const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";

/// The file with the kubelet's flags.
pub const KUBELET_FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";

/// Since 1.34, kubeadm stores the path of the container runtime's socket in this file.
pub const INSTANCE_CONFIG: &str = "/var/lib/kubelet/instance-config.yaml";

/// The container runtime's socket.
pub const CRI_SOCKET: &str = "unix:///run/containerd/containerd.sock";

/// The first line of the simulated kubelet configuration. The second line consists of [`WRITTEN`]
/// and kubeadm's version.
const KUBELET_KIND: &str = "kind: KubeletConfiguration";
const WRITTEN: &str = "# written by kubeadm ";

const ETCD_MOUNTS: &str = "    volumeMounts:
    - mountPath: /var/lib/etcd
      name: etcd-data
    - mountPath: /etc/kubernetes/pki/etcd
      name: etcd-certs
";
const ETCD_VOLUMES: &str = "  volumes:
  - hostPath:
      path: /etc/kubernetes/pki/etcd
      type: DirectoryOrCreate
    name: etcd-certs
  - hostPath:
      path: /var/lib/etcd
      type: DirectoryOrCreate
    name: etcd-data
";

/// The name and the address of a node. In the simulation, the address is the name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The Node's name.
    pub name: String,
    /// The node's host name or IP address, as it appears in URLs.
    pub address: String,
}

/// The path of a component's manifest.
pub fn path(component: &str) -> Utf8PathBuf {
    Utf8Path::new(MANIFESTS).join(format!("{component}.yaml"))
}

/// Renders a component's manifest for a node. The same input always gives the same text.
///
/// `members` lists the etcd members at the time when the node joined. For `kubeadm init` and
/// `kubeadm upgrade`, it lists only the node itself. `configuration` is the `ClusterConfiguration`.
/// Its `extraArgs` override kubeadm's own flags.
pub fn render(component: &str, image: &str, node: &Node, members: &[Node], configuration: &str) -> String {
    let configured = extra_args(component, configuration);
    let mut own = flags(component, node, members);
    own.retain(|flag| !configured.iter().any(|(name, _)| flag.split('=').next() == Some(name.as_str())));
    let mut command = vec![component.to_owned()];
    command.extend(own);
    command.extend(configured.iter().map(|(name, value)| format!("{name}={value}")));
    let command = command.join("\n    - ");
    let (mounts, volumes) = if component == "etcd" { (ETCD_MOUNTS, ETCD_VOLUMES) } else { ("", "") };
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata:\n  creationTimestamp: null\n  labels:\n    component: {component}\n    \
         tier: control-plane\n  name: {component}\n  namespace: kube-system\nspec:\n  containers:\n  - command:\n    \
         - {command}\n    image: {image}\n    imagePullPolicy: IfNotPresent\n    name: {component}\n    \
         resources: {{}}\n{mounts}  hostNetwork: true\n  priorityClassName: system-node-critical\n{volumes}status: {{}}\n"
    )
}

/// The manifest that `kubeadm init phase etcd local` writes; empty if etcd is external.
/// `configuration` has two documents in JSON: an `InitConfiguration` and a `ClusterConfiguration`.
pub fn of_etcd(configuration: &str) -> String {
    let (init, cluster) = configuration.split_once("\n---\n").unwrap_or_default();
    let documents: [Value; 2] = [init, cluster].map(|json| serde_json::from_str(json).unwrap_or_default());
    let text = |pointer: &str| documents.iter().find_map(|document| document.pointer(pointer)?.as_str());
    let release = text("/kubernetesVersion").and_then(|version| version.parse().ok()).map(Release);
    let Some(release) = release.filter(|_| text("/etcd/external/endpoints/0").is_none()) else {
        return String::new();
    };
    let [name, address] = ["/nodeRegistration/name", "/localAPIEndpoint/advertiseAddress"]
        .map(|pointer| text(pointer).unwrap_or_default().to_owned());
    let (node, registry) = (Node { name, address }, text("/imageRepository").unwrap_or(release.registry()));
    let image = text("/etcd/local/imageTag")
        .map_or_else(|| release.image("etcd", registry), |tag| format!("{registry}/etcd:{tag}"));
    let manifest = render("etcd", &image, &node, std::slice::from_ref(&node), cluster);
    manifest.replace(ETCD_DATA, text("/etcd/local/dataDir").unwrap_or(ETCD_DATA))
}

/// The flags that the configuration sets for a component.
fn extra_args(component: &str, configuration: &str) -> Vec<(String, String)> {
    // This function runs very often. To save time, skip the parsing if the configuration sets no
    // flags.
    if !configuration.contains("extraArgs") {
        return Vec::new();
    }
    let configuration: ClusterConfiguration = serde_saphyr::from_str(configuration).unwrap_or_default();
    configuration.arguments(component)
}

fn flags(component: &str, Node { name, address }: &Node, members: &[Node]) -> Vec<String> {
    let pki = "/etc/kubernetes/pki";
    match component {
        "etcd" => {
            let peer = |Node { name, address }: &Node| format!("{name}=https://{address}:2380");
            let cluster = members.iter().map(peer).collect::<Vec<_>>().join(",");
            let joins = members.len() > 1;
            let mut flags = vec![
                format!("--advertise-client-urls=https://{address}:2379"),
                format!("--cert-file={pki}/etcd/server.crt"),
                "--client-cert-auth=true".to_owned(),
                "--data-dir=/var/lib/etcd".to_owned(),
                format!("--initial-advertise-peer-urls=https://{address}:2380"),
                format!("--initial-cluster={cluster}"),
            ];
            flags.extend(joins.then(|| "--initial-cluster-state=existing".to_owned()));
            flags.extend([
                format!("--key-file={pki}/etcd/server.key"),
                format!("--listen-client-urls=https://127.0.0.1:2379,https://{address}:2379"),
                format!("--name={name}"),
                format!("--trusted-ca-file={pki}/etcd/ca.crt"),
            ]);
            flags
        }
        "kube-apiserver" => vec![
            format!("--advertise-address={address}"),
            "--authorization-mode=Node,RBAC".to_owned(),
            format!("--client-ca-file={pki}/ca.crt"),
            "--enable-admission-plugins=NodeRestriction".to_owned(),
            "--etcd-servers=https://127.0.0.1:2379".to_owned(),
            "--secure-port=6443".to_owned(),
            format!("--tls-cert-file={pki}/apiserver.crt"),
            format!("--tls-private-key-file={pki}/apiserver.key"),
        ],
        _ => {
            let kubeconfig = component.trim_start_matches("kube-");
            vec![format!("--kubeconfig=/etc/kubernetes/{kubeconfig}.conf"), "--leader-elect=true".to_owned()]
        }
    }
}

/// The image in a static pod's manifest. `None` if the manifest is incomplete and names no image.
pub fn image_of(manifest: &str) -> Option<&str> {
    manifest.lines().find_map(|line| line.trim_start().strip_prefix("image: "))
}

/// The tag of an image: `registry.k8s.io/etcd:3.5.15-0` → `3.5.15-0`.
pub fn tag(image: &str) -> &str {
    image.rsplit_once(':').map_or("", |(_, tag)| tag)
}

/// The registry of an image: `registry.k8s.io/etcd:3.5.15-0` → `registry.k8s.io`.
pub fn registry(image: &str) -> &str {
    image.rsplit_once('/').map_or("", |(registry, _)| registry)
}

/// Computes a static pod's uid in the same way as a kubelet of the version `minor`. The uid is a
/// hash of all pod fields that the kubelet knows. Each minor version knows different fields, so the
/// same manifest gets a different uid (pkg/kubelet/config/common.go, `applyDefaults`).
pub fn pod_uid(manifest: &[u8], minor: u16) -> String {
    let hash = blake3::Hasher::new().update(manifest).update(&minor.to_le_bytes()).finalize();
    hash.to_hex().chars().take(32).collect()
}

/// Returns the YAML of the `ClusterConfiguration` in kubeadm-config. The argument `etcd` is the
/// YAML of the etcd settings: either a `local` or an `external` section.
pub fn cluster_configuration(release: Release, etcd: &str) -> String {
    format!(
        "apiVersion: {}\ncertificatesDir: /etc/kubernetes/pki\nclusterName: kubernetes\n\
         etcd:\n  {etcd}\nimageRepository: {}\nkind: ClusterConfiguration\nkubernetesVersion: {}\n\
         networking:\n  dnsDomain: cluster.local\n  serviceSubnet: 10.96.0.0/16\n",
        kubeadm_api_version(release.0),
        release.registry(),
        release.0
    )
}

/// The images that kubeadm uses with this configuration, in kubeadm's order.
pub fn images(release: Release, configuration: &str) -> Vec<String> {
    let registry = setting(configuration, "imageRepository").unwrap_or(release.registry());
    let with_tag = |image: String| match (image.rsplit_once("/etcd:"), setting(configuration, "imageTag")) {
        (Some((registry, _)), Some(tag)) => format!("{registry}/etcd:{tag}"),
        _ => image,
    };
    release.images(registry).into_iter().map(with_tag).collect()
}

/// The image of one component.
pub fn image(component: &str, release: Release, configuration: &str) -> String {
    let name = format!("/{component}:");
    images(release, configuration).into_iter().find(|image| image.contains(&name)).unwrap_or_default()
}

/// The value of a field in kubeadm's configuration.
pub fn setting<'a>(configuration: &'a str, field: &str) -> Option<&'a str> {
    let value = |line: &'a str| line.trim_start().strip_prefix(field)?.strip_prefix(": ");
    configuration.lines().find_map(value).map(|value| value.trim_matches(['"', '\'']))
}

/// The kubelet's configuration. kubeadm keeps it in a `ConfigMap` and writes it to each node.
pub fn kubelet_config(release: Release) -> String {
    format!("{KUBELET_KIND}\n{WRITTEN}{}\n", release.0)
}

/// Returns the kubelet configuration that kubeadm writes during an upgrade. `present` is the
/// current configuration in the `ConfigMap`; its custom settings are kept.
pub fn upgraded_kubelet_config(release: Release, present: &str) -> String {
    let settings = present.lines().filter(|line| *line != KUBELET_KIND && !line.starts_with(WRITTEN));
    settings.fold(kubelet_config(release), |text, line| text + line + "\n")
}

/// The content of [`KUBELET_FLAGS`].
pub fn kubelet_flags(release: Release) -> String {
    let socket = format!("--container-runtime-endpoint={CRI_SOCKET}");
    let flags = if release.has_instance_config() { "" } else { &socket };
    format!("KUBELET_KUBEADM_ARGS=\"{flags}\"\n")
}

/// The content of [`INSTANCE_CONFIG`].
pub fn instance_config() -> String {
    format!("kind: KubeletConfiguration\ncontainerRuntimeEndpoint: {CRI_SOCKET}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulated_kubeadm_writes_settings_from_config_maps_to_the_node() {
        let release = Release("v1.31.2".parse().unwrap());
        let node = Node { name: "cp1".to_owned(), address: "cp1".to_owned() };
        let plain = cluster_configuration(release, "local:\n    dataDir: /var/lib/etcd");
        let render = |configuration: &str| render("kube-scheduler", "scheduler:1", &node, &[], configuration);
        assert!(render(&plain).contains("    - --leader-elect=true\n"));
        let args =
            "scheduler:\n  extraArgs:\n  - {name: leader-elect, value: 'false'}\n  - {name: v, value: '4'}\n";
        let manifest = render(&(plain + args));
        assert!(manifest.contains("    - --leader-elect=false\n    - --v=4\n    image: "), "{manifest}");
        assert!(!manifest.contains("--leader-elect=true"), "{manifest}");

        let before = kubelet_config(Release("v1.30.4".parse().unwrap()));
        assert_eq!(upgraded_kubelet_config(release, &before), kubelet_config(release));
        let after = upgraded_kubelet_config(release, &(before + "maxPods: 250\n"));
        assert_eq!(after, kubelet_config(release) + "maxPods: 250\n");
    }
}
