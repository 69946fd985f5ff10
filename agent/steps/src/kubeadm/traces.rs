//! Finds what `kubeadm join` leaves on a machine.

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::HostResult;
use liftlock_agent_node::{control_plane_folders, static_pod};
use liftlock_proto::plan::Role;

/// Whether /etc/kubernetes on this machine contains a cluster's files, such as `kubelet.conf`. Such
/// files exist if the machine belongs to a cluster, or is joining or leaving one. If any of them
/// exists, the preflight checks of `kubeadm join` fail.
pub(crate) async fn has_cluster_files(cx: &Context) -> HostResult<bool> {
    let (files, layout) = (&cx.host.files, &cx.host.layout);
    for path in ["kubelet.conf", "bootstrap-kubelet.conf", "admin.conf", "pki/ca.crt"] {
        if files.exists(&layout.at("/etc/kubernetes").join(path)).await? {
            return Ok(true);
        }
    }
    static_pod::any(files.as_ref(), layout).await
}

/// Whether etcd's data folder has any content. Without etcd's manifest, that is kubeadm's default.
pub(crate) async fn has_etcd_data(cx: &Context) -> HostResult<bool> {
    let (files, layout) = (cx.host.files.as_ref(), &cx.host.layout);
    let folder = control_plane_folders::etcd(files, layout).await?.data;
    Ok(!files.list(&layout.at(folder.as_str())).await?.is_empty())
}

/// Whether this machine has leftover files from a Kubernetes cluster. On a control plane, etcd's
/// data folder counts as such a leftover. On a worker it does not: kubeadm installs no etcd on
/// workers, so the folder belongs to somebody else's etcd.
pub(crate) async fn has_traces(cx: &Context, role: Role) -> HostResult<bool> {
    Ok(has_cluster_files(cx).await? || (role.is_control_plane() && has_etcd_data(cx).await?))
}
