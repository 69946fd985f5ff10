//! kubeadm's own add-ons: `CoreDNS` and kube-proxy. `kubeadm upgrade` rewrites both.

use liftlock_agent_host::objects::{ObjectName, Resource};
use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::image::{repository, tag};
use serde_json::Value;

use crate::yaml;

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

/// The labels with which other tools mark their objects. `None` stands for every value. Kubespray
/// sets the label of the add-on manager.
const OWNER_LABELS: [(&str, Option<&str>); 2] =
    [("app.kubernetes.io/managed-by", Some("Helm")), ("addonmanager.kubernetes.io/mode", None)];

/// The name of the Service that kubeadm creates for `CoreDNS`.
const DNS_SERVICE: &str = "kube-dns";

/// Who has installed an add-on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Installed {
    /// The cluster does not have the add-on.
    Not,
    /// The add-on is kubeadm's. This is its workload.
    ByKubeadm(Value),
    /// Another tool owns the add-on. The text is what shows this, such as a label.
    ByOther(String),
}

impl Addon {
    /// Finds out who owns the add-on. Fails if the API server does not answer.
    pub async fn installed(&self, host: &Host) -> HostResult<Installed> {
        let Some(workload) = self.read(host).await? else { return Ok(Installed::Not) };
        let mut sign = owner_label(&workload);
        if sign.is_none() && self.name == COREDNS.name {
            sign = other_dns_service(&host.objects.list("/api/v1/namespaces/kube-system/services").await?);
        }
        Ok(sign.map_or(Installed::ByKubeadm(workload), Installed::ByOther))
    }

    /// Reads the add-on's workload from the cluster. `None` if the workload does not exist, for
    /// example because the network plugin replaces kube-proxy.
    pub async fn read(&self, host: &Host) -> HostResult<Option<Value>> {
        let (resource, name) = self.workload();
        host.objects.object(&resource, &name).await
    }

    /// The field of the add-on's `workload` that names its image.
    pub fn image_in<'a>(&self, workload: &'a mut Value) -> Option<&'a mut Value> {
        let containers = workload.pointer_mut("/spec/template/spec/containers")?.as_array_mut()?;
        containers.iter_mut().find(|container| container["name"] == self.name)?.get_mut("image")
    }

    /// The add-on's tag in kubeadm's list of `images`. `None` if kubeadm-config disables the add-on.
    pub fn tag_among<'a>(&self, images: &'a [String]) -> Option<&'a str> {
        tag(images.iter().find(|image| repository(image).ends_with(self.name))?)
    }

    /// Parses what `kubeadm init phase addon … --print-manifest` has printed.
    pub fn printed_objects(&self, printed: &str) -> HostResult<Vec<Value>> {
        // Before the first object, kubeadm says which patches it has applied.
        let documents = format!("\n{printed}");
        documents.split("\n---").skip(1).map(|document| yaml::parse(self.name, document.as_bytes())).collect()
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

fn owner_label(workload: &Value) -> Option<String> {
    OWNER_LABELS.into_iter().find_map(|(label, wanted)| {
        let value = workload.pointer("/metadata/labels")?.get(label)?.as_str()?;
        wanted.is_none_or(|wanted| wanted == value).then(|| format!("it has the label {label}={value}"))
    })
}

/// kubeadm would create its own Service, and fail because the address is taken.
fn other_dns_service(services: &[Value]) -> Option<String> {
    let serves_dns = |service: &&Value| {
        let ports = service.pointer("/spec/ports").and_then(Value::as_array);
        ports.into_iter().flatten().any(|port| port["port"] == 53)
    };
    let names = services.iter().filter(serves_dns).filter_map(|one| one.pointer("/metadata/name")?.as_str());
    let names: Vec<&str> = names.collect();
    let other = names.first().filter(|_| !names.contains(&DNS_SERVICE))?;
    Some(format!("its Service is {other} instead of {DNS_SERVICE}"))
}
