//! Identifies a Kubernetes cluster by its CA. A CA is written as kubeadm writes it for a join:
//! `sha256:` and the SHA-256 of the public key (SPKI) of each of its certificates.

use camino::Utf8Path;
use sha2::{Digest, Sha256};
use x509_parser::pem::Pem;

use crate::host::{Host, HostError, HostResult};
use crate::{kubeconfig, places};

/// The hashes of the CA in a folder of certificates. The path does not include the root folder of a
/// simulated node.
pub(crate) async fn in_folder(host: &Host, certificates: &Utf8Path) -> HostResult<Vec<String>> {
    let path = host.layout.at(certificates.join("ca.crt").as_str());
    let malformed = |why: String| HostError::Malformed { what: format!("the cluster's CA {path}"), why };
    let pem = host.files.read(&path).await?.ok_or_else(|| malformed("it is missing".to_owned()))?;
    hashes(&pem).map_err(malformed)
}

/// The hashes of the CA of the cluster that this machine belongs to. Empty if it belongs to none.
pub async fn own(host: &Host) -> HostResult<Vec<String>> {
    let Some(kubelet) = host.files.read(&host.layout.kubelet_kubeconfig()).await? else {
        return Ok(Vec::new());
    };
    // On a worker, only the kubeconfig shows the CA if the certificates are in an unusual folder.
    match kubeconfig::authority(&kubelet).and_then(|pem| hashes(&pem).ok()) {
        Some(hashes) => Ok(hashes),
        None => in_folder(host, &places::certificates(host.files.as_ref(), &host.layout).await?).await,
    }
}

/// The hashes in `offered` that are also in `known`. If no hash is known, all of `offered`.
pub(crate) fn among(offered: &[String], known: &[String]) -> Vec<String> {
    offered.iter().filter(|hash| known.is_empty() || known.contains(hash)).cloned().collect()
}

fn hashes(pem: &[u8]) -> Result<Vec<String>, String> {
    let mut hashes = Vec::new();
    for certificate in Pem::iter_from_buffer(pem) {
        let certificate = certificate.map_err(|error| error.to_string())?;
        let parsed = certificate.parse_x509().map_err(|error| error.to_string())?;
        hashes.push(format!("sha256:{:x}", Sha256::digest(parsed.public_key().raw)));
    }
    if hashes.is_empty() { Err("it contains no certificate".to_owned()) } else { Ok(hashes) }
}
