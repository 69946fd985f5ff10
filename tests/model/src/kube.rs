//! Simulates the Kubernetes API.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_host::BootstrapToken;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    BalancedService, EtcdPin, Eviction, HostError, HostResult, Kube, Marked, MirrorPod, NodeCondition,
    NodeState, OwnApiServer, PodState, Replicas, Route,
};
use liftlock_agent_node::addons::difference::without_generated_fields;
use liftlock_proto::name::{NodeName, PlanId};
use liftlock_proto::v1::{DescribeReplicas, KuredLock, Replica, ReplicaDescription, WorkloadDescription};
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workload::{EXCLUDE_FROM_LOAD_BALANCERS, WorkloadHealth, WorkloadName};
use secrecy::ExposeSecret;
use serde_json::json;

use super::cluster::{NodeObject, Pin};
use super::node::{NodeTwin, refusal};
use super::world::World;
use crate::rules::addons::config_map;
use crate::rules::manifest::kubelet_config;
use crate::rules::release::Release;

const API: &str = "https://cluster:6443";

pub(super) fn away(what: &str) -> HostError {
    refusal(what, API, "connection refused", true)
}

impl NodeTwin {
    fn ask<T>(&self, what: &str, look: impl FnOnce(&mut World) -> Option<T>) -> HostResult<T> {
        let seen = self.world(|world| if world.api_is_up() { Ok(look(world)) } else { Err(away(what)) })?;
        seen.ok_or_else(|| refusal(what, API, "not found", false))
    }

    async fn api_write<T>(&self, what: &str, change: impl FnOnce(&mut World) -> Option<T>) -> HostResult<T> {
        self.ask(what, |_| Some(()))?;
        let changed = self.change(what, || away(what), change).await?;
        changed.ok_or_else(|| away(what))
    }

    async fn api_write_node(
        &self,
        what: &str,
        name: &str,
        change: impl FnOnce(&mut NodeObject),
    ) -> HostResult<()> {
        self.api_write(what, |world| world.cluster.nodes.get_mut(name).map(change)).await
    }
}

/// The address of the API server on this control plane node. The node's kubelet connects to this
/// address.
pub(super) fn api_server(node: &str) -> String {
    format!("https://{node}:6443")
}

/// Returns all pods on a node, including mirror pods, with the fields that a drain needs.
fn pods_on(world: &World, node: &str) -> Vec<PodState> {
    let bound = world.cluster.pods.values().filter(|pod| pod.node.as_deref() == Some(node));
    let mirrors =
        world.machine(node).into_iter().flat_map(|machine| machine.containers.keys()).map(|name| PodState {
            namespace: "kube-system".to_owned(),
            name: format!("{name}-{node}"),
            uid: format!("mirror-{name}-{node}"),
            controller: Some("Node".to_owned()),
            mirror: true,
            ..PodState::default()
        });
    bound.map(|pod| pod.state.clone()).chain(mirrors).collect()
}

#[async_trait]
impl Kube for NodeTwin {
    async fn node(&self) -> HostResult<NodeState> {
        self.ask("cannot read the Node", |world| world.cluster.node_state(&self.name))
    }

    async fn has_node(&self) -> HostResult<bool> {
        self.ask("cannot look for the Node", |world| Some(world.cluster.nodes.contains_key(&self.name)))
    }

    async fn nodes(&self) -> HostResult<Vec<NodeState>> {
        self.ask("cannot list Nodes", |world| {
            world.cluster.nodes.keys().map(|name| world.cluster.node_state(name)).collect()
        })
    }

    async fn wait_for_node(&self, condition: NodeCondition, limit: Duration) -> HostResult<NodeState> {
        let wanted = condition.kubelet_version.map(|version| version.to_string());
        let seen = self
            .wait(limit, |world| {
                let node = world.api_is_up().then(|| world.cluster.node_state(&self.name)).flatten();
                node.filter(|node| {
                    node.ready && wanted.as_ref().is_none_or(|wanted| node.kubelet_version == *wanted)
                })
            })
            .await;
        seen.ok_or_else(|| HostError::Timeout {
            what: format!("{} to be Ready at {wanted:?}", self.name),
            limit,
            seen: self.world(|world| format!("{:?}", world.cluster.node_state(&self.name))),
        })
    }

    async fn cordon(&self, _: &Permit, plan: &PlanId) -> HostResult<()> {
        self.api_write_node("cordon", &self.name, |node| {
            node.unschedulable = true;
            node.cordoned_by = Some(plan.to_string());
        })
        .await
    }

    async fn balanced_services(&self) -> HostResult<Vec<BalancedService>> {
        self.ask("cannot list the Services", |world| {
            Some(world.cluster.has_load_balancer.then(BalancedService::default).into_iter().collect())
        })
    }

    async fn leave_load_balancers(&self, _: &Permit) -> HostResult<()> {
        self.api_write_node("leave the load balancers", &self.name, |node| {
            node.labels.insert(EXCLUDE_FROM_LOAD_BALANCERS.to_owned(), "liftlock".to_owned());
        })
        .await
    }

    async fn uncordon(&self, _: &Permit) -> HostResult<()> {
        self.api_write_node("uncordon", &self.name, |node| {
            node.unschedulable = false;
            node.cordoned_by = None;
            node.labels.remove(EXCLUDE_FROM_LOAD_BALANCERS);
        })
        .await?;
        self.world(World::place_pods);
        Ok(())
    }

    async fn name_cri_socket(&self, _: &Permit, socket: &str) -> HostResult<()> {
        self.api_write_node("name the CRI socket", &self.name, |node| {
            node.cri_socket = Some(socket.to_owned());
        })
        .await
    }

    async fn pods(&self) -> HostResult<Vec<PodState>> {
        self.ask("cannot list pods", |world| Some(pods_on(world, &self.name)))
    }

    async fn pods_of_kubelet(&self) -> HostResult<Vec<PodState>> {
        let wanted = self.ask("cannot ask the kubelet for its pods", |world| {
            let machine = world.machine(&self.name)?;
            Some(machine.wanted_static_pods())
        })?;
        let of = |(component, uid): (&str, String)| PodState {
            namespace: "kube-system".to_owned(),
            name: format!("{component}-{}", self.name),
            uid,
            ..PodState::default()
        };
        let pods = wanted.ok_or_else(|| away("cannot ask the kubelet for its pods"))?;
        Ok(pods.into_iter().map(of).collect())
    }

    async fn mirror_pod(&self, name: &str) -> HostResult<Option<MirrorPod>> {
        let mirror = |world: &World| {
            let component = name.strip_suffix(&format!("-{}", self.name))?;
            let machine = world.machine(&self.name)?;
            let container = machine.containers.get(component)?;
            (world.now() >= machine.has_mirror_pods_from).then(|| MirrorPod {
                name: name.to_owned(),
                resource_version: String::new(),
                static_uid: container.pod_uid(),
                containers: vec![component.to_owned()],
                pending: world.now() < container.pending_until,
                seen_by_kubelet: world.now() >= machine.watches_pods_from,
            })
        };
        self.ask("cannot read the mirror pod", |world| Some(mirror(world)))
    }

    async fn report_running(&self, _: &Permit, pod: &MirrorPod) -> HostResult<()> {
        self.api_write(&format!("set kube-system/{} to Running", pod.name), |world| {
            let containers = world.machine_mut(&self.name)?.containers.values_mut();
            for container in containers.filter(|container| container.pod_uid() == pod.static_uid) {
                container.pending_until = Duration::ZERO;
            }
            Some(())
        })
        .await
    }

    async fn evict(&self, _: &Permit, pod: &PodState) -> HostResult<Eviction> {
        let what = format!("evict {}/{}", pod.namespace, pod.name);
        self.ask(&what, |_| Some(()))?;
        if let Some(message) = self.world(|world| world.cluster.blocked(&pod.uid)) {
            return Ok(Eviction::Blocked { message });
        }
        self.api_write(&what, |world| {
            world.end_pod(&pod.uid);
            Some(Eviction::Accepted)
        })
        .await
    }

    async fn delete_pod(&self, _: &Permit, pod: &PodState, _: Option<Duration>) -> HostResult<()> {
        self.api_write(&format!("delete {}/{}", pod.namespace, pod.name), |world| {
            if pod.mirror {
                world.look_at_static_pod(&self.name, &pod.name);
            } else {
                world.end_pod(&pod.uid);
            }
            Some(())
        })
        .await
    }

    async fn wait_for_pods_gone(&self, uids: &[String], limit: Duration) -> HostResult<Vec<String>> {
        let left = |world: &World| -> Vec<String> {
            let pods = pods_on(world, &self.name);
            uids.iter().filter(|uid| pods.iter().any(|pod| pod.uid == **uid)).cloned().collect()
        };
        self.wait(limit, |world| Some(left(world)).filter(|left| left.len() < uids.len())).await;
        Ok(self.world(|world| left(world)))
    }

    async fn kubeadm_config_version(&self) -> HostResult<KubernetesVersion> {
        self.ask("cannot read kubeadm-config", |world| Some(world.cluster.version))
    }

    async fn etcd_pin(&self) -> HostResult<EtcdPin> {
        self.ask("cannot read kubeadm-config", |world| {
            let Pin { image_tag, replaced_by } = world.cluster.etcd_pin.clone();
            let registry = Release(world.cluster.version).registry().to_owned();
            Some(EtcdPin { registry, image_tag, replaced_by })
        })
    }

    async fn pin_etcd(&self, _: &Permit, tag: Option<&str>) -> HostResult<()> {
        if self.etcd_pin().await?.replaced_by.as_deref() == tag {
            return Ok(());
        }
        self.api_write(&format!("name etcd {tag:?} in kubeadm-config"), |world| {
            world.cluster.etcd_pin.replaced_by = tag.map(str::to_owned);
            Some(())
        })
        .await
    }

    async fn config_map(&self, name: &str) -> HostResult<Option<String>> {
        let names = self.config_map_names().await?;
        self.ask("cannot read a ConfigMap", |world| {
            let cluster = &world.cluster;
            let map = match name {
                "kubeadm-config" => json!({"data": {"ClusterConfiguration": cluster.configuration()}}),
                "kubelet-config" => json!({"data": {"kubelet": kubelet_config(Release(cluster.version))}}),
                _ => {
                    let stored = cluster.stored.get(&config_map(name)).cloned();
                    stored.map_or_else(|| json!({"data": {"of": name}}), without_generated_fields)
                }
            };
            Some(names.iter().any(|known| known == name).then(|| map.to_string()))
        })
    }

    async fn config_map_names(&self) -> HostResult<Vec<String>> {
        let names = [
            "coredns",
            "extension-apiserver-authentication",
            "kube-proxy",
            "kubeadm-config",
            "kubelet-config",
        ];
        self.ask("cannot list ConfigMaps", |_| Some(names.map(str::to_owned).to_vec()))
    }

    async fn wait_for_leader(&self, component: &str, limit: Duration) -> HostResult<()> {
        let seen = self.wait(limit, |world| world.is_led_at(component, world.now()).then_some(()));
        seen.await.ok_or_else(|| HostError::Timeout {
            what: format!("a {component} to lead"),
            limit,
            seen: "none".to_owned(),
        })
    }

    async fn wait_for_kube_proxies(&self, _few: u32, limit: Duration) -> HostResult<bool> {
        self.ask("cannot watch the DaemonSet kube-proxy", |_| Some(()))?;
        let replaced = |world: &mut World| (world.now() >= world.kube_proxies_roll_until).then_some(());
        Ok(self.wait(limit, replaced).await.is_some())
    }

    async fn wait_until_open(&self, _limit: Duration) -> HostResult<bool> {
        self.ask("cannot watch the Node", |_| Some(true))
    }

    async fn cluster_dns(&self) -> HostResult<Option<Replicas>> {
        self.ask("cannot read the Deployment of the cluster's DNS", |world| Some(world.cluster.dns))
    }

    async fn wait_for_own_api_server(&self, version: KubernetesVersion, limit: Duration) -> HostResult<()> {
        let tag = format!(":{version}");
        let seen = self
            .wait(limit, |world| {
                let machine = world.machine(&self.name)?;
                let image = &machine.containers.get("kube-apiserver")?.image;
                (image.ends_with(&tag) && world.api_is_up()).then_some(())
            })
            .await;
        seen.ok_or_else(|| HostError::Timeout {
            what: format!("the API server of {} to answer with {version}", self.name),
            limit,
            seen: "no answer".to_owned(),
        })
    }

    async fn own_api_server(&self) -> HostResult<OwnApiServer> {
        let runs = self.machine(|machine| machine.containers.contains_key("kube-apiserver"))?;
        let ready = runs && self.world(|world| world.api_is_up());
        let unready = if ready { String::new() } else { "connection refused".to_owned() };
        Ok(OwnApiServer { address: api_server(&self.name), unready })
    }

    async fn route_to_other_api_servers(&self) -> HostResult<Option<Route>> {
        self.ask("cannot list the API servers", |world| {
            let address = |number: u8| ([192, 0, 2, number], 6443).into();
            let others =
                world.machines().filter(|other| other.name != self.name && other.runs("kube-apiserver"));
            let others: Vec<_> = (2..).zip(others).map(|(number, _)| address(number)).collect();
            Some((!others.is_empty()).then(|| Route { own: address(1), bound: None, others }))
        })
    }

    async fn deprecated_apis_in_use(&self) -> HostResult<Vec<(String, u16)>> {
        self.ask("cannot read which APIs are in use", |_| Some(Vec::new()))
    }

    async fn starting_kube_proxies(&self) -> HostResult<Vec<String>> {
        self.ask("cannot list the pods of kube-proxy", |_| Some(Vec::new()))
    }

    async fn unready_system_workloads(&self) -> HostResult<Vec<(String, Replicas)>> {
        self.ask("cannot list the workloads of kube-system", |_| Some(Vec::new()))
    }

    async fn stored_objects(&self, _collection: &str) -> HostResult<u32> {
        self.ask("cannot list the stored objects", |_| Some(0))
    }

    async fn create_bootstrap_token(
        &self,
        _: &Idle,
        token: &BootstrapToken,
        _: &NodeName,
        _: u64,
    ) -> HostResult<()> {
        self.ask("cannot make a bootstrap token", |world| {
            world.cluster.tokens.push(token.whole().expose_secret().to_owned());
            Some(())
        })
    }

    async fn delete_node(&self, _: &Permit, node: &NodeName) -> HostResult<()> {
        self.api_write("delete a Node", |world| {
            world.cluster.nodes.remove(node.as_str());
            world.cluster.pods.retain(|_, pod| pod.node.as_deref() != Some(node.as_str()));
            Some(())
        })
        .await
    }

    async fn workloads(&self) -> HostResult<WorkloadDescription> {
        self.ask("cannot list the pods", |_| Some(WorkloadDescription::default()))
    }

    async fn workload_health(&self) -> HostResult<Vec<WorkloadHealth>> {
        self.ask("cannot list the workloads", |world| Some(world.cluster.health()))
    }

    async fn replicas(&self, wanted: &DescribeReplicas) -> HostResult<ReplicaDescription> {
        self.ask("cannot list the pods of the workloads", |world| Some(world.cluster.replicas(wanted)))
    }

    async fn detach_pod(&self, _: &WorkloadName, pod: &Replica) -> HostResult<()> {
        if self
            .world(|world| world.cluster.nodes.get(&pod.node).is_none_or(|node| node.cordoned_by.is_none()))
        {
            return Err(refusal("cannot detach a pod", API, "Liftlock has not cordoned its node", false));
        }
        self.api_write(&format!("mark {} as detached", pod.name), |world| {
            let pod = world.cluster.pods.get_mut(&pod.uid)?;
            pod.detached = true;
            let old = pod.clone();
            world.replace_pod(old);
            Some(())
        })
        .await
    }

    async fn reattach_pods(&self, nodes: &[String], only: Option<&str>) -> HostResult<()> {
        let uids: Vec<String> = self.ask("cannot list pods", |world| {
            let detached = world.cluster.pods.values().filter(|pod| pod.detached && !pod.state.terminating);
            let there = detached.filter(|pod| pod.node.as_ref().is_some_and(|node| nodes.contains(node)));
            Some(there.map(|pod| pod.state.uid.clone()).collect())
        })?;
        for uid in uids.into_iter().filter(|uid| only.is_none_or(|only| only == uid)) {
            self.api_write(&format!("mark {uid} as attached"), |world| world.cluster.reattach(&uid)).await?;
        }
        Ok(())
    }

    async fn kured_locks(&self) -> HostResult<Vec<KuredLock>> {
        let lock = |held: bool| KuredLock {
            daemon_set: "kube-system/kured".to_owned(),
            holders: Vec::new(),
            has_room: !held,
        };
        self.ask("cannot list DaemonSets", |world| {
            Some(world.cluster.kured_lock.map(lock).into_iter().collect())
        })
    }

    async fn hold_kured_locks(&self, hold: bool) -> HostResult<()> {
        if self.ask("cannot list DaemonSets", |world| Some(world.cluster.kured_lock))? == Some(!hold) {
            self.api_write(&format!("mark kured as locked: {hold}"), |world| {
                world.cluster.kured_lock.replace(hold)
            })
            .await?;
        }
        Ok(())
    }

    async fn mark_not_raised(&self, nodes: &BTreeSet<NodeName>) -> HostResult<Marked> {
        let wanted = |name: &str| nodes.iter().any(|node| node.as_str() == name);
        let differing: Vec<String> = self.ask("cannot list Nodes", |world| {
            let nodes = world.cluster.nodes.iter().filter(|(name, node)| node.not_raised != wanted(name));
            Some(nodes.map(|(name, _)| name.clone()).collect())
        })?;
        let mut marked = Marked::default();
        for name in differing {
            let is = wanted(&name);
            let what = format!("mark {name} as not upgraded: {is}");
            self.api_write_node(&what, &name, |node| node.not_raised = is).await?;
            (if is { &mut marked.added } else { &mut marked.removed }).push(name);
        }
        Ok(marked)
    }
}
