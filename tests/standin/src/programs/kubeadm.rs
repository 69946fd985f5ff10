//! The fake `kubeadm` program. A model of kubeadm decides which actions each command performs, and
//! [`Run`] carries them out.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Error, Result, bail};
use liftlock_model::rules::manifest::{INSTANCE_CONFIG, MANIFESTS, images, of_etcd, setting};
use liftlock_model::rules::membership::{AUTHORITY, Newcomer, reset};
use liftlock_model::rules::upgrade::{Cluster, State, upgrade};
use liftlock_model::rules::{Action, addons};
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{Api, Etcd};
use super::kubeadm_run::{CONFIG, CRI_SOCKET, Run, kubelet_configuration};
use super::{Call, exit, out};
use crate::api::eviction::condition;
use crate::api::server::version;
use crate::fault::Point;
use crate::manifest::Node;
use crate::node::NodeFacts;
use crate::objects::text;
use crate::pki::Authority;
use crate::release::{Release, STATIC_PODS};

const CERTS: &str = "/api/v1/namespaces/kube-system/secrets/kubeadm-certs";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const API_SERVERS: &str = "/api/v1/namespaces/kube-system/pods?labelSelector=component%3Dkube-apiserver";

const FLAGS: [&str; 18] = [
    "--etcd-upgrade",
    "--certificate-renewal",
    "--rootfs",
    "--print-manifest",
    "--image-repository",
    "--skip-phases",
    "--upload-certs",
    "-y",
    "--yes",
    "-f",
    "--force",
    "-o",
    "--output",
    "--ignore-preflight-errors",
    "--kubernetes-version",
    "--config",
    "--context-lines",
    "--patches",
];

pub(super) fn kubeadm(call: &Call) -> Result<()> {
    run(call).map_err(|error| failed(&error))
}

/// Converts an error to an exit with status 1. Appends the hint that kubeadm prints after every
/// error.
fn failed(error: &Error) -> Error {
    exit(1, format_args!("{error:#}\nTo see the stack trace of this error execute with --v=5 or higher"))
}

fn run(call: &Call) -> Result<()> {
    let arguments = call.arguments();
    let is_unknown = |argument: &&&str| {
        argument.starts_with('-') && !FLAGS.contains(&argument.split('=').next().unwrap_or_default())
    };
    if let Some(unknown) = arguments.iter().find(is_unknown) {
        bail!("unknown flag: {unknown}");
    }
    let own = call.release("kubeadm")?;
    let admin = call.node.at("/etc/kubernetes/admin.conf").exists();
    match call.operands().as_slice() {
        ["version", ..] if call.value(&["-o", "--output"]) == Some("short") => out(own.0),
        ["version", ..] => out(serde_json::to_string_pretty(&json!({"clientVersion": version(own)}))?),
        ["config", "images", "list", ..] => list_images(call, own)?,
        ["init", "phase", "upload-certs"] => upload_certs(call)?,
        ["init", "phase", "etcd", "local"] => write_etcd_manifest(call)?,
        ["init", "phase", "addon", name] if arguments.contains(&"--print-manifest") => {
            out(addons::printed(name, own, call.value(&["--image-repository"]).unwrap_or(own.registry())));
        }
        ["upgrade", "diff", target] => diff(call, own, target)?,
        ["upgrade", "apply", _] if !admin => bail!(
            "couldn't create a Kubernetes client from file \"/etc/kubernetes/admin.conf\": failed to load admin kubeconfig: \
             open /etc/kubernetes/admin.conf: no such file or directory"
        ),
        ["upgrade", ..] => {
            call.point(&Point::KubeadmStarted, 1)?;
            let mut run = Run::new(call)?;
            let state = state(call, run.api()?, own)?;
            run.carry_out(upgrade(&arguments, &state))?;
        }
        ["certs", "renew", "all"] => {
            let facts = call.node.facts()?;
            for component in STATIC_PODS.into_iter().chain(["admin"]) {
                call.node.apply(&facts, &Action::IssueCertificates(component))?;
            }
        }
        ["join"] => {
            call.point(&Point::KubeadmStarted, 1)?;
            join(call, own).context("error execution phase preflight")?;
        }
        ["reset"] => {
            call.point(&Point::KubeadmStarted, 1)?;
            Run::new(call)?.carry_out(reset(admin))?;
        }
        operands => bail!("unknown command \"{}\" for \"kubeadm\"", operands.join(" ")),
    }
    Ok(())
}

fn list_images(call: &Call, own: Release) -> Result<()> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase", default)]
    struct Configuration {
        feature_gates: BTreeMap<String, bool>,
    }
    let configuration = call.value(&["--config"]).map(fs::read_to_string).transpose()?.unwrap_or_default();
    // Refuse feature gates that this kubeadm version has removed. The real kubeadm makes this check
    // (`ValidateFeatureGates`) on a file that is passed with `--config`, but not in `kubeadm
    // upgrade`.
    let Configuration { feature_gates } = serde_saphyr::from_str(&configuration).unwrap_or_default();
    if let Some(removed) = feature_gates.keys().find(|gate| own.has_removed(gate)) {
        bail!(
            "error: could not convert cfg to an internal cfg: featureGates: Invalid value: {}: {removed} is not a valid \
             feature name.",
            serde_json::to_string(&feature_gates)?
        );
    }
    let version =
        call.value(&["--kubernetes-version"]).or_else(|| setting(&configuration, "kubernetesVersion"));
    let release = version.map_or(Ok(own), |version| version.parse().map(Release))?;
    for image in images(release, &configuration) {
        out(image);
    }
    Ok(())
}

fn write_etcd_manifest(call: &Call) -> Result<()> {
    let root = call.value(&["--rootfs"]).context("the stand-in writes etcd's manifest only with --rootfs")?;
    let configuration =
        fs::read_to_string(format!("{root}{}", call.value(&["--config"]).unwrap_or_default()))?;
    let manifest = of_etcd(&configuration);
    if !manifest.is_empty() {
        fs::create_dir_all(format!("{root}{MANIFESTS}"))?;
        fs::write(format!("{root}{MANIFESTS}/etcd.yaml"), manifest)?;
    }
    Ok(())
}

/// Collects the state that `kubeadm upgrade` reads from the node and from the cluster.
fn state(call: &Call, api: &Api, own: Release) -> Result<State> {
    let facts = call.node.facts()?;
    let map = api.get(CONFIG).context("failed to get config map")?;
    let configuration =
        text(&map, "/data/ClusterConfiguration").context("kubeadm-config holds no configuration")?;
    let node = api.get(&format!("/api/v1/nodes/{}", facts.name))?;
    let manifests = STATIC_PODS
        .into_iter()
        .filter_map(|component| Some((component, fs::read_to_string(call.node.manifest(component)).ok()?)));
    let patch = |file: std::io::Result<fs::DirEntry>| -> Result<(String, Vec<u8>)> {
        let file = file?;
        Ok((file.file_name().to_string_lossy().into_owned(), fs::read(file.path())?))
    };
    let patches = call.value(&["--patches"]).map(fs::read_dir).transpose()?.into_iter().flatten().map(patch);
    let is_admin = call.node.at("/etc/kubernetes/admin.conf").exists();
    Ok(State {
        node: facts.node(),
        kubeadm: own,
        configuration: configuration.to_owned(),
        kubelet_config: kubelet_configuration(api, configuration)?,
        manifests: manifests.collect(),
        patches: patches.collect::<Result<_>>()?,
        has_instance_config: call.node.at(INSTANCE_CONFIG).exists(),
        names_cri_socket: node["metadata"]["annotations"].get(CRI_SOCKET).is_some(),
        time: jiff::ZonedDateTime::now().strftime("%Y-%m-%d-%H-%M-%S").to_string(),
        cluster: is_admin.then(|| cluster(api)).transpose()?,
    })
}

fn cluster(api: &Api) -> Result<Cluster> {
    let part = |object: &Value, pointer| text(object, pointer).unwrap_or_default().to_owned();
    let list = |path: &str| -> Result<Vec<Value>> {
        Ok(api.get(path)?["items"].as_array().cloned().unwrap_or_default())
    };
    let pods = list(API_SERVERS)?;
    let image = |pod: &Value| (part(pod, "/spec/nodeName"), part(pod, "/spec/containers/0/image"));
    let coredns = api.get(&addons::workload("coredns")).unwrap_or_default();
    let leads = |lease: &Value| !part(lease, "/spec/holderIdentity").is_empty();
    let leaders = list(LEASES)?.iter().filter(|lease| leads(lease)).count();
    let is_unready = |node: &&Value| {
        node.pointer("/metadata/labels/node-role.kubernetes.io~1control-plane").is_some()
            && !condition(node, "Ready")
    };
    Ok(Cluster {
        api_servers: pods.iter().map(image).collect(),
        coredns: addons::image(&coredns).unwrap_or_default().to_owned(),
        has_kube_proxy: api.get(&addons::config_map("kube-proxy")).is_ok(),
        completes_jobs: leaders == 2,
        unready: list("/api/v1/nodes")?
            .iter()
            .filter(is_unready)
            .map(|node| part(node, "/metadata/name"))
            .collect(),
    })
}

/// Prints a unified diff for each manifest that differs. The diff contains the whole manifest.
fn diff(call: &Call, own: Release, target: &str) -> Result<()> {
    let state = state(call, &Api::connect(&call.node)?, own)?;
    state.diff(target).map_err(anyhow::Error::msg)?.lines().for_each(out);
    Ok(())
}

/// Imitates `kubeadm init phase upload-certs`, but uploads only the certificate key, not the
/// certificates. A joining node must know this key, but reads the certificates directly from the
/// simulated cluster's folder.
fn upload_certs(call: &Call) -> Result<()> {
    let mut bytes = [0; 32];
    fs::File::open("/dev/urandom").and_then(|mut file| std::io::Read::read_exact(&mut file, &mut bytes))?;
    let key = hex::encode(bytes);
    out(
        "[upload-certs] Storing the certificates in Secret \"kubeadm-certs\" in the \"kube-system\" Namespace",
    );
    let secret = json!({"kind": "Secret", "metadata": {"name": "kubeadm-certs"}, "data": {"key": key}});
    Api::connect(&call.node)?.put(CERTS, &secret)?;
    out("[upload-certs] Using certificate key:");
    out(key);
    Ok(())
}

/// `kubeadm join --config`
fn join(call: &Call, own: Release) -> Result<()> {
    let path = call.value(&["--config"]).context("the stand-in joins with --config only")?;
    let file = fs::read(path).with_context(|| format!("unable to read config from {path}"))?;
    let joining: Value = serde_json::from_slice(&file)?;
    let join_field = |pointer: &str| text(&joining, pointer).unwrap_or_default();
    let control_plane = joining.get("controlPlane").is_some();
    let facts = NodeFacts { control_plane, ..call.node.facts()? };
    let server = join_field("/discovery/bootstrapToken/apiServerEndpoint");
    let api = Api::with_token(server, join_field("/discovery/bootstrapToken/token"))?;
    let map = api.get(CONFIG).context("couldn't validate the identity of the API Server")?;
    let configuration = text(&map, "/data/ClusterConfiguration").context("no configuration")?;
    let release = Release(setting(configuration, "kubernetesVersion").context("no version")?.parse()?);
    if own.0.minor != release.0.minor {
        bail!(
            "this version of kubeadm only supports deploying clusters with the control plane version >= {}",
            own.0
        );
    }
    let name = &facts.name;
    if api.get(&format!("/api/v1/nodes/{name}")).is_ok_and(|node| condition(&node, "Ready")) {
        bail!(
            "a Node with name \"{name}\" and status \"Ready\" already exists in the cluster. You must delete the existing Node \
             or change the name of this new joining Node"
        );
    }
    let pin = pin(&Authority::load(&call.node.authorities()?, "ca")?)?;
    let pins = joining.pointer("/discovery/bootstrapToken/caCertHashes").and_then(Value::as_array);
    if !pins.is_some_and(|pins| pins.iter().any(|one| *one == pin)) {
        bail!(
            "cluster CA found in cluster-info ConfigMap is invalid: none of the public keys \"{pin}\" are pinned"
        );
    }
    let mut run = Run::new(call)?;
    let mut members = Vec::new();
    if control_plane {
        let secret = api.get(CERTS).context("download-certs")?;
        if text(&secret, "/data/key") != Some(join_field("/controlPlane/certificateKey")) {
            bail!("download-certs: error decrypting secret data with provided key");
        }
        server.split(':').next().unwrap_or_default().clone_into(&mut run.etcd);
        let others = Etcd::connect(&run.etcd, &call.node)?.members()?.into_iter().filter_map(|member| {
            let address =
                member.peer_urls.first()?.strip_prefix("https://")?.strip_suffix(":2380")?.to_owned();
            Some(Node { name: member.name, address })
        });
        members = others.filter(|member| member.address != facts.address.to_string()).collect();
        members.push(facts.node());
    }
    let newcomer = Newcomer {
        node: facts.node(),
        control_plane,
        release,
        configuration: configuration.to_owned(),
        kubelet_config: kubelet_configuration(&api, configuration)?,
        members,
        authority: text(&joining, "/caCertPath").unwrap_or(AUTHORITY).into(),
    };
    let has = |path: &str| {
        let path = call.node.at(path);
        path.is_file() || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some())
    };
    if let Some(refusal) = newcomer.refusal(has) {
        bail!(refusal);
    }
    run.facts = facts;
    run.carry_out(newcomer.join())
}

/// The hash of a CA's public key, as in `caCertHashes`.
fn pin(authority: &Authority) -> Result<String> {
    use sha2::Digest as _;
    let (_, pem) = x509_parser::pem::parse_x509_pem(authority.certificate.as_bytes())?;
    Ok(format!("sha256:{}", hex::encode(sha2::Sha256::digest(pem.parse_x509()?.public_key().raw))))
}
