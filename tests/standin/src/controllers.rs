//! The controllers and the scheduler of a simulated cluster. They maintain the desired number of
//! replicas for each workload.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::api::eviction::{condition, count, is_ready, is_terminating, selects};
use crate::kubelet::status;
use crate::objects::{Key, Objects, text};

/// A simplified Deployment. It has only the fields that a drain needs.
#[derive(Debug, Clone)]
pub struct Workload {
    /// The workload's name. It is also the value of each pod's `app` label, and the name of each
    /// pod's container.
    pub name: String,
    /// The workload's namespace.
    pub namespace: String,
    /// How many pods the workload has.
    pub replicas: usize,
    /// The image of the pods.
    pub image: String,
    /// Whether the pods may run on control planes.
    pub on_control_planes: bool,
}

/// How often a leader renews its Lease. A real leader does this every 2 s
/// (`--leader-elect-retry-period`).
const RENEWAL: Duration = Duration::from_millis(100);

/// The delay between the end of an API outage and the restart of the controller manager and the
/// scheduler. On a real cluster the delay is about 30 s, because the kubelet does not restart an
/// exited container at once.
const BACK_OFF: Duration = Duration::from_millis(300);

/// The components that elect a leader, each with its own Lease.
const LEADERS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

/// The state of the controllers.
#[derive(Debug, Default)]
pub struct Controllers {
    renewed: Option<Instant>,
    /// Whether the API became unavailable after the controller manager and the scheduler had
    /// elected their leaders.
    api_was_away: bool,
    /// The time at which the controller manager and the scheduler start again.
    starts_at: Option<Instant>,
    workloads: Vec<Workload>,
    /// The workloads whose new pods do not become ready yet.
    pub starting_slowly: BTreeSet<String>,
    created: u64,
    lowest: Vec<(String, usize)>,
}

impl Controllers {
    /// Adds a workload.
    pub fn add(&mut self, workload: Workload) {
        self.workloads.push(workload);
    }

    /// The lowest number of ready pods that a workload has had. Counting starts when all of its
    /// pods are ready for the first time.
    pub fn lowest_ready(&self, workload: &str) -> Option<usize> {
        self.lowest.iter().find(|(name, _)| name == workload).map(|(_, lowest)| *lowest)
    }

    /// The number of workloads.
    pub fn workloads(&self) -> usize {
        self.workloads.len()
    }

    /// Creates missing pods, binds pending ones, and updates the status of the disruption budgets.
    pub fn sync(&mut self, objects: &Objects) {
        for workload in &self.workloads {
            let selector = json!({"app": workload.name});
            let pods: Vec<Value> = objects
                .list("pods", Some(&workload.namespace))
                .into_iter()
                .filter(|pod| selects(Some(&selector), pod))
                .collect();
            let ready = pods.iter().filter(|pod| is_ready(pod) && !is_terminating(pod)).count();
            match self.lowest.iter_mut().find(|(name, _)| *name == workload.name) {
                Some((_, lowest)) => *lowest = ready.min(*lowest),
                None if ready == workload.replicas => self.lowest.push((workload.name.clone(), ready)),
                None => {}
            }
            let is_owned = |pod: &&Value| text(pod, "/metadata/labels/pod-template-hash").is_some();
            let mut alive: Vec<&Value> =
                pods.iter().filter(is_owned).filter(|pod| !is_terminating(pod)).collect();
            alive.sort_by_key(|pod| !is_ready(pod));
            for surplus in alive.iter().skip(workload.replicas) {
                objects.remove(&Key::of("pods", surplus));
            }
            let alive = alive.len();
            let is_slow = self.starting_slowly.contains(&workload.name);
            for _ in alive..workload.replicas {
                self.created += 1;
                let name = format!("{}-66d5f5c67f-{:05x}", workload.name, self.created);
                let mut pod = pod_of(workload);
                // The kubelet makes only pods in the phase `Pending` ready.
                if is_slow {
                    pod["status"]["phase"] = json!("Running");
                }
                objects.put(&Key::new("pods", &workload.namespace, &name), pod);
            }
            for pod in pods.iter().filter(|pod| !is_slow && !is_ready(pod)) {
                objects.update(&Key::of("pods", pod), |pod| {
                    if !is_ready(pod) {
                        pod["status"]["phase"] = json!("Pending");
                    }
                });
            }
            // kubeadm's add-ons have their own objects.
            if workload.namespace != "kube-system" {
                put_deployment(objects, workload, ready);
            }
        }
        schedule(objects);
        count_budgets(objects);
    }

    /// Simulates the leader election of the controller manager and the scheduler: a running pod of
    /// each component renews the component's Lease. Both components exit during an outage of the
    /// API. They start again [`BACK_OFF`] after the outage.
    pub fn lead(&mut self, objects: &Objects, api: bool) {
        if !api {
            self.api_was_away = self.renewed.is_some();
            return;
        }
        if std::mem::take(&mut self.api_was_away) {
            for component in LEADERS {
                hold(objects, component, "");
            }
            self.starts_at = Some(Instant::now() + BACK_OFF);
        }
        if self.starts_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        if self.renewed.is_some_and(|renewed| renewed.elapsed() < RENEWAL) {
            return;
        }
        let pods = objects.list("pods", Some("kube-system"));
        for component in LEADERS {
            let leader = pods
                .iter()
                .filter(|pod| is_ready(pod))
                .find_map(|pod| text(pod, "/metadata/name")?.strip_prefix(component)?.strip_prefix('-'));
            if let Some(node) = leader {
                hold(objects, component, node);
                self.renewed = Some(Instant::now());
            }
        }
    }
}

/// Writes the leader-election Lease of a control-plane component. `holder` is empty if the
/// component has stopped.
fn hold(objects: &Objects, component: &str, holder: &str) {
    let spec = json!({"holderIdentity": holder, "renewTime": jiff::Timestamp::now().to_string()});
    let lease = json!({"kind": "Lease", "apiVersion": "coordination.k8s.io/v1", "spec": spec});
    objects.put(&Key::new("leases", "kube-system", component), lease);
}

/// Updates the number of allowed disruptions in each budget's status, as the disruption controller
/// does.
pub fn count_budgets(objects: &Objects) {
    for budget in objects.list("poddisruptionbudgets", None) {
        let (needed, healthy, expected) = count(objects, &budget);
        let status = json!({
            "currentHealthy": healthy, "desiredHealthy": needed, "expectedPods": expected,
            "disruptionsAllowed": healthy.saturating_sub(needed),
        });
        objects.update(&Key::of("poddisruptionbudgets", &budget), |budget| budget["status"] = status);
    }
}

fn put_deployment(objects: &Objects, workload: &Workload, ready: usize) {
    let key = Key::new("deployments", &workload.namespace, &workload.name);
    let status = json!({"readyReplicas": ready, "updatedReplicas": workload.replicas});
    if objects.update(&key, |deployment| deployment["status"] = status.clone()).is_none() {
        let spec = json!({
            "replicas": workload.replicas, "selector": {"matchLabels": {"app": workload.name}},
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%"}},
        });
        objects.put(
            &key,
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec, "status": status}),
        );
    }
}

fn pod_of(workload: &Workload) -> Value {
    let mut pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "labels": {"app": workload.name, "pod-template-hash": "66d5f5c67f"},
            "ownerReferences": [{
                "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": format!("{}-66d5f5c67f", workload.name),
                "uid": workload.name, "controller": true, "blockOwnerDeletion": true,
            }],
        },
        "spec": {"containers": [{"name": workload.name, "image": workload.image}]},
        "status": status(false),
    });
    if workload.on_control_planes {
        let roles = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
        let tolerations: Vec<Value> =
            roles.iter().map(|role| json!({"key": role, "effect": "NoSchedule"})).collect();
        pod["spec"]["tolerations"] = json!(tolerations);
    }
    pod
}

/// Binds each pending pod to a node that accepts it. Prefers nodes without a `PreferNoSchedule`
/// taint, and among these the node with the fewest pods.
fn schedule(objects: &Objects) {
    let nodes = objects.list("nodes", None);
    for pod in objects.list("pods", None) {
        if text(&pod, "/spec/nodeName").is_some() || is_terminating(&pod) {
            continue;
        }
        let load = |node: &Value| {
            let name = text(node, "/metadata/name");
            objects.list("pods", None).iter().filter(|pod| text(pod, "/spec/nodeName") == name).count()
        };
        let has_taint = |node: &Value, prefer: bool| {
            let taints = node.pointer("/spec/taints").and_then(Value::as_array);
            taints.into_iter().flatten().any(|taint| (taint["effect"] == "PreferNoSchedule") == prefer)
        };
        let takes = |node: &&Value| {
            let tolerates = pod.pointer("/spec/tolerations").is_some();
            condition(node, "Ready")
                && node.pointer("/spec/unschedulable") != Some(&json!(true))
                && (tolerates || !has_taint(node, false))
        };
        let best = nodes.iter().filter(takes).min_by_key(|node| (has_taint(node, true), load(node)));
        if let Some(node) = best.and_then(|node| text(node, "/metadata/name")) {
            objects.update(&Key::of("pods", &pod), |pod| {
                pod["spec"]["nodeName"] = json!(node);
                pod["status"]["conditions"] = status(false)["conditions"].take();
            });
        } else {
            let no_node = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
            objects.update(&Key::of("pods", &pod), |pod| pod["status"]["conditions"] = json!([no_node]));
        }
    }
}
