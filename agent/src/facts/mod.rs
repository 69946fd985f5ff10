//! Collects what a node reports about itself and, on a control plane, about its cluster. Anything
//! that cannot be read is reported as an error.

use std::fmt::Display;

use liftlock_agent_host::{Host, HostResult, RunningContainer};
use liftlock_agent_node::edits::{Edits, unedited};
use liftlock_agent_node::resources::Resources;
use liftlock_agent_node::{addons, control_plane_folders, edits, static_pod};
use liftlock_proto::image::tag;
use liftlock_proto::machine::{MACHINE_ID, hash_machine_id};
use liftlock_proto::v1::{self, ClusterFacts, NodeFacts};
use liftlock_proto::version::KubernetesVersion;
use liftlock_survey::{self as survey, Api, or_unread};
use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System};

mod api_server;
pub(crate) mod certificates;
mod cluster;
mod json;
mod kubelet;
mod kubelet_state;
mod limits;
mod locks;
mod machine;
mod maintenance;
mod next_boot;
pub(crate) mod objects;
pub(crate) mod obstacles;

pub use json::as_json;
pub use liftlock_survey::removed_kinds::REMOVED_KINDS;

/// The errors that occurred while the agent read its facts.
#[derive(Default)]
struct Errors(Vec<String>);

impl Errors {
    /// Returns the value. On an error, records the error and returns the default.
    fn note<T: Default, E: Display>(&mut self, result: Result<T, E>) -> T {
        result.unwrap_or_else(|error| {
            self.0.push(error.to_string());
            T::default()
        })
    }

    /// If `result` is `Ok`, returns its value and an empty string. Otherwise records the error, and
    /// returns the default value and the error message.
    fn note_with_message<T: Default, E: Display>(&mut self, result: Result<T, E>) -> (T, String) {
        let unread = result.as_ref().err().map_or_default(ToString::to_string);
        (self.note(result), unread)
    }
}

/// Collects all facts that can be read now.
pub async fn gather(host: &Host, resources: &Resources) -> NodeFacts {
    let mut errors = Errors::default();
    let manifests = host.layout.manifests();
    let apiserver = errors.note(host.files.exists(&manifests.join("kube-apiserver.yaml")).await);
    // Recognize a control plane by controller-manager.conf, which exists even if the manifests were
    // moved away. Do not use admin.conf for this, because operators copy it to workers.
    let kubeconfig = host.layout.at("/etc/kubernetes/controller-manager.conf");
    let control_plane = errors.note(host.files.exists(&kubeconfig).await) || apiserver;
    let local_etcd = errors.note(host.files.exists(&manifests.join("etcd.yaml")).await);

    let (kubelet, kubeadm, offered, boot) = futures::join!(
        host.packages.binary_version("kubelet"),
        host.packages.binary_version("kubeadm"),
        host.packages.offered(),
        host.boot_id(),
    );
    let kubelet_version = errors.note(kubelet.map(|version| version.to_string()));
    let kubeadm_version = errors.note(kubeadm.map(|version| version.to_string()));
    let packages = errors.note(host.packages.source().await.map(Some)).map(Into::into);
    let offered_versions = errors.note(offered).iter().map(ToString::to_string).collect();
    let boot_id = errors.note(boot);

    let (kubelet, cgroup, swap, room, kubelet_kubeconfig, certificates) = futures::join!(
        kubelet::kubelet(host),
        machine::cgroup(host),
        machine::swap(host),
        machine::capacity(host),
        kubelet::kubelet_kubeconfig(host),
        certificates::certificates(host),
    );
    let (mut cluster, mut control_plane_version) = (None, String::new());
    let mut readyz = None;
    if control_plane {
        readyz = Some(api_server::api_server(host).await);
        let (containers, facts) =
            futures::join!(host.runtime.running(), cluster_facts(host, local_etcd, &mut errors));
        cluster = facts;
        control_plane_version = errors.note(containers.map(|running| api_server_version(&running)));
    }
    let not_joined = errors.note(not_joined(host).await);
    let redeploy = match &resources.redeploy {
        Some(replacement) => errors.note(replacement.facts(host).await.map(Some)),
        None => None,
    };
    let hooks = errors.note(resources.hooks.facts(host).await);
    let addons = if control_plane { addons::facts::facts(host, &resources.addons).await } else { None };
    let (obstacles, obstacles_unread) = errors.note_with_message(obstacles::find(host).await);
    let (manifests, drift_unread) = match (&cluster, kubeadm_version.parse(), control_plane_version.parse()) {
        (None, ..) => Default::default(),
        (Some(_), Ok(kubeadm), Ok(running)) => match unedited::differences(host, kubeadm, running).await {
            Ok(Err(why)) => (Vec::new(), why),
            found => errors.note_with_message(found.map(Result::unwrap_or_default)),
        },
        (Some(_), ..) => (Vec::new(), "the version of kubeadm or of the API server is unknown".to_owned()),
    };
    let edits = match kubeadm_version.parse() {
        // To find the operator's edits, the agent compares the node's files with the cluster's
        // configuration. This needs an API server. So skip the comparison if the machine has not
        // joined the cluster, or if it is a control plane and could not read the cluster's facts.
        Ok(kubeadm) if !not_joined && (cluster.is_some() || !control_plane) => {
            let manifests = control_plane.then_some(manifests.as_slice());
            edits::facts(Edits::find(host, kubeadm, manifests).await)
        }
        _ => None,
    };
    let rewritten = edits::rewritten(host, edits.as_ref(), &manifests, &drift_unread).await;
    let rewritten = errors.note(rewritten);
    let etcd_folder_refusal = etcd_folder_refusal(host, cluster.as_ref(), &kubeadm_version).await;
    let drift = manifests.into_iter().map(Into::into).collect();
    NodeFacts {
        // The caller replaces this 0 with the sequence number of the coordinator's newest request
        // for facts.
        answers: 0,
        machine: errors.note(machine(host).await),
        control_plane,
        kubelet_version,
        kubeadm_version,
        offered_versions,
        agent_version: liftlock_proto::VERSION.to_owned(),
        agent_memory_bytes: agent_memory(),
        boot_id,
        cluster,
        errors: errors.0,
        control_plane_version,
        controllers_version: controllers_version(host).await,
        drift,
        drift_unread,
        edits,
        rewritten,
        etcd_folder_refusal: etcd_folder_refusal.unwrap_or_default(),
        graceful_shutdown: api_server::graceful_shutdown(host).await,
        obstacles,
        obstacles_unread,
        kubelet: Some(kubelet),
        cgroup: Some(cgroup),
        swap: Some(swap),
        kubelet_kubeconfig: Some(kubelet_kubeconfig),
        certificates: Some(certificates),
        api_server: readyz,
        packages,
        redeploy,
        addons,
        hooks,
        not_joined,
        spares_workloads: true,
        rehearses: host.sandboxes.is_some(),
        downgrades: true,
        backs_up_external_etcd: true,
        locked_packages: locks::locked_packages(host).await,
        kubeadm_flags_are_empty: kubelet::kubeadm_flags_are_empty(host).await,
        limits: limits::limits(host).await,
        maintenance: Some(maintenance::maintenance(host, control_plane).await),
        next_repository_unread: host.packages.refresh_errors().next_minor.unwrap_or_default(),
        room: Some(room),
    }
}

/// Why kubeadm cannot keep etcd's folders. Errors are ignored: the search for edits reads the same
/// data and reports them, and the agent checks the folders again before it runs kubeadm.
async fn etcd_folder_refusal(host: &Host, cluster: Option<&ClusterFacts>, kubeadm: &str) -> Option<String> {
    cluster?.etcd.as_ref()?;
    let kubeadm: KubernetesVersion = kubeadm.parse().ok()?;
    edits::etcd_folder_refusal(host, kubeadm, kubeadm.minor >= edits::FIRST_WITH_PATCHES).await.ok()?
}

/// An identifier of this machine, derived from its machine-id. Empty if the machine has no
/// machine-id.
async fn machine(host: &Host) -> HostResult<String> {
    let bytes = host.files.read(&host.layout.at(MACHINE_ID)).await?.unwrap_or_default();
    Ok(hash_machine_id(&String::from_utf8_lossy(&bytes)).unwrap_or_default())
}

/// Whether this machine is outside any cluster, because it has not been set up with `kubeadm init`
/// or `kubeadm join`.
pub(crate) async fn not_joined(host: &Host) -> HostResult<bool> {
    let kubelet = host.files.exists(&host.layout.kubelet_kubeconfig()).await?;
    let bootstrap = host.files.exists(&host.layout.at("/etc/kubernetes/bootstrap-kubelet.conf")).await?;
    Ok(!kubelet && !bootstrap && !static_pod::any(host.files.as_ref(), &host.layout).await?)
}

async fn cluster_facts(host: &Host, local_etcd: bool, errors: &mut Errors) -> Option<ClusterFacts> {
    let (version, nodes) = futures::join!(host.kube.kubeadm_config_version(), host.kube.nodes());
    // If the Nodes cannot be read, report no facts about the cluster at all. If any other fact
    // cannot be read, the remaining facts are still reported.
    let nodes = match nodes {
        Ok(nodes) => nodes,
        Err(error) => {
            errors.0.push(error.to_string());
            return None;
        }
    };
    let members = if local_etcd { Some(host.etcd.members().await) } else { None };
    let etcd = match &members {
        None => None,
        Some(Ok(members)) => Some(cluster::etcd(host, members).await),
        Some(Err(error)) => Some(v1::EtcdFacts { unread: error.to_string(), ..v1::EtcdFacts::default() }),
    };
    let members = errors.note(members.transpose()).unwrap_or_default();
    let api = Api::from(host);
    let (mut surveyed, kube_proxies, health, kured, etcd_pin, admission) = futures::join!(
        survey::cluster(&api, &nodes),
        cluster::starting_kube_proxies(host, nodes.len()),
        cluster::health(host),
        cluster::kured(host),
        cluster::etcd_pin(host),
        survey::admission::admission(&api, &nodes)
    );
    surveyed.workloads = surveyed.workloads.map(|found| {
        let found =
            kube_proxies.map(|starting_kube_proxies| v1::WorkloadFacts { starting_kube_proxies, ..found });
        or_unread(found, |facts| &mut facts.unread)
    });
    let voters = members.iter().filter(|member| !member.learner);
    let healthy =
        voters.clone().filter(|member| matches!(&member.status, Ok(status) if status.errors.is_empty()));
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let certificates =
        errors.note(control_plane_folders::certificates(host.files.as_ref(), &host.layout).await);
    Some(ClusterFacts {
        kubeadm_config_version: errors.note(version.map(|version| version.to_string())),
        etcd_members: count(voters.count()),
        etcd_healthy_members: count(healthy.count()),
        etcd,
        external_etcd: if local_etcd { None } else { cluster::external_etcd(host).await },
        health: Some(health),
        kured: Some(kured),
        etcd_pin: Some(etcd_pin),
        admission: Some(admission),
        // Ignore an error here, because only signed plans need the hashes of the cluster's CA. If
        // the hashes are missing, an operator gets an error when signing a plan.
        ca_cert_hashes: liftlock_agent_node::cluster_ca::in_folder(host, &certificates)
            .await
            .unwrap_or_default(),
        certificates: certificates.into_string(),
        ..surveyed
    })
}

/// The version of the running kube-apiserver container, from its image's tag:
/// `…/kube-apiserver:v1.20.2`.
fn api_server_version(running: &[RunningContainer]) -> String {
    let api_server =
        running.iter().filter(|one| one.name == "kube-apiserver" && one.namespace == "kube-system");
    let newest = api_server.max_by_key(|one| one.created_at_ns);
    let mut tags = newest.into_iter().flat_map(|one| &one.images).filter_map(|image| tag(image));
    tags.find_map(|tag| tag.parse::<KubernetesVersion>().ok()).map_or_default(|version| version.to_string())
}

/// The older version of the controller manager and the scheduler. Their manifests tell it even while
/// they do not run. The search for edits reports a manifest that cannot be read.
async fn controllers_version(host: &Host) -> String {
    let mut versions = Vec::new();
    for name in ["kube-controller-manager", "kube-scheduler"] {
        let pod = static_pod::StaticPod::read(host.files.as_ref(), &host.layout, name).await.ok().flatten();
        versions.extend(pod.and_then(|pod| tag(&pod.image)?.parse::<KubernetesVersion>().ok()));
    }
    versions.iter().min().map_or_default(ToString::to_string)
}

/// The resident memory of this process in bytes, or 0 if it is unknown.
fn agent_memory() -> u64 {
    let (Ok(pid), Ok(mut system)) = (sysinfo::get_current_pid(), System::new()) else {
        return 0;
    };
    let memory = ProcessRefreshKind::nothing().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, memory);
    system.process(pid).map_or(0, sysinfo::Process::memory)
}

#[cfg(test)]
mod tests {
    use liftlock_agent_node::edits::KUBELET_CONFIGURATION;
    use liftlock_model::{Shape, Twin};

    use super::*;

    fn container(name: &str, image: &str, created_at_ns: i64) -> RunningContainer {
        RunningContainer {
            id: name.to_owned(),
            name: name.to_owned(),
            pod: format!("{name}-cp1"),
            namespace: "kube-system".to_owned(),
            pod_uid: format!("uid-of-{name}"),
            images: vec!["k8s.gcr.io/kube-apiserver@sha256:0123".to_owned(), image.to_owned()],
            created_at_ns,
        }
    }

    #[test]
    fn control_plane_version_is_read_from_the_newest_api_server_container() {
        let running = [
            container("kube-apiserver", "registry:5000/kube-apiserver:v1.19.7", 1),
            container("kube-apiserver", "registry:5000/kube-apiserver:v1.20.2", 2),
            container("etcd", "registry:5000/etcd:v1.99.9", 3),
        ];
        assert_eq!(api_server_version(&running), "v1.20.2");
        assert_eq!(api_server_version(&[]), "");
    }

    #[test]
    fn all_readers_of_the_kubelet_configuration_report_the_same_error_if_it_is_invalid() {
        let version = KubernetesVersion::new(1, 30, 4);
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        let broken = "maxPods: [250\n";
        twin.world().change("w1", |machine| machine.disk.put(KUBELET_CONFIGURATION, broken, 0o600));
        let host = twin.host("w1");
        let read = async {
            let (kubelet, edits) = (kubelet::kubelet(&host).await, Edits::find(&host, version, None).await);
            (kubelet, edits, obstacles::find(&host).await)
        };
        let (kubelet, found, obstacles) = twin.drive(read).done().unwrap();
        let summary = format!("cannot parse {KUBELET_CONFIGURATION}. ");
        assert!(kubelet.unread.starts_with(&summary), "{}", kubelet.unread);
        assert_eq!(found.unwrap_err().to_string(), kubelet.unread);
        assert_eq!(obstacles.unwrap()[0].message, kubelet.unread);
    }

    #[test]
    fn facts_report_a_folder_that_kubeadm_cannot_keep_and_a_shortcut_that_is_off() {
        for (minor, refused) in [(24, true), (25, false)] {
            let version = KubernetesVersion::new(1, minor, 4);
            let twin = Twin::new(Shape { control_planes: 1, workers: 0, version, offered: version });
            twin.world().change("cp1", |machine| {
                let manifest = String::from_utf8_lossy(machine.manifest("etcd").unwrap());
                let moved = manifest.replace(" path: /var/lib/etcd", " path: /srv/etcd");
                machine.disk.put("/etc/kubernetes/manifests/etcd.yaml", moved, 0o600);
            });
            let (mut host, resources) = (twin.host("cp1"), twin.resources("cp1"));
            host.shortcuts.end_useless_api_server = refused;
            let facts = twin.drive(gather(&host, &resources)).done().unwrap();
            assert_eq!(facts.etcd_folder_refusal.contains("/srv/etcd"), refused, "{version}");
            assert_eq!(facts.graceful_shutdown.is_empty(), host.shortcuts.end_useless_api_server);
        }
    }

    #[test]
    fn agent_reports_how_much_memory_it_uses() {
        assert!(agent_memory() > 1 << 20);
    }
}
