//! Identifies a Kubernetes cluster by the hashes of its CA certificates, one hash per certificate.
//! A hash has the format that `kubeadm join` uses: `sha256:` followed by the SHA-256 of the public
//! key (SPKI).

use camino::Utf8Path;
use liftlock_agent_host::{Host, HostError, HostResult};
use sha2::{Digest, Sha256};
use x509_parser::pem::Pem;

use crate::{control_plane_folders, kubeconfig};

/// Reads the cluster's CA from `ca.crt` in the folder `certificates`, and returns the CA's hashes.
/// On a simulated node, `certificates` is resolved below the node's root folder.
pub async fn in_folder(host: &Host, certificates: &Utf8Path) -> HostResult<Vec<String>> {
    let path = host.layout.at(certificates.join("ca.crt").as_str());
    let malformed = |why: String| HostError::Malformed {
        what: format!("cannot read the cluster's CA certificate {path}"),
        why,
    };
    let pem = host.files.read(&path).await?.ok_or_else(|| malformed("it is missing".to_owned()))?;
    hashes(&pem).map_err(malformed)
}

/// Returns the CA hashes of this machine's cluster. Empty if the machine belongs to no cluster.
pub async fn own(host: &Host) -> HostResult<Vec<String>> {
    let Some(kubelet) = host.files.read(&host.layout.kubelet_kubeconfig()).await? else {
        return Ok(Vec::new());
    };
    // Try the kubeconfig first. If a worker keeps its certificates in an unusual folder, the agent
    // can find the CA only in the kubeconfig.
    match kubeconfig::authority(&kubelet).and_then(|pem| hashes(&pem).ok()) {
        Some(hashes) => Ok(hashes),
        None => {
            in_folder(host, &control_plane_folders::certificates(host.files.as_ref(), &host.layout).await?)
                .await
        }
    }
}

/// Returns the CA hashes in `offered` that are also in `known`. If `known` is empty, returns all
/// hashes in `offered`.
pub fn filter_known(offered: &[String], known: &[String]) -> Vec<String> {
    offered.iter().filter(|hash| known.is_empty() || known.contains(hash)).cloned().collect()
}

fn hashes(pem: &[u8]) -> Result<Vec<String>, String> {
    let mut hashes = Vec::new();
    for certificate in Pem::iter_from_buffer(pem) {
        let certificate = certificate.map_err(|error| error.to_string())?;
        let parsed = certificate.parse_x509().map_err(|error| error.to_string())?;
        hashes.push(format!("sha256:{}", hex::encode(Sha256::digest(parsed.public_key().raw))));
    }
    if hashes.is_empty() { Err("the file contains no certificate".to_owned()) } else { Ok(hashes) }
}
