//! Tells kubeadm's renewal of a certificate or a kubeconfig from an operator's change of that file.

use std::collections::BTreeSet;

use camino::Utf8Path;
use liftlock_agent_host::{Host, HostResult};
use serde_json::Value;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

use crate::backup::Folder;
use crate::{certificates, yaml};

/// Whether the file at `path` has changed in a way in which kubeadm's renewal does not change it. A
/// renewal keeps a certificate's names and a kubeconfig's servers and users. It needs the key of a CA,
/// and leaves the CAs as they are in the `backup`.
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
        authorities.push(pem);
    }
    let differs = match path.extension() {
        Some("conf") => parties(before).zip(parties(now)).map(|(before, now)| before != now),
        Some("crt") => is_other_certificate(before.as_bytes(), now.as_bytes(), &authorities),
        _ => None,
    };
    let Some(differs) = differs else { return Ok(false) };
    let leaves = certificates::leaf_files(host).await?;
    let lacks_key =
        leaves.iter().any(|(leaf, missing)| missing.is_some() && leaf.file_name() == path.file_name());
    Ok(differs || has_new_authority || lacks_key)
}

/// The servers and the users of a kubeconfig.
fn parties(kubeconfig: &str) -> Option<BTreeSet<String>> {
    let kubeconfig = yaml::read::<Value>(kubeconfig).ok()?;
    let all = |list: &str, field: &'static str| {
        Some(kubeconfig.get(list)?.as_array()?.iter().filter_map(move |entry| entry.pointer(field)?.as_str()))
    };
    Some(all("clusters", "/cluster/server")?.chain(all("users", "/name")?).map(str::to_owned).collect())
}

/// `None` if one of the two is no certificate.
fn is_other_certificate(before: &[u8], now: &[u8], authorities: &[Vec<u8>]) -> Option<bool> {
    let (before, now) = (Names::of(before)?, Names::of(now)?);
    let mut authorities = authorities.iter().filter_map(|pem| Names::of(pem));
    Some(before.hosts != now.hosts || !authorities.any(|authority| authority.subject == now.issuer))
}

struct Names {
    subject: String,
    issuer: String,
    hosts: BTreeSet<Vec<u8>>,
}

impl Names {
    fn of(pem: &[u8]) -> Option<Self> {
        let pem = Pem::iter_from_buffer(pem).next()?.ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = certificate.subject_alternative_name().ok()?;
        let hosts = names.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.as_bytes().to_vec()),
            GeneralName::IPAddress(address) => Some(address.to_vec()),
            _ => None,
        });
        Some(Self {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            hosts: hosts.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn certificate(issuer: &str, hosts: &[&str]) -> Vec<u8> {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, issuer);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem().into_bytes()
    }

    #[test]
    fn certificate_with_other_hosts_or_a_foreign_issuer_is_no_renewal() {
        let authorities = [certificate("kubernetes", &[])];
        for issuer in ["kubernetes", "company"] {
            let before = certificate(issuer, &["cp1", "10.0.0.1"]);
            let is_other = |issuer, hosts: &[&str]| {
                is_other_certificate(&before, &certificate(issuer, hosts), &authorities).unwrap()
            };
            assert!(!is_other("kubernetes", &["10.0.0.1", "cp1"]));
            assert!(is_other("kubernetes", &["cp1", "10.0.0.1", "api.example.org"]));
            assert!(is_other("kubernetes", &["cp1", "10.0.0.2"]));
            assert!(is_other("company", &["cp1", "10.0.0.1"]));
        }
    }
}
