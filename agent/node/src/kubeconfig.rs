//! Reads a kubeconfig's certificates and settings. The kubeconfig is expected to come from kubeadm.

use std::collections::BTreeSet;

use camino::Utf8PathBuf;
use k8s_openapi::ByteString;
use serde::Deserialize;
use serde_json::Value;

use crate::yaml;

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

/// The names of the settings in which two kubeconfigs differ, such as `server`. kubeadm writes a file in
/// its own layout, so order, empty values and `kind` do not count. `None` if one is no kubeconfig.
pub fn changed_settings(before: &str, now: &str) -> Option<BTreeSet<String>> {
    let [before, now] = [before, now].map(|text| {
        let kubeconfig = yaml::read::<Value>(text).ok().filter(|it| it["clusters"].is_array())?;
        Some(settings(&[], &kubeconfig))
    });
    let (before, now) = (before?, now?);
    let names = before.symmetric_difference(&now).filter_map(|(path, _)| path.last());
    Some(names.filter(|name| !matches!(name.as_str(), "kind" | "apiVersion")).cloned().collect())
}

/// Each value below `path`, with its own path. An entry of a list goes by its name if it has one.
fn settings(path: &[String], value: &Value) -> BTreeSet<(Vec<String>, String)> {
    let below = |name: String, value| settings(&[path, &[name]].concat(), value);
    match value {
        Value::Object(fields) => fields.iter().flat_map(|(name, value)| below(name.clone(), value)).collect(),
        Value::Array(entries) => {
            let name = |(index, entry): (usize, &Value)| {
                entry.get("name").map_or(index.to_string(), Value::to_string)
            };
            entries.iter().enumerate().flat_map(|entry| below(name(entry), entry.1)).collect()
        }
        _ if value.is_null() || *value == false || *value == "" => BTreeSet::new(),
        _ => BTreeSet::from([(path.to_vec(), value.to_string())]),
    }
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

    /// kubeadm v1.33.4 has changed the layout of a file in these ways.
    #[test]
    fn layout_is_no_setting() {
        let by_hand = "clusters:\n- {name: b, cluster: {server: b, proxy-url: '', insecure-skip-tls-verify: false}}\n\
                       - {name: a, cluster: {server: a}}  # mine\n";
        let rewritten = "clusters:\n- {cluster: {server: a}, name: a}\n- {cluster: {server: b}, name: b}\n\
                         kind: Config\npreferences: {}\n";
        let changed = |now: &str| changed_settings(by_hand, now).map(Vec::from_iter);
        assert_eq!(changed(rewritten).unwrap(), [""; 0]);
        assert_eq!(changed(&rewritten.replace("server: a", "server: b")).unwrap(), ["server"]);
        assert_eq!(changed(&format!("{rewritten}current-context: a\n")).unwrap(), ["current-context"]);
        assert_eq!(changed("half a fi"), None);
    }
}
