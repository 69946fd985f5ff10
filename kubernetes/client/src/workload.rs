//! Counts how many pods a workload should have, and how many of its pods are ready and use the
//! current pod template.

use liftlock_agent_host::Replicas;
use liftlock_proto::v1::NewPodFirst;
use liftlock_proto::workload::{NEW_POD_FIRST, WorkloadHealth, WorkloadName};
use serde::Deserialize;
use serde_json::Value;

use super::objects::{Condition, ObjectMeta, PodSpec};
use super::selector::Selector;

/// An object of the API group `apps`, with its pod counts. A `DaemonSet` has other count fields than
/// the other kinds. The API server omits a count that is zero, except for `spec.replicas`.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Workload {
    metadata: ObjectMeta,
    spec: Spec,
    status: Status,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    replicas: u32,
    update_strategy: Strategy,
    /// Only a Deployment has this field.
    strategy: Value,
    selector: Selector,
    template: Template,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Template {
    spec: PodSpec,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Strategy {
    r#type: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    observed_generation: i64,
    ready_replicas: u32,
    updated_replicas: u32,
    desired_number_scheduled: u32,
    updated_number_scheduled: u32,
    number_ready: u32,
    number_available: u32,
    update_revision: String,
    conditions: Vec<Condition>,
}

impl Workload {
    /// The workload's health. Pods of an earlier template count too, because they still serve.
    pub(super) fn health(&self, kind: &str) -> WorkloadHealth {
        let Self { metadata, spec, status } = self;
        // `metadata.generation` also changes with `spec.replicas`, which only a `DaemonSet` lacks.
        let revision = match kind {
            "DaemonSet" => metadata.generation.to_string(),
            "StatefulSet" => status.update_revision.clone(),
            _ => metadata.annotations.get("deployment.kubernetes.io/revision").cloned().unwrap_or_default(),
        };
        let (namespace, name) = (metadata.namespace.clone(), metadata.name.clone());
        WorkloadHealth {
            workload: WorkloadName { kind: kind.to_owned(), namespace, name },
            revision,
            wanted: spec.replicas + status.desired_number_scheduled,
            ready: status.ready_replicas + status.number_ready,
        }
    }

    /// Whether a Deployment can get its new pod first. A plan decides this only where a rolling
    /// update would run two pods too, and where they need not share a volume.
    pub(super) fn new_pod_first(&self) -> NewPodFirst {
        let Spec { replicas, strategy, template, .. } = &self.spec;
        let surges =
            strategy.pointer("/rollingUpdate/maxSurge").is_some_and(|surge| surge != 0 && surge != "0%");
        match self.metadata.annotations.get(NEW_POD_FIRST) {
            _ if !(1..=2).contains(replicas) || strategy.is_null() => NewPodFirst::Never,
            Some(wish) if wish.eq_ignore_ascii_case("true") => NewPodFirst::Always,
            None if *replicas == 1 && surges && !template.spec.has_claims() => NewPodFirst::ByPlan,
            _ => NewPodFirst::Never,
        }
    }

    /// The selector of the workload's pods.
    pub(super) fn selector(&self) -> &Selector {
        &self.spec.selector
    }

    /// Why the controller cannot create pods, if it reports such a problem.
    pub(super) fn cannot_create(&self) -> Option<&str> {
        self.status.conditions.iter().find_map(Condition::replica_failure)
    }

    /// Whether the workload is in kube-system, or nodes cannot work without its pods.
    pub(super) fn is_of_the_system(&self) -> bool {
        self.metadata.namespace == "kube-system" || self.spec.template.spec.is_node_critical()
    }

    /// How many pods a Deployment wants, and how many are ready.
    pub(super) fn replicas(&self) -> Replicas {
        Replicas { wanted: self.spec.replicas, ready: self.status.ready_replicas }
    }

    /// Whether the agent can stop waiting for the update of a `DaemonSet`. True if all its pods are
    /// available and use the current template. Also true if its desired number of pods exceeds the
    /// limit `few`, because the agent does not wait in large clusters.
    pub(super) fn is_settled(&self, few: u32) -> bool {
        let Status { desired_number_scheduled: desired, updated_number_scheduled, .. } = self.status;
        desired > few
            || (self.is_seen()
                && updated_number_scheduled >= desired
                && self.status.number_available >= desired)
    }

    /// On how many nodes a `DaemonSet` must run.
    pub(super) fn scheduled(&self) -> u32 {
        self.status.desired_number_scheduled
    }

    /// Whether the workload's controller has observed the current spec, including its pod template.
    fn is_seen(&self) -> bool {
        self.status.observed_generation >= self.metadata.generation
    }

    /// Checks whether the workload has too few ready pods. If so, returns its kind and name, and
    /// the numbers of desired and ready pods.
    ///
    /// Pods from an outdated pod template do not count as ready, except with the update strategy
    /// `OnDelete`. The cluster's DNS is checked separately, so the result for it is always `None`.
    pub(super) fn unready(self, kind: &str) -> Option<(String, Replicas)> {
        let pods = Replicas {
            wanted: self.spec.replicas + self.status.desired_number_scheduled,
            ready: self.ready(),
        };
        let unready = pods.ready < pods.wanted && !self.metadata.is_cluster_dns();
        let name = match self.metadata.namespace.as_str() {
            "kube-system" => format!("{kind} {}", self.metadata.name),
            namespace => format!("{kind} {namespace}/{}", self.metadata.name),
        };
        unready.then_some((name, pods))
    }

    /// The number of ready pods that use the current pod template.
    ///
    /// Returns 0 if the controller has not observed the current template yet. In that case, the
    /// counts in the status still refer to the old pods. With the update strategy `OnDelete`, the
    /// template is ignored, and all ready pods count.
    fn ready(&self) -> u32 {
        let status = &self.status;
        let ready = status.ready_replicas + status.number_ready;
        // With the update strategy `OnDelete`, a pod is updated only when someone deletes it.
        if self.spec.update_strategy.r#type == "OnDelete" {
            return ready;
        }
        let updated = status.updated_replicas + status.updated_number_scheduled;
        if self.is_seen() { ready.min(updated) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn unready(object: serde_json::Value) -> Option<(String, Replicas)> {
        serde_json::from_value::<Workload>(object).unwrap().unready("Kind")
    }

    /// The list of unready workloads never includes the cluster's DNS Deployment, because the
    /// agent checks it separately.
    #[test]
    fn workloads_with_missing_replicas_are_reported_as_unready() {
        let replicas = |wanted, ready| Some(("Kind x".to_owned(), Replicas { wanted, ready }));
        let metadata = json!({"name": "x", "namespace": "kube-system"});
        let deployment = |ready| json!({"metadata": metadata, "spec": {"replicas": 2}, "status": {"readyReplicas": ready, "updatedReplicas": 2}});
        assert_eq!(unready(deployment(1)), replicas(2, 1));
        assert_eq!(unready(deployment(2)), None);
        let status = json!({"desiredNumberScheduled": 5, "updatedNumberScheduled": 5, "numberReady": 4});
        assert_eq!(unready(json!({"metadata": metadata, "status": status})), replicas(5, 4));
        let none = json!({"metadata": metadata, "spec": {"replicas": 2}, "status": {}});
        assert_eq!(unready(none), replicas(2, 0));
        let dns = json!({"name": "coredns", "labels": {"k8s-app": "kube-dns"}});
        assert_eq!(unready(json!({"metadata": dns, "spec": {"replicas": 2}})), None);
    }

    #[test]
    fn pods_created_from_an_outdated_pod_template_do_not_count_as_ready() {
        let proxies = |observed, updated| {
            json!({
                "metadata": {"name": "x", "generation": 2},
                "spec": {"updateStrategy": {"type": "RollingUpdate"}},
                "status": {
                    "observedGeneration": observed, "desiredNumberScheduled": 5, "updatedNumberScheduled": updated,
                    "numberReady": 5,
                },
            })
        };
        let ready = |object| unready(object).map(|(_, pods)| pods.ready);
        assert_eq!(ready(proxies(1, 5)), Some(0), "5 is the count for the earlier template");
        assert_eq!(ready(proxies(2, 3)), Some(3));
        assert_eq!(ready(proxies(2, 5)), None);
        let mut kept = proxies(2, 0);
        kept["spec"]["updateStrategy"]["type"] = "OnDelete".into();
        assert_eq!(ready(kept), None);
    }
}
