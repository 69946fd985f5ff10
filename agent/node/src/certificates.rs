//! The certificates that kubeadm creates on a control plane: when they expire, and whether kubeadm
//! can renew them. kubeadm can renew a certificate only if the CA's key is in the same folder as
//! the CA's certificate. If the key is elsewhere, kubeadm skips the certificate without an error.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Host, HostResult};
use x509_parser::pem::Pem;
use x509_parser::time::ASN1Time;

use crate::control_plane_folders;
use crate::kubeconfig::{ClientCertificate, client_certificate};

/// The CAs of a control plane. Each entry has a CA and the certificates that this CA signs. All
/// names are file names without the extension.
const AUTHORITIES: [(&str, &[&str]); 3] = [
    ("ca", &["apiserver", "apiserver-kubelet-client"]),
    ("etcd/ca", &["apiserver-etcd-client", "etcd/server", "etcd/peer", "etcd/healthcheck-client"]),
    ("front-proxy-ca", &["front-proxy-client"]),
];

/// The kubeconfigs whose client certificates are issued by the cluster's main CA (`ca.crt`).
const KUBECONFIGS: [&str; 3] = ["admin", "controller-manager", "scheduler"];

/// The names of the certificates that kubeadm creates and renews, such as `etcd/peer`.
pub fn leaf_names() -> impl Iterator<Item = &'static str> {
    AUTHORITIES.into_iter().flat_map(|(_, made)| made.iter().copied())
}

/// A certificate on this node.
pub struct Certificate {
    /// The certificate's file, or the kubeconfig that contains the certificate. On a simulated
    /// node, the path is not prefixed with the node's root folder.
    pub path: Utf8PathBuf,
    /// The time at which the certificate expires.
    pub ends: ASN1Time,
    /// The expected path of the CA's key, if that key is missing. `None` if the key exists.
    pub missing_key: Option<Utf8PathBuf>,
}

/// The certificates that kubeadm creates on this node, except the CA certificates.
pub async fn leaves(host: &Host) -> HostResult<Vec<Certificate>> {
    let mut found = Vec::new();
    for (path, missing_key) in leaf_files(host).await? {
        found.extend(read_expiry(host, &path).await?.map(|ends| Certificate { path, ends, missing_key }));
    }
    Ok(found)
}

/// Where kubeadm would keep each of the [`leaves`], and the key of its CA if that is missing.
pub async fn leaf_files(host: &Host) -> HostResult<Vec<(Utf8PathBuf, Option<Utf8PathBuf>)>> {
    let folder = control_plane_folders::certificates(host.files.as_ref(), &host.layout).await?;
    let kubernetes = Utf8Path::new("/etc/kubernetes");
    // Use controller-manager.conf to recognize a control plane. admin.conf is not reliable, because
    // operators often leave copies of it on other machines.
    let control_plane = host.files.exists(&host.layout.at("/etc/kubernetes/controller-manager.conf")).await?;
    let mut found = Vec::new();
    for (authority, made) in AUTHORITIES {
        let mut paths: Vec<_> = made.iter().map(|name| folder.join(format!("{name}.crt"))).collect();
        if authority == "ca" && control_plane {
            paths.extend(KUBECONFIGS.map(|name| kubernetes.join(format!("{name}.conf"))));
        }
        let key = folder.join(format!("{authority}.key"));
        let missing_key = (!host.files.exists(&host.layout.at(key.as_str())).await?).then_some(key);
        found.extend(paths.into_iter().map(|path| (path, missing_key.clone())));
    }
    Ok(found)
}

/// The certificates that expire over 30 days before that of the API server, although kubeadm could
/// renew them. If kubeadm skips etcd, it also skips etcd's certificates.
pub fn left_behind(leaves: &[Certificate]) -> impl Iterator<Item = &Certificate> {
    const MARGIN_S: i64 = 30 * 24 * 3600;
    let renewable = leaves.iter().filter(|leaf| leaf.missing_key.is_none());
    let renewed = renewable.clone().find(|leaf| leaf.path.file_name() == Some("apiserver.crt"));
    renewable.filter(move |leaf| {
        renewed.is_some_and(|new| leaf.ends.timestamp() + MARGIN_S < new.ends.timestamp())
    })
}

/// The CAs on this node, and when they expire.
pub async fn authorities(host: &Host) -> HostResult<Vec<(Utf8PathBuf, ASN1Time)>> {
    let folder = control_plane_folders::certificates(host.files.as_ref(), &host.layout).await?;
    let mut found = Vec::new();
    for (authority, _) in AUTHORITIES {
        let path = folder.join(format!("{authority}.crt"));
        found.extend(read_expiry(host, &path).await?.map(|ends| (path, ends)));
    }
    Ok(found)
}

/// Returns the expiry time of the certificate in a file. `None` if the file has no certificate.
pub async fn read_expiry(host: &Host, path: &Utf8Path) -> HostResult<Option<ASN1Time>> {
    let content = host.files.read(&host.layout.at(path.as_str())).await?;
    Ok(content.and_then(|content| match path.extension() {
        Some("conf") => match client_certificate(&content)? {
            ClientCertificate::Inside(pem) => not_after(&pem),
            // kubeadm embeds the certificate in each kubeconfig that it creates. This kubeconfig
            // refers to a separate file instead, so kubeadm did not create it.
            ClientCertificate::File(_) => None,
        },
        _ => not_after(&content),
    }))
}

/// Returns the expiry time of the first certificate in a PEM file.
fn not_after(pem: &[u8]) -> Option<ASN1Time> {
    let pem = Pem::iter_from_buffer(pem).next()?.ok()?;
    Some(pem.parse_x509().ok()?.validity().not_after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_left_behind_if_it_ends_long_before_that_of_the_api_server() {
        let leaves =
            [("apiserver.crt", 365), ("admin.conf", 364), ("etcd/peer.crt", 20)].map(|(path, days)| {
                let ends = ASN1Time::from_timestamp(days * 24 * 3600).unwrap();
                Certificate { path: path.into(), ends, missing_key: None }
            });
        assert_eq!(
            left_behind(&leaves).map(|leaf| leaf.path.as_str()).collect::<Vec<_>>(),
            ["etcd/peer.crt"]
        );
    }
}
