//! Finds the folders in which a control plane keeps its certificates and etcd's data.
//! kubeadm-config can override the default folders with `certificatesDir` and `etcd.local.dataDir`.
//! The agent reads the paths from kubeadm's static pod manifests, so it needs no API server.

use std::fmt;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Files, HostError, HostResult, Layout};

use crate::static_pod::StaticPod;

/// kubeadm's default folder for certificates.
pub const CERTIFICATES: &str = "/etc/kubernetes/pki";

/// kubeadm's default folder for etcd's data.
pub const ETCD_DATA: &str = "/var/lib/etcd";

/// The usual place of the write-ahead log in etcd's data folder.
const ETCD_WAL: &str = "member/wal";

/// The flags of static pods from which the agent reads the path of kubeadm's certificate folder.
/// Each entry is (static pod, flag, certificate file name). Two pods are listed, because one
/// manifest may be missing while kubeadm replaces it.
const CERTIFICATE_FLAGS: [(&str, &str, &str); 2] = [
    ("kube-apiserver", "kubelet-client-certificate", "apiserver-kubelet-client.crt"),
    ("kube-controller-manager", "root-ca-file", "ca.crt"),
];

/// The absolute path of this node's certificate folder. On a simulated node, the path is not
/// prefixed with the node's root folder.
///
/// On a worker, this is always kubeadm's default folder, even if the kubelet's CA is elsewhere.
/// Returning the CA's folder would be unsafe: `kubeadm reset` may empty it, and it may hold
/// unrelated files.
pub async fn certificates(files: &dyn Files, layout: &Layout) -> HostResult<Utf8PathBuf> {
    for (pod, flag, name) in CERTIFICATE_FLAGS {
        let pod = manifest(files, layout, pod).await?;
        let certificate = pod.as_ref().and_then(|pod| pod.flag(flag)).map(Utf8Path::new);
        if let Some(certificate) = certificate.filter(|path| path.is_absolute() && path.ends_with(name))
            && let Some(folder) = certificate.parent()
        {
            return Ok(normalize(folder));
        }
    }
    Ok(CERTIFICATES.into())
}

/// The folders on the host in which etcd keeps its state. They may be symbolic links. On a simulated
/// node, the paths are not prefixed with the node's root folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdFolders {
    /// The data folder.
    pub data: Utf8PathBuf,
    /// The folder of the write-ahead log, unless the log is at its usual place in the data folder.
    pub wal: Option<Utf8PathBuf>,
}

impl EtcdFolders {
    /// The folders that etcd uses with this manifest. etcd's settings name paths in its container,
    /// and the mounts decide where these paths are on the host.
    pub fn of(etcd: &StaticPod) -> Self {
        let setting = |flag, variable| {
            let path = etcd.flag(flag).or_else(|| etcd.variable(variable));
            path.map(Utf8Path::new).filter(|path| path.is_absolute())
        };
        let on_host = |path: &Utf8Path| normalize(etcd.on_host(path).as_deref().unwrap_or(path));
        let inside = setting("data-dir", "ETCD_DATA_DIR").unwrap_or(Utf8Path::new(ETCD_DATA));
        let data = on_host(inside);
        let wal = on_host(setting("wal-dir", "ETCD_WAL_DIR").unwrap_or(&inside.join(ETCD_WAL)));
        Self { wal: (wal != data.join(ETCD_WAL)).then_some(wal), data }
    }
}

impl fmt::Display for EtcdFolders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.wal {
            None => write!(f, "{}", self.data),
            Some(wal) => write!(f, "{} (with its write-ahead log in {wal})", self.data),
        }
    }
}

/// The folders of this node's etcd. Without a valid manifest, returns kubeadm's default.
pub async fn etcd(files: &dyn Files, layout: &Layout) -> HostResult<EtcdFolders> {
    let etcd = manifest(files, layout, "etcd").await?;
    Ok(etcd.as_ref().map_or_else(|| EtcdFolders { data: ETCD_DATA.into(), wal: None }, EtcdFolders::of))
}

/// Reads a static pod's manifest. Returns `None` if the manifest is missing or invalid, for example
/// because a power cut has emptied it.
async fn manifest(files: &dyn Files, layout: &Layout, pod: &str) -> HostResult<Option<StaticPod>> {
    match StaticPod::read(files, layout, pod).await {
        Err(HostError::Malformed { .. }) => Ok(None),
        read => read,
    }
}

/// Removes redundant slashes, such as one at the end.
fn normalize(path: &Utf8Path) -> Utf8PathBuf {
    path.components().collect()
}

#[cfg(test)]
mod tests {
    use liftlock_agent_linux::system::RealFiles;

    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test creates its own files")]
    async fn certificate_and_etcd_folders_are_read_from_the_manifests() {
        let place = tempfile::tempdir().unwrap();
        let root = Utf8PathBuf::from_path_buf(place.path().to_owned()).unwrap();
        let layout = Layout { state_dir: root.join("state"), root };
        let files = RealFiles::new(layout.clone());
        let found = async || {
            let certificates = certificates(&files, &layout).await.unwrap().into_string();
            (certificates, etcd(&files, &layout).await.unwrap().data.into_string())
        };
        let are = |certificates: &str, data: &str| (certificates.to_owned(), data.to_owned());
        let put = |pod: &str, flag: &str| {
            let manifest = format!("spec: {{containers: [{{name: {pod}, command: [{pod}, '{flag}']}}]}}");
            std::fs::write(layout.manifests().join(format!("{pod}.yaml")), manifest).unwrap();
        };
        assert_eq!(found().await, are(CERTIFICATES, ETCD_DATA));
        let kubelet = layout.at("/var/lib/kubelet/config.yaml");
        std::fs::create_dir_all(kubelet.parent().unwrap()).unwrap();
        std::fs::write(&kubelet, "authentication: {x509: {clientCAFile: /etc/ssl/certs/ca.crt}}").unwrap();
        assert_eq!(found().await, are(CERTIFICATES, ETCD_DATA), "a reset must not empty /etc/ssl/certs");
        std::fs::create_dir_all(layout.manifests()).unwrap();
        put("kube-controller-manager", "--root-ca-file=/etc/kubernetes/ssl/ca.crt");
        put("etcd", "--data-dir=/srv/etcd/");
        assert_eq!(
            found().await,
            are("/etc/kubernetes/ssl", "/srv/etcd"),
            "while the API server's manifest is being replaced"
        );
        put("kube-apiserver", "--kubelet-client-certificate=/srv/pki/apiserver-kubelet-client.crt");
        // A power cut may leave an empty manifest.
        std::fs::write(layout.manifests().join("etcd.yaml"), "").unwrap();
        assert_eq!(found().await, are("/srv/pki", ETCD_DATA));
    }
}
