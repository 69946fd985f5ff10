//! Reads what a new pod would find in the cluster. The kubelet's credentials are enough.

use std::net::SocketAddr;

use futures::future::try_join4;
use liftlock_agent_host::probe::Surroundings;
use liftlock_agent_host::{HostResult, Kube};
use serde_json::Value;

use super::access::Refusal;
use super::{RealKube, get};

/// The names that kubeadm and Kubespray give to the Service of the cluster's DNS.
const DNS_SERVICES: [&str; 2] = ["kube-dns", "coredns"];

impl RealKube {
    /// What the proof of this node can try to reach.
    pub async fn surroundings(&self) -> HostResult<Surroundings> {
        let node = format!("/api/v1/nodes/{}", self.node);
        let (node, service, dns_pods, pods) = try_join4(
            self.get::<Value>("cannot read the Node", &node),
            self.if_readable("/api/v1/namespaces/default/services/kubernetes"),
            self.dns_pods(),
            self.pods(),
        )
        .await?;
        let most = node.pointer("/status/allocatable/pods").and_then(Value::as_str);
        // A larger number has a suffix, as in `1k`.
        let most: usize = most.and_then(|most| most.replace('k', "000").parse().ok()).unwrap_or_default();
        let free = most.saturating_sub(pods.iter().filter(|pod| !pod.finished).count());
        Ok(Surroundings {
            free_pods: free.try_into().unwrap_or(u32::MAX),
            service: address(service.pointer("/spec/clusterIP"), service.pointer("/spec/ports/0/port")),
            dns_pods,
        })
    }

    async fn dns_pods(&self) -> HostResult<Vec<(String, SocketAddr)>> {
        for name in DNS_SERVICES {
            let path = format!("/api/v1/namespaces/kube-system/endpoints/{name}");
            let pods = ready_pods(&self.if_readable(&path).await?);
            if !pods.is_empty() {
                return Ok(pods);
            }
        }
        Ok(Vec::new())
    }

    /// Null if the object does not exist, or if the kubelet may not read it.
    async fn if_readable(&self, path: &str) -> HostResult<Value> {
        match self.kubelet.try_json(&get(path)?).await {
            Err(Refusal::Status(status)) if [403, 404].contains(&status.code) => Ok(Value::Null),
            read => read.map_err(|refusal| self.kubelet.error(&format!("cannot read {path}"), &refusal)),
        }
    }
}

/// The node and a TCP address of each ready pod in an object of the kind `Endpoints`.
fn ready_pods(endpoints: &Value) -> Vec<(String, SocketAddr)> {
    fn items<'a>(object: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> {
        object.get(list).and_then(Value::as_array).into_iter().flatten()
    }
    let pods = items(endpoints, "subsets").flat_map(|subset| {
        let port =
            items(subset, "ports").find(|port| port["protocol"] == "TCP").and_then(|tcp| tcp.get("port"));
        items(subset, "addresses").filter_map(move |pod| {
            Some((pod.get("nodeName")?.as_str()?.to_owned(), address(pod.get("ip"), port)?))
        })
    });
    pods.collect()
}

fn address(ip: Option<&Value>, port: Option<&Value>) -> Option<SocketAddr> {
    Some(SocketAddr::new(ip?.as_str()?.parse().ok()?, port?.as_u64()?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ready_pods_count_and_each_has_a_tcp_port() {
        let endpoints = json!({"subsets": [{
            "addresses": [{"ip": "fd00::5", "nodeName": "w1"}],
            "notReadyAddresses": [{"ip": "fd00::6", "nodeName": "w2"}],
            "ports": [{"port": 5353, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}],
        }]});
        assert_eq!(ready_pods(&endpoints), [("w1".to_owned(), "[fd00::5]:53".parse().unwrap())]);
        assert_eq!(ready_pods(&Value::Null), []);
    }
}
