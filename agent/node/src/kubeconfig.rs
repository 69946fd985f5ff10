//! Finds the certificates in a kubeconfig. The kubeconfig is expected to come from kubeadm.

use camino::Utf8PathBuf;
use k8s_openapi::ByteString;
use serde::Deserialize;

/// Where a kubeconfig's client certificate is stored. The certificate is in PEM format.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    /// The certificate is embedded in the kubeconfig.
    Inside(Vec<u8>),
    /// The certificate is in a separate file. A relative path starts at the kubeconfig's folder.
    File(Utf8PathBuf),
}

#[derive(Deserialize)]
struct Kubeconfig {
    users: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    user: User,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct User {
    client_certificate_data: Option<ByteString>,
    client_certificate: Option<Utf8PathBuf>,
}

/// Returns the first client certificate among the users in a kubeconfig. A kubeconfig from kubeadm
/// has only one user. Returns `None` if no user has a certificate, or if the content is not a
/// kubeconfig.
pub fn client_certificate(kubeconfig: &[u8]) -> Option<ClientCertificate> {
    let kubeconfig: Kubeconfig = serde_saphyr::from_str(std::str::from_utf8(kubeconfig).ok()?).ok()?;
    kubeconfig.users.into_iter().find_map(|Named { user }| match user.client_certificate_data {
        Some(ByteString(pem)) => Some(ClientCertificate::Inside(pem)),
        None => user.client_certificate.map(ClientCertificate::File),
    })
}

/// The CA certificates that are embedded in the first `clusters` entry of a kubeconfig, as PEM.
/// `None` if there are none, or if the content is not a kubeconfig.
pub fn authority(kubeconfig: &[u8]) -> Option<Vec<u8>> {
    #[derive(Deserialize)]
    struct Clusters {
        clusters: Vec<Entry>,
    }
    #[derive(Deserialize)]
    struct Entry {
        cluster: Cluster,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "kebab-case")]
    struct Cluster {
        certificate_authority_data: Option<ByteString>,
    }
    let Clusters { clusters } = serde_saphyr::from_str(std::str::from_utf8(kubeconfig).ok()?).ok()?;
    Some(clusters.into_iter().next()?.cluster.certificate_authority_data?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeconfig_can_embed_its_client_certificate_or_refer_to_a_file() {
        let of = |user: &str| client_certificate(format!("users: [{{name: x, user: {user}}}]").as_bytes());
        let inside = of("{client-certificate-data: cGVt, client-key-data: a2V5}");
        assert_eq!(inside, Some(ClientCertificate::Inside(b"pem".to_vec())));
        let file = of("{client-certificate: pki/current.pem, client-key: pki/current.pem}");
        assert_eq!(file, Some(ClientCertificate::File("pki/current.pem".into())));
        assert_eq!(of("{token: x}"), None);
        assert_eq!(client_certificate(b"admin of cp1"), None);
    }
}
