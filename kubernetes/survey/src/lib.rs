//! Reads what the Kubernetes API says about a cluster, and changes nothing. A control plane's agent
//! does this with admin.conf. `liftlock check` does it with an operator's kubeconfig ([`operator`]).

use std::sync::Arc;

use liftlock_agent_host::objects::{Objects, Resource};
use liftlock_agent_host::{Host, HostResult, Kube, NodeState, Replicas};
use liftlock_kubeadm::kubeadm_config::{self, ClusterConfiguration};
use liftlock_proto::v1::{self, ArgumentFacts, ClusterFacts, ClusterNode, ExtraArgument, WorkloadFacts};

pub mod admission;
mod helm;
pub mod installed;
mod labels;
mod last_applied;
pub mod manifests;
pub mod operator;
pub mod removed_kinds;
mod storage;
mod webhooks;

/// Access to the API of a cluster.
pub struct Api {
    kube: Arc<dyn Kube>,
    objects: Arc<dyn Objects>,
    /// Reads the time, in milliseconds since the Unix epoch.
    now_ms: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl From<&Host> for Api {
    fn from(host: &Host) -> Self {
        let clock = Arc::clone(&host.clock);
        Self {
            kube: host.kube.clone(),
            objects: host.objects.clone(),
            now_ms: Box::new(move || clock.unix_ms()),
        }
    }
}

impl Api {
    async fn configuration(&self) -> HostResult<ClusterConfiguration> {
        kubeadm_config::parse(&self.kube.config_map("kubeadm-config").await?.unwrap_or_default())
    }
}

/// The facts about the cluster that both the agent and `liftlock check` need. A fact that cannot be
/// read has the reason in its field `unread`.
pub async fn cluster(api: &Api, nodes: &[NodeState]) -> ClusterFacts {
    let (dns, workloads, storage, configuration, stored) = futures::join!(
        api.kube.cluster_dns(),
        workloads(api),
        storage::storage(api),
        api.configuration(),
        removed_kinds::stored(api),
    );
    let name =
        configuration.as_ref().ok().and_then(ClusterConfiguration::name).unwrap_or_default().to_owned();
    let kubeadm_api_version = configuration.as_ref().map_or_default(|found| found.api_version.clone());
    let arguments = configuration.map(|configuration| ArgumentFacts {
        unread: String::new(),
        arguments: extra_arguments(&configuration),
    });
    ClusterFacts {
        name,
        kubeadm_api_version,
        nodes: nodes.iter().zip(labels::of_nodes(nodes)).map(node).collect(),
        dns_unread: dns.as_ref().err().map_or_default(ToString::to_string),
        dns: dns.ok().flatten().map(|Replicas { wanted, ready }| v1::Replicas { wanted, ready }),
        workloads: Some(workloads),
        storage: Some(storage),
        arguments: Some(or_unread(arguments, |facts| &mut facts.unread)),
        stored: Some(stored),
        ..ClusterFacts::default()
    }
}

fn node((node, labels): (&NodeState, Option<Vec<v1::Label>>)) -> ClusterNode {
    ClusterNode {
        labels_left_out: labels.is_none(),
        labels: labels.unwrap_or_default(),
        name: node.name.clone(),
        kubelet_version: node.kubelet_version.clone(),
        control_plane: node.control_plane,
        ready: node.ready,
        unschedulable: node.unschedulable,
        tainted: node.tainted,
        container_runtime: node.container_runtime.clone(),
        zone: node.zone.clone(),
        on_blocked: node.on_blocked.clone(),
    }
}

/// The workloads of kube-system whose pods are not all ready.
async fn workloads(api: &Api) -> WorkloadFacts {
    let found = api.kube.unready_system_workloads().await.map(|unready| {
        let unready = unready.into_iter().map(|(name, Replicas { wanted, ready })| v1::Workload {
            name,
            pods: Some(v1::Replicas { wanted, ready }),
        });
        WorkloadFacts { unready: unready.collect(), ..WorkloadFacts::default() }
    });
    or_unread(found, |facts| &mut facts.unread)
}

/// Where the API server keeps the objects of a kind, or why that is unknown.
pub async fn resource(api: &Api, api_version: &str, kind: &str) -> Result<Resource, String> {
    let resource = api.objects.resource(api_version, kind).await.map_err(|error| error.to_string())?;
    resource.ok_or_else(|| {
        format!(
            "the cluster has no kind {kind} in {api_version}. Hint: `kubectl api-resources` lists the kinds"
        )
    })
}

/// The flags that kubeadm-config sets for the components of the control plane.
fn extra_arguments(configuration: &ClusterConfiguration) -> Vec<ExtraArgument> {
    let of = |component: &'static str| {
        let arguments = configuration.arguments(component).into_iter();
        arguments.map(move |(flag, value)| ExtraArgument { component: component.to_owned(), flag, value })
    };
    ["kube-apiserver", "kube-controller-manager", "kube-scheduler"].into_iter().flat_map(of).collect()
}

/// Returns the facts. If they could not be read, returns empty facts with the reason in their field
/// `unread`.
pub fn or_unread<T: Default>(read: HostResult<T>, unread: fn(&mut T) -> &mut String) -> T {
    read.unwrap_or_else(|error| {
        let mut facts = T::default();
        *unread(&mut facts) = error.to_string();
        facts
    })
}
