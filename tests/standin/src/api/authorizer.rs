//! Decides which requests each client may make. Administrators may do everything. A kubelet has the
//! same permissions as on a real cluster, where they come from the node authorizer, the admission
//! plugin `NodeRestriction` and kubeadm's roles.

use crate::api::answer::Failure;
use crate::pki::Subject;
use crate::release::Release;

/// A request, as an authorizer sees it.
#[derive(Debug, Clone, Copy)]
pub struct Attributes<'a> {
    /// The verb: `get`, `list`, `watch`, `create`, `update`, `patch` or `delete`.
    pub verb: &'a str,
    /// The API group; empty for the core group.
    pub group: &'a str,
    /// The resource, such as `pods` or `pods/eviction`.
    pub resource: &'a str,
    /// The namespace; empty for cluster-scoped resources.
    pub namespace: &'a str,
    /// The object's name; empty for lists.
    pub name: &'a str,
    /// The node name in the request's field selector. In a request for Nodes, this is the value of
    /// `metadata.name`. In other requests, it is the value of `spec.nodeName`.
    pub selected: Option<&'a str>,
}

/// Returns the node name in a kubelet's certificate, or `None` if `subject` is not a kubelet.
pub fn node_of(subject: &Subject) -> Option<&str> {
    subject
        .organizations
        .iter()
        .any(|organization| organization == "system:nodes")
        .then(|| subject.common_name.strip_prefix("system:node:"))
        .flatten()
}

/// The group of kubeadm's bootstrap tokens.
pub const BOOTSTRAPPERS: &str = "system:bootstrappers:kubeadm:default-node-token";

/// Whether a client with a bootstrap token may make this request. Such a client has the permissions
/// of these RBAC roles, which kubeadm creates: `kubeadm:get-nodes`, `kubeadm:nodes-kubeadm-config`,
/// `kubeadm:kubelet-config` and `kubeadm:kubeadm-certs`.
fn may_bootstrap(request: Attributes<'_>) -> bool {
    request.verb == "get"
        && match request.resource {
            "nodes" => true,
            "configmaps" => request.name == "kubeadm-config" || request.name.starts_with("kubelet-config"),
            "secrets" => request.name == "kubeadm-certs",
            _ => false,
        }
}

/// Refuses a request that the user may not make.
pub fn authorize(
    subject: Option<&Subject>,
    request: Attributes<'_>,
    release: Release,
) -> Result<(), Failure> {
    let Some(subject) = subject else {
        return Err(refusal("system:anonymous", request, ""));
    };
    if subject.organizations.iter().any(|organization| organization == "system:masters") {
        return Ok(());
    }
    let user = &subject.common_name;
    let bearer = |one: &String| one == BOOTSTRAPPERS;
    if subject.organizations.iter().any(bearer) && may_bootstrap(request) {
        return Ok(());
    }
    let Some(node) = node_of(subject) else {
        return Err(refusal(user, request, ""));
    };
    let reads = matches!(request.verb, "get" | "list" | "watch");
    // From 1.32 on, a kubelet may read only its own Node and its own pods
    // (AuthorizeNodeWithSelectors, KEP-4601).
    let own_only = release.0.minor >= 32;
    let own = request.name == node || request.selected == Some(node);
    match request.resource {
        "nodes" if reads && own_only && !own => {
            Err(refusal(user, request, ": node can only read its own Node object"))
        }
        "nodes" | "services" if reads => Ok(()),
        "nodes" if request.name != node => Err(Failure::forbidden(format!(
            "nodes \"{}\" is forbidden: node \"{node}\" is not allowed to modify node \"{}\"",
            request.name, request.name
        ))),
        "nodes" | "pods/eviction" => Ok(()),
        "pods" if reads && own_only && request.name.is_empty() && !own => {
            Err(refusal(user, request, ": can only list/watch pods with spec.nodeName field selector"))
        }
        "pods" if reads || request.verb == "delete" => Ok(()),
        "configmaps" if request.verb == "get" && request.name.starts_with("kubelet-config") => Ok(()),
        "configmaps" if request.verb == "get" && request.name == "kubeadm-config" => Ok(()),
        "configmaps" if request.verb == "get" => Err(refusal(
            user,
            request,
            &format!(": no relationship found between node '{node}' and this object"),
        )),
        _ => Err(refusal(user, request, "")),
    }
}

fn refusal(user: &str, request: Attributes<'_>, why: &str) -> Failure {
    let Attributes { verb, group, resource, namespace, name, .. } = request;
    let subject = match (name, group) {
        ("", "") => resource.to_owned(),
        ("", group) => format!("{resource}.{group}"),
        (name, "") => format!("{resource} \"{name}\""),
        (name, group) => format!("{resource}.{group} \"{name}\""),
    };
    let scope = match namespace {
        "" => "at the cluster scope".to_owned(),
        namespace => format!("in the namespace \"{namespace}\""),
    };
    Failure::forbidden(format!(
        "{subject} is forbidden: User \"{user}\" cannot {verb} resource \"{resource}\" in API group \"{group}\" {scope}{why}"
    ))
}
