//! Tells kubeadm's renewal of a certificate or a kubeconfig from an operator's change of that file.

use std::collections::BTreeSet;

use camino::Utf8Path;
use liftlock_agent_host::{Host, HostResult};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

use crate::backup::Folder;
use crate::certificates;
use crate::kubeconfig::{self, ClientCertificate};

const KEY: &str = "client-key-data";
const AUTHORITY: &str = "certificate-authority-data";

/// The settings of a kubeconfig that kubeadm writes when it renews the file.
const RENEWED: [&str; 3] = [KEY, "client-certificate-data", AUTHORITY];

/// Whether the file at `path` has changed in a way in which kubeadm's renewal does not change it. A
/// renewal makes a new key, and keeps a certificate's names and a kubeconfig's other settings. It needs
/// the key of a CA, and leaves the CAs as they are in the `backup`.
pub async fn cannot_explain(
    host: &Host,
    backup: &Folder,
    path: &Utf8Path,
    before: &str,
    now: &str,
) -> HostResult<bool> {
    let (mut authorities, mut has_new_authority) = (Vec::new(), false);
    for (path, _) in certificates::authorities(host).await? {
        let pem = host.files.read(&host.layout.at(path.as_str())).await?.unwrap_or_default();
        has_new_authority |=
            host.files.read(&backup.copy_of(path.as_str())).await?.is_some_and(|old| old != pem);
        authorities.extend(Certificate::first(&pem));
    }
    let differs = match path.extension() {
        Some("conf") => is_other_kubeconfig(before, now, &authorities),
        Some("crt") => is_other_certificate(before.as_bytes(), now.as_bytes(), &authorities),
        _ => None,
    };
    let Some(differs) = differs else { return Ok(false) };
    let leaves = certificates::leaf_files(host).await?;
    let lacks_key =
        leaves.iter().any(|(leaf, missing)| missing.is_some() && leaf.file_name() == path.file_name());
    Ok(differs || has_new_authority || lacks_key)
}

/// `None` if one of the two is no kubeconfig.
fn is_other_kubeconfig(before: &str, now: &str, authorities: &[Certificate]) -> Option<bool> {
    let changed = kubeconfig::changed_settings(before, now)?;
    let is_nodes_authority = |pem: Vec<u8>| {
        Certificate::first(&pem)
            .is_some_and(|own| !own.has_chain && authorities.iter().any(|it| it.key == own.key))
    };
    let has_other_authority =
        changed.contains(AUTHORITY) && !kubeconfig::authority(now.as_bytes()).is_some_and(is_nodes_authority);
    let has_other_certificate =
        match [before, now].map(|text| kubeconfig::client_certificate(text.as_bytes())) {
            [Some(ClientCertificate::Inside(before)), Some(ClientCertificate::Inside(now))] => {
                is_other_certificate(&before, &now, authorities) == Some(true)
            }
            _ => false,
        };
    let is_renewed = changed.contains(KEY) && changed.iter().all(|name| RENEWED.contains(&name.as_str()));
    Some(!is_renewed || has_other_authority || has_other_certificate)
}

/// `None` if one of the two is no certificate.
fn is_other_certificate(before: &[u8], now: &[u8], authorities: &[Certificate]) -> Option<bool> {
    let (before, now) = (Certificate::first(before)?, Certificate::first(now)?);
    let is_signed_here = authorities.iter().any(|authority| authority.subject == now.issuer);
    Some(before.names != now.names || before.key == now.key || now.has_chain || !is_signed_here)
}

struct Certificate {
    subject: String,
    issuer: String,
    /// The common name and the hosts. The organisation is left out, because an upgrade may change it.
    names: BTreeSet<Vec<u8>>,
    /// The public key.
    key: Vec<u8>,
    /// Whether its file has more certificates.
    has_chain: bool,
}

impl Certificate {
    fn first(pem: &[u8]) -> Option<Self> {
        let mut blocks = Pem::iter_from_buffer(pem);
        let pem = blocks.next()?.ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = certificate.subject_alternative_name().ok()?;
        let hosts = names.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.as_bytes()),
            GeneralName::IPAddress(address) => Some(*address),
            _ => None,
        });
        let common = certificate.subject().iter_common_name().map(|name| name.attr_value().data);
        Some(Self {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            names: hosts.chain(common).map(<[u8]>::to_vec).collect(),
            key: certificate.public_key().raw.to_vec(),
            has_chain: blocks.next().is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
    use serde_json::json;

    use super::*;

    fn named(name: &str, hosts: &[&str]) -> CertificateParams {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    }

    fn new_key() -> KeyPair {
        KeyPair::generate().unwrap()
    }

    fn signed(issuer: &str, name: &str, hosts: &[&str], key: &KeyPair) -> String {
        named(name, hosts).signed_by(key, &Issuer::new(named(issuer, &[]), new_key())).unwrap().pem()
    }

    fn authority() -> (String, [Certificate; 1]) {
        let pem = signed("kubernetes", "kubernetes", &[], &new_key());
        (pem.clone(), [Certificate::first(pem.as_bytes()).unwrap()])
    }

    #[test]
    fn renewed_certificate_has_a_new_key_the_same_names_and_the_nodes_ca() {
        let ((pem, authorities), key, hosts) = (authority(), new_key(), ["cp1", "10.0.0.1"]);
        for issuer in ["kubernetes", "company"] {
            let before = signed(issuer, "api", &hosts, &key);
            let is_other =
                |now: &str| is_other_certificate(before.as_bytes(), now.as_bytes(), &authorities).unwrap();
            let renewed = signed("kubernetes", "api", &["10.0.0.1", "cp1"], &new_key());
            assert!(!is_other(&renewed));
            assert!(is_other(&format!("{renewed}{pem}")));
            assert!(is_other(&signed("kubernetes", "api", &hosts, &key)));
            assert!(is_other(&signed("kubernetes", "other", &hosts, &new_key())));
            assert!(is_other(&signed("kubernetes", "api", &["cp1", "10.0.0.1", "example.org"], &new_key())));
            assert!(is_other(&signed("kubernetes", "api", &["cp1", "10.0.0.2"], &new_key())));
            assert!(is_other(&signed("company", "api", &hosts, &new_key())));
        }
    }

    #[test]
    fn renewed_kubeconfig_has_new_credentials_and_nothing_else() {
        let (pem, authorities) = authority();
        let kubeconfig = |user: &str, authority: &str| {
            let (data, key) = (|text: &str| ByteString(text.into()), new_key());
            let user = json!({
                "client-certificate-data": data(&signed("kubernetes", user, &[], &key)),
                KEY: data(&key.serialize_pem()),
            });
            let cluster = json!({"server": "cp1", AUTHORITY: data(authority)});
            json!({"clusters": [{"cluster": cluster}], "users": [{"user": user}]}).to_string()
        };
        let bundle = format!("{pem}{}", authority().0);
        let (before, renewed) = (kubeconfig("admin", &pem), kubeconfig("admin", &pem));
        let is_other = |before: &str, now: &str| is_other_kubeconfig(before, now, &authorities).unwrap();
        assert!(!is_other(&before, &renewed));
        assert!(!is_other(&kubeconfig("admin", &bundle), &renewed));
        assert!(is_other(&before, &format!("# Ask before you change this.\n{before}")));
        assert!(is_other(&before, &renewed.replace(r#""server""#, r#""proxy-url":"proxy","server""#)));
        assert!(is_other(&before, &kubeconfig("admin", &bundle)));
        assert!(is_other(&before, &kubeconfig("admin", &authority().0)));
        assert!(is_other(&before, &kubeconfig("viewer", &pem)));
    }
}
