//! The order in which add-on objects are applied, by Kubernetes kind. Dependencies are applied
//! before the objects that need them.

/// The kinds that are applied first, in this order. All other kinds follow.
const FIRST: [&str; 20] = [
    "Namespace",
    "CustomResourceDefinition",
    "PriorityClass",
    "StorageClass",
    "NetworkPolicy",
    "ResourceQuota",
    "LimitRange",
    "PodSecurityPolicy",
    "PodDisruptionBudget",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "ClusterRole",
    "ClusterRoleBinding",
    "Role",
    "RoleBinding",
    "Service",
    "DaemonSet",
];

/// The kinds that are applied last. Objects of these kinds make the API server call other servers,
/// such as webhooks. Until those servers run, the API server might refuse other objects.
const LAST: [&str; 3] = ["APIService", "MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"];

/// Objects are applied in a fixed order of kinds. Returns the position of `kind` in this order.
pub fn rank(kind: &str) -> usize {
    let first = FIRST.iter().position(|one| *one == kind);
    let last = || LAST.iter().position(|one| *one == kind).map(|at| FIRST.len() + 1 + at);
    first.or_else(last).unwrap_or(FIRST.len())
}
