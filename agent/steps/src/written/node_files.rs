//! The files that make a machine a node of its cluster.

use camino::Utf8Path;
use futures::future::try_join_all;
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::KUBELET_FILES;
use liftlock_agent_node::control_plane_folders;

/// The files and folders, by their absolute paths on the node. The manifests are
/// included on every node, because a worker may have static pods too.
pub(crate) async fn all(cx: &Context) -> HostResult<Vec<String>> {
    let (files, layout) = (&cx.host.files, &cx.host.layout);
    let certificates = control_plane_folders::certificates(files.as_ref(), layout).await?;
    // Resolve symbolic links in the path. Otherwise the backup could contain only a link
    // instead of the certificates.
    let certificates = files.resolve(&layout.at(certificates.as_str())).await?;
    let mut sources =
        vec!["/etc/kubernetes/manifests".to_owned(), layout.on_node(&certificates).into_string()];
    let names = cx.host.files.list(&cx.host.layout.at("/etc/kubernetes")).await?;
    let kubeconfigs = names.iter().filter(|name| Utf8Path::new(name).extension() == Some("conf"));
    sources.extend(kubeconfigs.map(|name| format!("/etc/kubernetes/{name}")));
    sources.extend(KUBELET_FILES.map(str::to_owned));
    Ok(sources)
}

/// Calls fsync on the files that kubeadm has written, because kubeadm does not do this itself.
/// Otherwise a power cut could empty or remove a manifest, even long after the step.
pub(crate) async fn make_durable(cx: &Context) -> HostResult<()> {
    let mut sources = all(cx).await?;
    // A kubelet that joins writes its certificate here.
    sources.push("/var/lib/kubelet/pki".to_owned());
    let synced = sources.iter().map(|source| async {
        let path = cx.host.files.resolve(&cx.host.layout.at(source)).await?;
        cx.host.files.make_durable(&path).await
    });
    try_join_all(synced).await.map(drop)
}
