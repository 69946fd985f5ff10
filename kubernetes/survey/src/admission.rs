//! Checks whether the API server accepts new pods, now and during a drain. An upgrade needs new
//! pods: kubeadm first checks the cluster with a Job, and evicted pods must be created again.

use liftlock_agent_host::objects::{Applied, ObjectName, Resource};
use liftlock_agent_host::{HostResult, NodeState};
use liftlock_kubeadm::kubeadm_config::ClusterConfiguration;
use liftlock_proto::v1::AdmissionFacts;
use serde_json::{Value, json};

use crate::{Api, or_unread, webhooks};

/// Checks whether the API server accepts new pods. `nodes` contains all Nodes of the cluster.
pub async fn admission(api: &Api, nodes: &[NodeState]) -> AdmissionFacts {
    let found = async {
        Ok(AdmissionFacts {
            unread: String::new(),
            job_refused: refusal_of_the_job(api).await?,
            job_without_node: has_no_node(nodes),
            lone_webhooks: webhooks::single_node_webhooks(api).await?,
        })
    };
    or_unread(found.await, |facts| &mut facts.unread)
}

/// `kubeadm upgrade` runs a Job as a health check. This function returns true if no node can run
/// that Job. The Job needs a Ready node, and tolerates only the control-plane taint. Returns false
/// if every node is cordoned, because kubeadm then creates no Job
/// (cmd/kubeadm/app/phases/upgrade/health.go, `createJob`).
fn has_no_node(nodes: &[NodeState]) -> bool {
    let mut open = nodes.iter().filter(|node| !node.unschedulable).peekable();
    open.peek().is_some() && open.all(|node| !node.ready || node.dedicated)
}

/// Tries to create kubeadm's health check Job and its pod, both as dry runs. If the API server
/// refuses either, returns its reason. Otherwise returns an empty string.
async fn refusal_of_the_job(api: &Api) -> HostResult<String> {
    let pod = pod_of_the_job(&api.configuration().await?);
    let job = json!({"backoffLimit": 0, "template": {"spec": pod}});
    let tried = [("batch/v1", "/apis/batch/v1", "Job", "jobs", job), ("v1", "/api/v1", "Pod", "pods", pod)];
    for (api_version, group, kind, plural, spec) in tried {
        let resource = Resource { group: group.to_owned(), plural: plural.to_owned(), namespaced: true };
        let name = ObjectName {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
            namespace: "kube-system".to_owned(),
            name: "upgrade-health-check-liftlock".to_owned(),
        };
        let object = json!({
            "apiVersion": api_version,
            "kind": kind,
            "metadata": {"name": name.name, "namespace": name.namespace},
            "spec": spec,
        });
        match api.objects.try_apply(&resource, &name, &object, true).await {
            Ok(Applied::Is(_)) => {}
            // A webhook without support for dry runs cannot be checked in advance.
            Ok(Applied::Refused { why, .. }) if why.contains("does not support dry run") => {}
            Ok(Applied::Refused { why, .. }) => return Ok(why),
            Err(error) if error.to_string().contains("failed calling webhook") => {
                return Ok(error.to_string());
            }
            Err(error) => return Err(error),
        }
    }
    Ok(String::new())
}

fn pod_of_the_job(configuration: &ClusterConfiguration) -> Value {
    json!({
        "restartPolicy": "Never",
        "securityContext": {"runAsUser": 999, "runAsGroup": 999, "runAsNonRoot": true},
        "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}],
        "containers": [{
            "name": "upgrade-health-check",
            "image": format!("{}/pause:3.10.1", configuration.image_repository()),
            "args": ["-v"],
        }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeadm_cannot_run_its_health_check_if_every_schedulable_node_is_tainted() {
        let node = |unschedulable, dedicated| NodeState {
            ready: true,
            unschedulable,
            dedicated,
            ..NodeState::default()
        };
        assert!(!has_no_node(&[node(false, true), node(false, false)]));
        assert!(has_no_node(&[node(true, false), node(false, true)]));
        assert!(!has_no_node(&[node(true, false)]), "kubeadm creates no Job then");
    }
}
