//! kubeadm's own add-ons: `CoreDNS` and kube-proxy. `kubeadm upgrade` rewrites both.

use liftlock_agent_host::objects::{ObjectName, Resource};
use liftlock_agent_host::{Host, HostResult};
use serde_json::Value;

/// An add-on that kubeadm installs. It consists of a workload in kube-system and a `ConfigMap` with
/// the same name.
pub struct Addon {
    /// The name of the workload and of its `ConfigMap`.
    pub name: &'static str,
    kind: &'static str,
    plural: &'static str,
}

/// The cluster's DNS.
pub const COREDNS: Addon = Addon { name: "coredns", kind: "Deployment", plural: "deployments" };

/// kube-proxy, which forwards traffic to Services. Some network plugins replace it.
pub const KUBE_PROXY: Addon = Addon { name: "kube-proxy", kind: "DaemonSet", plural: "daemonsets" };

/// The two add-ons that kubeadm installs.
pub const ADDONS: [Addon; 2] = [COREDNS, KUBE_PROXY];

impl Addon {
    /// Reads the add-on's workload from the cluster. `None` if the workload does not exist, for
    /// example because the network plugin replaces kube-proxy.
    pub async fn read(&self, host: &Host) -> HostResult<Option<Value>> {
        let (resource, name) = self.workload();
        host.objects.object(&resource, &name).await
    }

    /// Returns the add-on's workload as a pair: API resource type and object name.
    pub fn workload(&self) -> (Resource, ObjectName) {
        let resource =
            Resource { group: "/apis/apps/v1".to_owned(), plural: self.plural.to_owned(), namespaced: true };
        (resource, self.object("apps/v1", self.kind))
    }

    /// The `ConfigMap`'s resource and name.
    pub fn config_map(&self) -> (Resource, ObjectName) {
        (Resource::config_maps(), self.object("v1", "ConfigMap"))
    }

    fn object(&self, api_version: &str, kind: &str) -> ObjectName {
        ObjectName {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
            namespace: "kube-system".to_owned(),
            name: self.name.to_owned(),
        }
    }
}
