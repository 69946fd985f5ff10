//! The client for the Kubernetes API. It uses the kubelet's credentials for the node's own Node
//! object and pods. On a control plane, all other requests use the existing admin.conf. These
//! include requests for kubeadm's `ConfigMap`s and requests to the node's own API server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, stream};
use http::{Method, Request, header};
use jiff::Timestamp;
use liftlock_agent_host::BootstrapToken;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    BalancedService, CORDONED_BY, CRI_SOCKET, EtcdPin, Eviction, Files, HostError, HostResult, Kube, Layout,
    Marked, MirrorPod, NodeCondition, NodeState, NodeTest, OwnApiServer, PodState, Replicas, Route,
};
use liftlock_proto::name::{NodeName, PlanId};
use liftlock_proto::v1::{DescribeReplicas, KuredLock, Replica, ReplicaDescription, WorkloadDescription};
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workload::{
    EXCLUDE_FROM_LOAD_BALANCERS, EXCLUDED_BY_LIFTLOCK, WorkloadHealth, WorkloadName,
};
use secrecy::ExposeSecret;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

mod access;
mod affinity;
mod api_servers;
mod apply;
pub mod client;
mod collections;
mod cordon_owner;
mod detached;
mod evictable;
mod eviction;
pub mod failure;
mod kube_proxies;
mod kubeadm_config;
mod kured;
mod marks;
mod metrics;
mod mirror;
mod objects;
mod pages;
mod pod_error;
mod probe;
mod quantity;
mod readyz;
mod replicas;
mod selector;
mod surroundings;
#[cfg(test)]
mod tests;
mod watch;
mod workload;

use access::{Access, Refusal, error_text};
use collections::Collections;
use evictable::DrainForecastInput;
use eviction::is_v1_eviction_unsupported;
use liftlock_kubeadm::static_pod::StaticPod;
use marks::Taints;
use objects::{List, Node, ObjectMeta, Pod, Version};
use pages::{PAGE, PAGE_OF_A_SEARCH, PAGE_OF_PODS, each, each_json, each_while, parse};
pub use probe::Probe;
pub use selector::Selector;
use watch::{PAUSE, WatchFailure, WatchUpdate, watch};
use workload::Workload;

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const KUBEADM_CONFIG: &str = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config";

/// The API path of the Lease objects that kube-controller-manager and kube-scheduler use for leader
/// election. Kubernetes uses these Leases since 1.17 (`--leader-elect-resource-lock`).
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// The API path that lists the Deployment of the cluster's DNS server: `CoreDNS`, or kube-dns in
/// older clusters.
const CLUSTER_DNS: &str = "/apis/apps/v1/namespaces/kube-system/deployments?labelSelector=k8s-app%3Dkube-dns";

/// The lists that have the workloads of the system, apart from static pods.
const SYSTEM_WORKLOADS: [(&str, &str); 2] = [
    ("Deployment", "/apis/apps/v1/namespaces/kube-system/deployments"),
    ("DaemonSet", "/apis/apps/v1/daemonsets"),
];

/// The API paths of `PodDisruptionBudget`s. `policy/v1` exists from Kubernetes 1.21 on, and
/// `policy/v1beta1` exists until 1.24.
const BUDGETS: [&str; 2] =
    ["/apis/policy/v1/poddisruptionbudgets", "/apis/policy/v1beta1/poddisruptionbudgets"];

/// The most pods that a forecast reads. Kubernetes supports 150,000, but finished pods count too.
const MOST_PODS: usize = 200_000;

/// One of this many Nodes is tainted at a time, because thousands in a row would take minutes.
const TAINTED_IN_A_ROW: usize = 200;

/// The largest number of attempts to change an object. An attempt fails if another client modifies
/// the object after the agent has read it.
const CHANGE_ATTEMPTS: u32 = 5;

/// The client for the Kubernetes API, with this node's credentials.
pub struct RealKube {
    node: String,
    layout: Layout,
    /// `None` for an operator, who has no node.
    files: Option<Arc<dyn Files>>,
    kubelet: Access,
    admin: Arc<Access>,
    collections: Collections,
}

impl RealKube {
    /// Creates the client. It reads no file before the first request.
    pub fn new(node: NodeName, layout: Layout, files: Arc<dyn Files>) -> Self {
        let kubelet = Access::new(layout.kubelet_kubeconfig());
        let admin = Arc::new(Access::new(layout.admin_kubeconfig()));
        Self {
            node: node.into(),
            layout,
            files: Some(files),
            kubelet,
            collections: Collections::new(&admin),
            admin,
        }
    }

    /// Creates a client with an operator's credentials for the API server at `server`. It belongs
    /// to no node, so it can only answer questions about the whole cluster.
    pub fn of_operator(client: kube::Client, server: String) -> Self {
        let layout = Layout { root: "/".into(), state_dir: "/".into() };
        let (kubelet, admin) =
            (Access::through(client.clone(), server.clone()), Arc::new(Access::through(client, server)));
        Self {
            node: String::new(),
            files: None,
            layout,
            kubelet,
            collections: Collections::new(&admin),
            admin,
        }
    }

    /// Returns the credentials in admin.conf if the node has this file, and the kubelet's
    /// credentials otherwise. The kubelet's credentials can read kubeadm-config (Role
    /// `kubeadm:nodes-kubeadm-config`). Before 1.32 they can also list the Nodes.
    async fn best_access(&self) -> HostResult<&Access> {
        Ok(if self.is_admin().await? { &self.admin } else { &self.kubelet })
    }

    async fn is_admin(&self) -> HostResult<bool> {
        let Some(files) = &self.files else { return Ok(true) };
        files.exists(&self.layout.admin_kubeconfig()).await
    }

    fn own_node(&self) -> String {
        format!("/api/v1/nodes?fieldSelector=metadata.name%3D{}", self.node)
    }

    fn own_pods(&self) -> String {
        format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", self.node)
    }

    async fn get<T: DeserializeOwned>(&self, what: &str, path: &str) -> HostResult<T> {
        self.kubelet.json(what, &get(path)?).await
    }

    async fn kubeadm_config(&self, access: &Access) -> HostResult<Value> {
        access.json("cannot read the ConfigMap kubeadm-config", &get(KUBEADM_CONFIG)?).await
    }
}

#[async_trait]
impl Kube for RealKube {
    async fn node(&self) -> HostResult<NodeState> {
        let node: Node = self.get("cannot read the Node", &format!("/api/v1/nodes/{}", self.node)).await?;
        Ok(node.into())
    }

    async fn has_node(&self) -> HostResult<bool> {
        let request = get(&format!("/api/v1/nodes/{}", self.node))?;
        let found = self.kubelet.json_opt::<IgnoredAny>("cannot check whether the Node exists", &request);
        Ok(found.await?.is_some())
    }

    async fn nodes(&self) -> HostResult<Vec<NodeState>> {
        // Prefer admin.conf: since Kubernetes 1.32, a kubelet can read only its own Node
        // (KEP-4601).
        if self.is_admin().await? {
            let read = self.collections.nodes(|node| Some(node.state())).await;
            return read.map_err(|refusal| self.admin.error("cannot list the Nodes", &refusal));
        }
        let mut nodes = Vec::new();
        let read = each(&self.kubelet, "/api/v1/nodes", PAGE, |node: Node| nodes.push(node.into())).await;
        read.map_err(|refusal| self.kubelet.error("cannot list the Nodes", &refusal))?;
        Ok(nodes)
    }

    async fn any_node(&self, test: &NodeTest<'_>) -> HostResult<bool> {
        let (access, mut found) = (self.best_access().await?, false);
        let read = each_while(access, "/api/v1/nodes", PAGE_OF_A_SEARCH, |node: Node| {
            found = test(&node.into());
            !found
        });
        read.await.map_err(|refusal| access.error("cannot list the Nodes", &refusal))?;
        Ok(found)
    }

    async fn wait_for_node(&self, condition: NodeCondition, limit: Duration) -> HostResult<NodeState> {
        let path = self.own_node();
        let expected = condition.kubelet_version.map(|version| version.to_string());
        let mut last = "the API server did not report the Node's state".to_owned();
        let decide = |seen: WatchUpdate<Node>| {
            let Some(node) = seen.objects().into_iter().next().map(NodeState::from) else {
                "the Node did not exist".clone_into(&mut last);
                return None;
            };
            last = format!(
                "the Node was {} and reported kubelet {}",
                if node.ready { "Ready" } else { "not Ready" },
                node.kubelet_version
            );
            let at_version = expected.as_ref().is_none_or(|expected| node.kubelet_version == *expected);
            (node.ready && at_version).then_some(node)
        };
        let missed = match watch(&self.kubelet, "cannot watch the Node", &path, limit, decide).await? {
            Ok(node) => return Ok(node),
            Err(missed) => missed,
        };
        if let WatchFailure::Unasked(error) = missed {
            last = format!(
                "{last}. Also: the agent lost track of the Node, so this state may be outdated. \
                     Cause: {error}"
            );
        }
        let version = expected.map_or_default(|expected| format!(" with kubelet {expected}"));
        let what = format!("the Node {} to be Ready{version}", self.node);
        Err(HostError::Timeout { what, limit, seen: last })
    }

    async fn cordon(&self, _: &Permit, plan: &PlanId) -> HostResult<()> {
        let patch = json!({
            "metadata": {"annotations": {CORDONED_BY: plan.as_str()}},
            "spec": {"unschedulable": true},
        });
        self.patch_node("cannot cordon the Node", &patch).await
    }

    async fn balanced_services(&self) -> HostResult<Vec<BalancedService>> {
        let mut balanced = Vec::new();
        let mut add = |service: Value| {
            let text = |at: &str| service.pointer(at).and_then(Value::as_str).unwrap_or_default();
            balanced.extend((text("/spec/type") == "LoadBalancer").then(|| BalancedService {
                namespace: text("/metadata/namespace").to_owned(),
                local_traffic: text("/spec/externalTrafficPolicy") == "Local",
            }));
        };
        let path = "/api/v1/services?fieldSelector=spec.type%3DLoadBalancer";
        let read = match each(&self.kubelet, path, PAGE, &mut add).await {
            // An old API server cannot select Services by their type.
            Err(Refusal::Status(status)) if status.code == 400 => {
                each(&self.kubelet, "/api/v1/services", PAGE, add).await
            }
            read => read,
        };
        read.map_err(|refusal| self.kubelet.error("cannot list the Services", &refusal))?;
        Ok(balanced)
    }

    async fn leave_load_balancers(&self, _: &Permit) -> HostResult<()> {
        let patch = json!({"metadata": {"labels": {EXCLUDE_FROM_LOAD_BALANCERS: EXCLUDED_BY_LIFTLOCK}}});
        self.patch_node("cannot take the Node out of the load balancers", &patch).await
    }

    async fn uncordon(&self, _: &Permit) -> HostResult<()> {
        // In a merge patch, null removes a field.
        let labels = match self.node().await?.labels.get(EXCLUDE_FROM_LOAD_BALANCERS) {
            Some(by) if by == EXCLUDED_BY_LIFTLOCK => json!({EXCLUDE_FROM_LOAD_BALANCERS: null}),
            _ => json!({}),
        };
        let patch = json!({
            "metadata": {"annotations": {CORDONED_BY: null}, "labels": labels},
            "spec": {"unschedulable": null},
        });
        self.patch_node("cannot uncordon the Node", &patch).await
    }

    async fn name_cri_socket(&self, _: &Permit, socket: &str) -> HostResult<()> {
        let patch = json!({"metadata": {"annotations": {CRI_SOCKET: socket}}});
        self.patch_node("cannot annotate the Node with the container runtime's socket", &patch).await
    }

    async fn pods(&self) -> HostResult<Vec<PodState>> {
        let list: List<Pod> = self.get("cannot list this node's pods", &self.own_pods()).await?;
        Ok(list.items.into_iter().map(PodState::from).collect())
    }

    async fn pods_of_kubelet(&self) -> HostResult<Vec<PodState>> {
        let path = format!("/api/v1/nodes/{}/proxy/pods", self.node);
        let list: List<Pod> = self
            .admin
            .json("cannot get the kubelet's list of pods through the API server", &get(&path)?)
            .await?;
        Ok(list.items.into_iter().map(PodState::from).collect())
    }

    async fn mirror_pod(&self, name: &str) -> HostResult<Option<MirrorPod>> {
        let request = get(&format!("/api/v1/namespaces/kube-system/pods/{name}"))?;
        let pod = self.kubelet.json_opt(&format!("cannot read the pod kube-system/{name}"), &request).await?;
        Ok(pod.and_then(Pod::into_mirror))
    }

    async fn report_running(&self, _: &Permit, pod: &MirrorPod) -> HostResult<()> {
        let MirrorPod { name, resource_version, .. } = pod;
        let status = format!("/api/v1/namespaces/kube-system/pods/{name}/status");
        // The patch includes the `resourceVersion`, so it cannot overwrite a status that the
        // kubelet has written since the pod was read.
        let patch =
            json!({"metadata": {"resourceVersion": resource_version}, "status": {"phase": "Running"}});
        let request = merge_patch(&status, &patch)?;
        self.kubelet
            .if_unchanged(&format!("cannot set the phase of the pod kube-system/{name}"), &request)
            .await
    }

    async fn evict(&self, _: &Permit, pod: &PodState) -> HostResult<Eviction> {
        // During an upgrade, the API servers behind a load balancer can have different versions,
        // and any of them may get this request. So always try the newer API first. Use the older
        // API only if the server does not have the newer one.
        let mut answer = self.try_evict("policy/v1", pod).await;
        if matches!(&answer, Err(Refusal::Status(status)) if is_v1_eviction_unsupported(status)) {
            answer = self.try_evict("policy/v1beta1", pod).await;
        }
        let refusal = match answer {
            Ok(IgnoredAny) => return Ok(Eviction::Accepted),
            Err(refusal) => refusal,
        };
        if let Refusal::Status(status) = &refusal
            && let Some(eviction) = eviction::refused(status, pod)
        {
            return Ok(eviction);
        }
        Err(self.kubelet.error(&format!("cannot evict {}/{}", pod.namespace, pod.name), &refusal))
    }

    async fn delete_pod(&self, _: &Permit, pod: &PodState, grace: Option<Duration>) -> HostResult<()> {
        let PodState { namespace, name, uid, .. } = pod;
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
        // The uid precondition prevents the deletion of a newer pod with the same name.
        let options = json!({
            "apiVersion": "v1",
            "kind": "DeleteOptions",
            "preconditions": {"uid": uid},
            "gracePeriodSeconds": grace.map(|grace| grace.as_secs()),
        });
        let request = with_body(Method::DELETE, &path, "application/json", &options)?;
        self.kubelet.if_unchanged(&format!("cannot delete the pod {namespace}/{name}"), &request).await
    }

    async fn wait_for_pods_gone(&self, uids: &[String], limit: Duration) -> HostResult<Vec<String>> {
        let mut left = None;
        let decide = |seen: WatchUpdate<Pod>| {
            let there: Vec<String> = match seen {
                WatchUpdate::All(pods) => {
                    let there: BTreeSet<String> = pods.into_iter().map(|pod| pod.metadata.uid).collect();
                    uids.iter().filter(|uid| there.contains(*uid)).cloned().collect()
                }
                WatchUpdate::Gone(pod) => {
                    uids.iter().filter(|uid| **uid != pod.metadata.uid).cloned().collect()
                }
                WatchUpdate::Is(_) => return None,
            };
            left = Some(there.clone());
            (there.len() < uids.len()).then_some(there)
        };
        match watch(&self.kubelet, "cannot watch this node's pods", &self.own_pods(), limit, decide).await? {
            Ok(left) => Ok(left),
            Err(WatchFailure::Unasked(error)) if left.is_none() => Err(error),
            Err(_) => Ok(uids.to_vec()),
        }
    }

    async fn kubeadm_config_version(&self) -> HostResult<KubernetesVersion> {
        kubeadm_config::version(&self.kubeadm_config(self.best_access().await?).await?)
    }

    async fn etcd_pin(&self) -> HostResult<EtcdPin> {
        kubeadm_config::etcd_pin(&self.kubeadm_config(self.best_access().await?).await?)
    }

    async fn pin_etcd(&self, _: &Permit, tag: Option<&str>) -> HostResult<()> {
        let what = "cannot change the ConfigMap kubeadm-config";
        for _ in 0..CHANGE_ATTEMPTS {
            let map = self.kubeadm_config(&self.admin).await?;
            let Some(change) = kubeadm_config::pin_etcd(&map, tag)? else { return Ok(()) };
            let request = merge_patch(KUBEADM_CONFIG, &change)?;
            match self.admin.try_json::<IgnoredAny>(&request).await {
                Ok(_) => return Ok(()),
                // The `ConfigMap` was changed after it was read.
                Err(Refusal::Status(status)) if status.code == 409 => {}
                Err(refusal) => return Err(self.admin.error(what, &refusal)),
            }
        }
        Err(self.changed_by_others(what))
    }

    async fn config_map(&self, name: &str) -> HostResult<Option<String>> {
        let (access, request) = (self.best_access().await?, get(&format!("{CONFIG_MAPS}/{name}"))?);
        let map = access.json_opt(&format!("cannot read the ConfigMap {name}"), &request).await?;
        map.map(as_manifest).transpose()
    }

    async fn config_map_names(&self) -> HostResult<Vec<String>> {
        let what = "cannot list the ConfigMaps of kube-system";
        let list: List<Named> = self.best_access().await?.json(what, &get(CONFIG_MAPS)?).await?;
        Ok(list.items.into_iter().map(|map| map.metadata.name).collect())
    }

    async fn wait_for_leader(&self, component: &str, limit: Duration) -> HostResult<()> {
        let mut first: Option<LeaseSpec> = None;
        let decide = |seen: WatchUpdate<LeaderLease>| {
            let lease = seen.objects().into_iter().next()?;
            // Count a changed `renew_time` as a renewal only if the Lease has a holder. When a
            // scheduler shuts down, it also updates `renew_time`, but it clears the holder.
            let renewed = !lease.spec.holder_identity.is_empty()
                && first.as_ref().is_some_and(|first| first.renew_time != lease.spec.renew_time);
            first.get_or_insert(lease.spec);
            renewed.then_some(())
        };
        let what = format!("cannot watch the Lease of {component}");
        let lease = format!("{LEASES}?fieldSelector=metadata.name%3D{component}");
        let missed = match watch(&self.admin, &what, &lease, limit, decide).await? {
            Ok(()) => return Ok(()),
            Err(missed) => missed,
        };
        Err(HostError::Timeout {
            what: format!("a {component} to become the leader and renew its Lease in kube-system"),
            limit,
            seen: match (missed, first) {
                (WatchFailure::Unasked(error), _) => error.to_string(),
                (WatchFailure::Limit, Some(lease)) if lease.holder_identity.is_empty() => {
                    format!("the Lease has had no holder since {}", lease.renew_time)
                }
                (WatchFailure::Limit, Some(lease)) => {
                    format!(
                        "the holder {} last renewed the Lease at {}",
                        lease.holder_identity, lease.renew_time
                    )
                }
                (WatchFailure::Limit, None) => "the Lease does not exist".to_owned(),
            },
        })
    }

    async fn wait_for_kube_proxies(&self, few: u32, limit: Duration) -> HostResult<bool> {
        kube_proxies::wait(&self.admin, few, limit).await
    }

    async fn starting_kube_proxies(&self) -> HostResult<Vec<String>> {
        kube_proxies::starting(&self.admin).await
    }

    async fn wait_until_open(&self, limit: Duration) -> HostResult<bool> {
        let decide = |seen: WatchUpdate<Node>| seen.objects().iter().all(Node::is_uncordoned).then_some(());
        Ok(watch(&self.kubelet, "cannot watch the Node", &self.own_node(), limit, decide).await?.is_ok())
    }

    async fn cluster_dns(&self) -> HostResult<Option<Replicas>> {
        let list: List<Workload> =
            self.admin.json("cannot read the Deployment of the cluster's DNS", &get(CLUSTER_DNS)?).await?;
        let replicas = list.items.iter().map(Workload::replicas);
        Ok(replicas
            .reduce(|sum, one| Replicas { wanted: sum.wanted + one.wanted, ready: sum.ready + one.ready }))
    }

    async fn wait_for_own_api_server(&self, version: KubernetesVersion, limit: Duration) -> HostResult<()> {
        let access = self.admin.to_server(self.own_server().await?);
        let (ready, asked) = (get("/readyz")?, get("/version")?);
        let expected = version.to_string();
        let mut last = "the API server did not answer".to_owned();
        let asking = async {
            loop {
                let running = async {
                    let body = access.text(&ready).await?;
                    let version: Version = access.try_json(&asked).await?;
                    Ok((body, version.git_version))
                };
                match running.await {
                    Ok((body, version)) if body == "ok" && version == expected => return,
                    Ok((body, version)) => {
                        last = format!("the API server runs {version}, and /readyz answers {body}");
                    }
                    Err(Refusal::Status(status)) => last = error_text(&status),
                    Err(Refusal::Other(why)) => last = why,
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        let waited = tokio::time::timeout(limit, asking).await;
        waited.map_err(|_| HostError::Timeout {
            what: format!("the API server at {} to be ready with version {expected}", access.endpoint()),
            limit,
            seen: last,
        })
    }

    async fn own_api_server(&self) -> HostResult<OwnApiServer> {
        let address = self.own_server().await?;
        let unready = match self.admin.to_server(address.clone()).text(&get("/readyz")?).await {
            Ok(body) if body == "ok" => String::new(),
            Ok(body) => readyz::summarize_failed_checks(&body),
            Err(Refusal::Status(status)) => readyz::summarize_failed_checks(&error_text(&status)),
            Err(Refusal::Other(why)) => why,
        };
        Ok(OwnApiServer { address, unready })
    }

    async fn route_to_other_api_servers(&self) -> HostResult<Option<Route>> {
        api_servers::route(&self.admin, &self.own_server().await?).await
    }

    async fn deprecated_apis_in_use(&self) -> HostResult<Vec<(String, u16)>> {
        let own =
            if self.admin.is_given() { None } else { Some(self.admin.to_server(self.own_server().await?)) };
        let access = own.as_ref().unwrap_or(&self.admin);
        let what = "cannot find out which deprecated APIs are in use";
        let mut requested = BTreeSet::new();
        let add = |line: &str| {
            requested.extend(metrics::deprecated_api(line));
            Ok(true)
        };
        let found = access.lines_while(&get("/metrics")?, add).await;
        found.map_err(|refusal| access.error(what, &refusal))?;
        Ok(requested.into_iter().collect())
    }

    async fn unready_system_workloads(&self) -> HostResult<Vec<(String, Replicas)>> {
        let mut unready = Vec::new();
        for (kind, path) in SYSTEM_WORKLOADS {
            let read = self.collections.workloads(kind, path, |workload| workload.unready.clone()).await;
            let what = "cannot list the workloads of kube-system";
            unready.extend(read.map_err(|refusal| self.admin.error(what, &refusal))?);
        }
        Ok(unready)
    }

    async fn stored_objects(&self, collection: &str) -> HostResult<u32> {
        let what = format!("cannot list the objects in {collection}");
        let request = get(&format!("{collection}?limit=1"))?;
        let list: Option<List<IgnoredAny>> = self.admin.json_opt(&what, &request).await?;
        Ok(list.map_or(0, |list| u32::try_from(list.items.len()).unwrap_or(u32::MAX)))
    }

    async fn create_bootstrap_token(
        &self,
        _: &Idle,
        token: &BootstrapToken,
        node: &NodeName,
        ends_at_ms: u64,
    ) -> HostResult<()> {
        let request =
            with_body(Method::POST, SECRETS, "application/json", &secret_of(token, node, ends_at_ms))?;
        let made = self.admin.json::<IgnoredAny>("cannot create a bootstrap token", &request).await;
        made.map(drop)
    }

    async fn delete_node(&self, _: &Permit, node: &NodeName) -> HostResult<()> {
        let path = format!("/api/v1/nodes/{node}");
        let request = with_body(Method::DELETE, &path, "application/json", &json!({}))?;
        self.admin.json_opt::<IgnoredAny>(&format!("cannot delete the Node {node}"), &request).await.map(drop)
    }

    async fn workloads(&self) -> HostResult<WorkloadDescription> {
        let error = |what: &str| {
            let what = format!("cannot list the {what}");
            move |refusal: Refusal| self.admin.error(&what, &refusal)
        };
        let mut found = self.budgets().await.map_err(error("PodDisruptionBudgets"))?;
        let nodes = each(&self.admin, "/api/v1/nodes", PAGE, |node| found.add_node(node)).await;
        nodes.map_err(error("Nodes"))?;
        let mut count = 0;
        let pods = each_json(&self.admin, "/api/v1/pods", PAGE_OF_PODS, |pod, at_least| {
            found.add_pod(parse(pod)?);
            count = at_least;
            Ok(count <= MOST_PODS)
        });
        pods.await.map_err(error("pods"))?;
        if count > MOST_PODS {
            return Err(HostError::Malformed {
                what: "the cluster is too large for a forecast".to_owned(),
                why: format!(
                    "it has at least {count} pods, and the limit is {MOST_PODS}. Hint: Delete the pods that \
                     have finished"
                ),
            });
        }
        if found.asks_for_volumes() {
            let path = "/api/v1/persistentvolumes";
            let volumes = each(&self.admin, path, PAGE, |volume| found.add_volume(volume)).await;
            volumes.map_err(error("PersistentVolumes"))?;
        }
        let path = "/apis/apps/v1/deployments";
        let deployments = each(&self.admin, path, PAGE_OF_PODS, |one| found.add_deployment(&one)).await;
        deployments.map_err(error("Deployments"))?;
        Ok(found.description())
    }

    async fn pod_error(&self, health: &WorkloadHealth) -> Option<String> {
        pod_error::of(self, health).await
    }

    async fn workload_health(&self) -> HostResult<Vec<WorkloadHealth>> {
        let health = replicas::health(self).await;
        health.map_err(|refusal| self.admin.error("cannot list the workloads", &refusal))
    }

    async fn replicas(&self, wanted: &DescribeReplicas) -> HostResult<ReplicaDescription> {
        let described = replicas::describe(self, wanted).await;
        described.map_err(|refusal| self.admin.error("cannot list the pods of the workloads", &refusal))
    }

    async fn detach_pod(&self, deployment: &WorkloadName, pod: &Replica) -> HostResult<()> {
        detached::detach(&self.admin, deployment, pod).await
    }

    async fn reattach_pods(&self, nodes: &[String], only: Option<&str>) -> HostResult<()> {
        detached::reattach(&self.admin, nodes, only).await
    }

    async fn kured_locks(&self) -> HostResult<Vec<KuredLock>> {
        kured::locks(self).await
    }

    async fn hold_kured_locks(&self, hold: bool) -> HostResult<()> {
        kured::hold(self, hold).await
    }

    async fn mark_not_raised(&self, nodes: &BTreeSet<NodeName>) -> HostResult<Marked> {
        let wanted: BTreeSet<&str> = nodes.iter().map(NodeName::as_str).collect();
        let read = self.collections.nodes(|node| {
            let is = wanted.contains(node.taints.name());
            node.taints.patch(is).map(|_| (node.taints.clone(), is))
        });
        let differing = read.await.map_err(|refusal| self.admin.error("cannot list the Nodes", &refusal))?;
        let at_once = 1 + differing.len() / TAINTED_IN_A_ROW;
        let change = |(node, is): (Taints, bool)| async move {
            (node.name().to_owned(), is, self.mark(node, is).await)
        };
        let mut changes = stream::iter(differing).map(change).buffered(at_once);
        let (mut marked, mut failure) = (Marked::default(), None);
        while let Some((name, is, result)) = changes.next().await {
            match result {
                Ok(()) => (if is { &mut marked.added } else { &mut marked.removed }).push(name),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(marked), Err)
    }
}

impl RealKube {
    /// Reads all `PodDisruptionBudget`s from policy/v1, or from policy/v1beta1 if the API server
    /// does not have policy/v1.
    async fn budgets(&self) -> Result<DrainForecastInput, Refusal> {
        let [newer, older] = BUDGETS;
        let mut found = DrainForecastInput::default();
        match each(&self.admin, newer, PAGE, |budget| found.add_budget(budget, true)).await {
            Err(Refusal::Status(status)) if status.code == 404 => {
                let mut found = DrainForecastInput::default();
                each(&self.admin, older, PAGE, |budget| found.add_budget(budget, false)).await?;
                Ok(found)
            }
            read => read.map(|()| found),
        }
    }

    /// Adds Liftlock's taint to a Node if the argument `is` is true. Otherwise removes the taint.
    /// `node` is the Node's last known state.
    async fn mark(&self, mut node: Taints, is: bool) -> HostResult<()> {
        let path = format!("/api/v1/nodes/{}", node.name());
        let what = format!("cannot change the taints of the Node {}", node.name());
        for _ in 0..CHANGE_ATTEMPTS {
            let Some(change) = node.patch(is) else { return Ok(()) };
            let request = merge_patch(&path, &change)?;
            match self.admin.try_json::<IgnoredAny>(&request).await {
                Ok(_) => return Ok(()),
                Err(Refusal::Status(status)) if status.code == 404 => return Ok(()),
                // The Node was changed after it was read.
                Err(Refusal::Status(status)) if status.code == 409 => {
                    node = self.admin.json(&what, &get(&path)?).await?;
                }
                Err(refusal) => return Err(self.admin.error(&what, &refusal)),
            }
        }
        Err(self.changed_by_others(&what))
    }

    fn changed_by_others(&self, what: &str) -> HostError {
        let why = format!(
            "the agent tried {CHANGE_ATTEMPTS} times to update the object, but each time \
            another client had changed it first"
        );
        HostError::Api { what: what.to_owned(), endpoint: self.admin.endpoint(), why, transient: true }
    }

    async fn patch_node(&self, what: &str, patch: &Value) -> HostResult<()> {
        let node = format!("/api/v1/nodes/{}", self.node);
        let request = merge_patch(&node, patch)?;
        self.kubelet.json::<IgnoredAny>(what, &request).await.map(drop)
    }

    async fn try_evict(&self, api_version: &str, pod: &PodState) -> Result<IgnoredAny, Refusal> {
        let PodState { namespace, name, uid, .. } = pod;
        let eviction = json!({
            "apiVersion": api_version,
            "kind": "Eviction",
            "metadata": {"name": name, "namespace": namespace},
            // The uid precondition prevents the eviction of a newer pod with the same name.
            "deleteOptions": {"preconditions": {"uid": uid}},
        });
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction");
        let request = with_body(Method::POST, &path, "application/json", &eviction)
            .map_err(|error| Refusal::Other(error.to_string()))?;
        self.kubelet.try_json(&request).await
    }

    /// The address of this node's own API server, not of a load balancer.
    async fn own_server(&self) -> HostResult<String> {
        let path = self.layout.manifests().join("kube-apiserver.yaml");
        let manifest = match &self.files {
            Some(files) => files.read(&path).await?,
            None => None,
        };
        let Some(manifest) = manifest else {
            return Err(HostError::Malformed {
                what: format!("cannot read the manifest {path}"),
                why: "the file is missing. Note: An interrupted `kubeadm upgrade` can cause this. \
                      Hint: Restore the newest copy of the file from kubeadm's backups in \
                      /etc/kubernetes/tmp"
                    .to_owned(),
            });
        };
        own_server(&StaticPod::parse("kube-apiserver", &manifest)?)
    }
}

/// Builds the Secret for a bootstrap token, with which a machine can join the cluster. The token
/// authenticates as a member of kubeadm's group for new nodes.
fn secret_of(token: &BootstrapToken, node: &NodeName, ends_at_ms: u64) -> Value {
    let ends = i64::try_from(ends_at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": format!("bootstrap-token-{}", token.id), "namespace": "kube-system"},
        "stringData": {
            "description": format!("Liftlock created this token so that {node} can join the cluster"),
            "token-id": token.id,
            "token-secret": token.secret.expose_secret(),
            "expiration": ends.unwrap_or_default().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
            "usage-bootstrap-authentication": "true",
            "usage-bootstrap-signing": "true",
            "auth-extra-groups": "system:bootstrappers:kubeadm:default-node-token",
        },
    })
}

fn own_server(pod: &StaticPod) -> HostResult<String> {
    let address = pod.required("advertise-address")?;
    let port = pod.flag("secure-port").unwrap_or("6443");
    // IPv6 addresses contain colons and need brackets.
    Ok(if address.contains(':') {
        format!("https://[{address}]:{port}")
    } else {
        format!("https://{address}:{port}")
    })
}

/// The Lease that the leading kube-controller-manager or kube-scheduler renews.
#[derive(Clone, Deserialize)]
struct LeaderLease {
    spec: LeaseSpec,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LeaseSpec {
    holder_identity: String,
    renew_time: String,
}

#[derive(Deserialize)]
struct Named {
    metadata: ObjectMeta,
}

/// Converts an object to YAML for `kubectl replace`, without the fields that only the API server
/// may set.
fn as_manifest(mut object: Value) -> HostResult<String> {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        for field in ["managedFields", "resourceVersion", "uid", "creationTimestamp", "selfLink"] {
            metadata.remove(field);
        }
    }
    serde_saphyr::to_string(&object).map_err(|error| HostError::Malformed {
        what: "cannot convert a ConfigMap to YAML".to_owned(),
        why: error.to_string(),
    })
}

fn get(path: &str) -> HostResult<Request<Vec<u8>>> {
    Request::get(path).body(Vec::new()).map_err(|error| malformed_request(path, &error))
}

fn merge_patch(path: &str, change: &Value) -> HostResult<Request<Vec<u8>>> {
    with_body(Method::PATCH, path, "application/merge-patch+json", change)
}

fn with_body(method: Method, path: &str, kind: &str, body: &Value) -> HostResult<Request<Vec<u8>>> {
    Request::builder()
        .method(method)
        .uri(path)
        .header(header::CONTENT_TYPE, kind)
        .body(body.to_string().into_bytes())
        .map_err(|error| malformed_request(path, &error))
}

fn malformed_request(path: &str, error: &http::Error) -> HostError {
    HostError::Malformed { what: format!("cannot build the API request for {path}"), why: error.to_string() }
}
