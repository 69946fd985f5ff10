//! An etcd that kubeadm does not manage. The agent reaches it as the node's API server does.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Files, HostResult, Layout};

use super::manifest::{servers, stacked};
use crate::control_plane_folders;
use crate::static_pod::StaticPod;

/// How the API server reaches an external etcd. All paths are those on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalEtcd {
    /// The client URLs of the members.
    pub urls: Vec<String>,
    /// The CA of the members' certificates; `None` if they use plain HTTP.
    pub ca: Option<Utf8PathBuf>,
    /// The client certificate and its key.
    pub identity: Option<(Utf8PathBuf, Utf8PathBuf)>,
}

impl ExternalEtcd {
    /// `None` if etcd is a static pod on this node, or if the node has no manifest of an API server.
    /// Fails if a manifest cannot be read.
    pub async fn find(files: &dyn Files, layout: &Layout) -> HostResult<Option<Self>> {
        if StaticPod::read(files, layout, "etcd").await?.is_some() {
            return Ok(None);
        }
        let Some(api_server) = StaticPod::read(files, layout, "kube-apiserver").await? else {
            return Ok(None);
        };
        // A local address does not prove that kubeadm manages etcd, because an external etcd may run
        // on the same machine. But kubeadm creates a server certificate only for its own etcd.
        let certificate = control_plane_folders::certificates(files, layout).await?.join("etcd/server.crt");
        let is_kubeadms = stacked(api_server.required("etcd-servers")?, api_server.flag("advertise-address"))
            && files.exists(&layout.at(certificate.as_str())).await?;
        Ok((!is_kubeadms).then(|| Self::of(&api_server)))
    }

    fn of(api_server: &StaticPod) -> Self {
        let file = |flag| {
            let path = Utf8Path::new(api_server.flag(flag).filter(|path| !path.is_empty())?);
            Some(api_server.on_host(path).unwrap_or_else(|| path.to_owned()))
        };
        Self {
            urls: servers(api_server).into_iter().map(|url| url.trim().to_owned()).collect(),
            ca: file("etcd-cafile"),
            identity: file("etcd-certfile").zip(file("etcd-keyfile")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_and_files_are_those_of_the_api_server() {
        let manifest = "spec: {containers: [{name: kube-apiserver, command: [kube-apiserver, \
            '--etcd-servers=https://10.0.0.1:2379,https://10.0.0.2:2379', --etcd-cafile=/certs/ca.pem, \
            --etcd-certfile=/certs/node.pem, --etcd-keyfile=/certs/node-key.pem], \
            volumeMounts: [{name: certs, mountPath: /certs}]}], \
            volumes: [{name: certs, hostPath: {path: /etc/ssl/etcd/ssl}}]}";
        let expected = ExternalEtcd {
            urls: vec!["https://10.0.0.1:2379".to_owned(), "https://10.0.0.2:2379".to_owned()],
            ca: Some("/etc/ssl/etcd/ssl/ca.pem".into()),
            identity: Some(("/etc/ssl/etcd/ssl/node.pem".into(), "/etc/ssl/etcd/ssl/node-key.pem".into())),
        };
        assert_eq!(
            ExternalEtcd::of(&StaticPod::parse("kube-apiserver", manifest.as_bytes()).unwrap()),
            expected
        );
    }
}
