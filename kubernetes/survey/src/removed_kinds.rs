//! Finds objects in etcd whose kind is removed in a later minor version of Kubernetes. That version
//! cannot read these objects.

use liftlock_agent_host::HostResult;
use liftlock_proto::v1::{StoredFacts, StoredKind};

use crate::{Api, or_unread};

/// The object kinds that newer Kubernetes versions no longer support. Each entry has a kind and the
/// API paths at which it was last served. A table in the coordinator says when and why each kind
/// was removed.
pub const REMOVED_KINDS: [(&str, &[&str]); 11] = [
    ("podpresets.settings.k8s.io", &["/apis/settings.k8s.io/v1alpha1/podpresets"]),
    ("podsecuritypolicies.policy", &["/apis/policy/v1beta1/podsecuritypolicies"]),
    ("podschedulings.resource.k8s.io", &["/apis/resource.k8s.io/v1alpha1/podschedulings"]),
    ("clustercidrs.networking.k8s.io", &["/apis/networking.k8s.io/v1alpha1/clustercidrs"]),
    ("resourceclaimparameters.resource.k8s.io", &["/apis/resource.k8s.io/v1alpha2/resourceclaimparameters"]),
    ("resourceclasses.resource.k8s.io", &["/apis/resource.k8s.io/v1alpha2/resourceclasses"]),
    ("resourceclassparameters.resource.k8s.io", &["/apis/resource.k8s.io/v1alpha2/resourceclassparameters"]),
    (
        "podschedulingcontexts.resource.k8s.io",
        &[
            "/apis/resource.k8s.io/v1alpha2/podschedulingcontexts",
            "/apis/resource.k8s.io/v1alpha3/podschedulingcontexts",
        ],
    ),
    (
        "storageversionmigrations.storagemigration.k8s.io",
        &["/apis/storagemigration.k8s.io/v1alpha1/storageversionmigrations"],
    ),
    ("podgroups.scheduling.k8s.io", &["/apis/scheduling.k8s.io/v1alpha2/podgroups"]),
    (
        "workloads.scheduling.k8s.io",
        &["/apis/scheduling.k8s.io/v1alpha1/workloads", "/apis/scheduling.k8s.io/v1alpha2/workloads"],
    ),
];

/// Checks whether the cluster still has objects of the kinds that Kubernetes releases remove.
/// [`REMOVED_KINDS`] lists these kinds.
pub(crate) async fn stored(api: &Api) -> StoredFacts {
    let kinds = count(api).await;
    or_unread(kinds.map(|kinds| StoredFacts { unread: String::new(), kinds }), |facts| &mut facts.unread)
}

async fn count(api: &Api) -> HostResult<Vec<StoredKind>> {
    let mut kinds = Vec::new();
    for (kind, collections) in REMOVED_KINDS {
        // The API server lists the same objects under each API version that it serves. So take the
        // largest count, not the sum.
        let mut objects = 0;
        for collection in collections {
            objects = api.kube.stored_objects(collection).await?.max(objects);
        }
        if objects > 0 {
            kinds.push(StoredKind { kind: kind.to_owned(), objects });
        }
    }
    Ok(kinds)
}
