//! Uses an operator's kubeconfig to list the cluster's Nodes. `liftlock token create --all-nodes`
//! needs this list.

use std::path::Path;

use liftlock_proto::name::{NameError, NodeName};

use super::api::{Api, ApiError};
use super::kubeconfig::KubeconfigError;

/// The names of all Nodes of the cluster.
///
/// # Errors
/// A text that says why the Nodes cannot be listed.
pub async fn nodes(kubeconfig: &Path) -> Result<Vec<NodeName>, String> {
    let text = |error: ApiError| match error {
        ApiError::Kubeconfig(KubeconfigError::Missing(path)) => format!("{} does not exist", path.display()),
        error => error.to_string(),
    };
    let names = Api::of_operator(kubeconfig).map_err(text)?.nodes().await.map_err(text)?;
    let names: Result<Vec<NodeName>, NameError> = names.iter().map(|name| name.parse()).collect();
    names.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use liftlock_identity::files;
    use serde_json::json;

    use super::*;
    use crate::testing::http;

    #[tokio::test]
    async fn all_pages_are_listed_only_with_the_right_ca_and_a_valid_key() {
        let (url, ca) = http::https(|request| {
            let (name, next) = if request.contains("continue=more") { ("w1", "") } else { ("cp1", "more") };
            let page = json!({"metadata": {"continue": next}, "items": [{"metadata": {"name": name}}]});
            http::answer("200 OK", "", &page.to_string())
        })
        .await;
        let own = rcgen::generate_simple_self_signed(vec!["admin".to_owned()]).unwrap();
        let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("admin.conf");
        let list = async |ca: &str, key: &str| {
            let [ca, certificate, key] = [ca, &certificate, key].map(|pem| STANDARD.encode(pem));
            let text = json!({
                "current-context": "a",
                "clusters": [{"name": "a", "cluster": {"server": url, "certificate-authority-data": ca}}],
                "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
                "users": [{"name": "a", "user": {
                    "client-certificate-data": certificate, "client-key-data": key,
                }}],
            });
            files::write(&path, &text.to_string()).unwrap();
            nodes(&path).await
        };
        let names = list(&ca, &key).await.unwrap();
        assert_eq!(names.iter().map(NodeName::as_str).collect::<Vec<_>>(), ["cp1", "w1"]);
        let why = list(&certificate, &key).await.unwrap_err();
        assert!(why.contains("invalid peer certificate"), "{why}");
        let why = list(&ca, "no key").await.unwrap_err();
        assert!(why.contains("its key is invalid"), "{why}");
    }
}
