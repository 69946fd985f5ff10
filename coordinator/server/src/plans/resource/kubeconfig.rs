//! Reads the kubeconfig with which the coordinator accesses the cluster. It specifies a server, the
//! server's CA, and a token or a client certificate.
//!
//! All these values must be in the file itself, and the file must be readable only by its owner.
//! The coordinator rejects a kubeconfig that uses a login program, refers to other files or sets a
//! proxy. It does not silently ignore such fields. kube's own loader would obey them, and would
//! also take a proxy from the environment.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use kube::Config;
use liftlock_identity::files::{self, FileError};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_saphyr::Error;

use liftlock_https as https;

/// The reason why the kubeconfig cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum KubeconfigError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("the kubeconfig {} does not exist", .0.display())]
    Missing(PathBuf),
    #[error(
        "{} contains credentials, but users other than its owner can read it. Hint: Run `chown liftlock: \
         {}` and `chmod 0600 {}`",
        .0.display(), .0.display(), .0.display()
    )]
    Open(PathBuf),
    /// The kubeconfig's content is invalid or not supported. The error message never contains a
    /// secret.
    #[error("the kubeconfig {} cannot be used. Cause: {why}", path.display())]
    Unusable { path: PathBuf, why: String },
}

/// The fields of a kubeconfig that the coordinator reads. The other usual fields (`apiVersion`,
/// `kind`, `preferences`) are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct File {
    current_context: String,
    clusters: Vec<NamedCluster>,
    contexts: Vec<NamedContext>,
    users: Vec<NamedUser>,
}

#[derive(Deserialize)]
struct NamedCluster {
    name: String,
    cluster: Cluster,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Cluster {
    server: String,
    certificate_authority_data: String,
}

#[derive(Deserialize)]
struct NamedContext {
    name: String,
    context: Context,
}

#[derive(Deserialize)]
struct Context {
    cluster: String,
    user: String,
}

#[derive(Deserialize)]
struct NamedUser {
    name: String,
    user: User,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct User {
    #[serde(default)]
    token: Option<String>,
    #[serde(default)]
    client_certificate_data: Option<String>,
    #[serde(default)]
    client_key_data: Option<String>,
}

/// Reads the coordinator's kubeconfig.
pub(super) fn read(path: &Path) -> Result<Config, KubeconfigError> {
    let text = files::read(path)?.ok_or_else(|| KubeconfigError::Missing(path.to_owned()))?;
    if !files::is_owners_only(path)? {
        return Err(KubeconfigError::Open(path.to_owned()));
    }
    parse(&text).map_err(|why| KubeconfigError::Unusable { path: path.to_owned(), why })
}

fn parse(text: &str) -> Result<Config, String> {
    let options = serde_saphyr::options! { with_snippet: false };
    let file: File =
        serde_saphyr::from_str_with_options(text, options).map_err(|error| redacted_parse_error(&error))?;
    let File { current_context: current, clusters, contexts, users } = file;
    let Some(NamedContext { context, .. }) = contexts.into_iter().find(|named| named.name == current) else {
        return Err(format!(
            "the current context is `{current}`, but `contexts` has no entry with this name"
        ));
    };
    let Some(NamedCluster { cluster, .. }) = clusters.into_iter().find(|named| named.name == context.cluster)
    else {
        return Err(format!(
            "the current context uses the cluster `{}`, but `clusters` has no entry with this name",
            context.cluster
        ));
    };
    let Some(NamedUser { user, .. }) = users.into_iter().find(|named| named.name == context.user) else {
        return Err(format!(
            "the current context uses the user `{}`, but `users` has no entry with this name",
            context.user
        ));
    };
    if !cluster.server.starts_with("https://") {
        return Err(format!(
            "the server {} in `clusters` does not use HTTPS. Hint: Use https://HOST:PORT",
            cluster.server
        ));
    }
    let server = cluster.server.trim_end_matches('/');
    let url = server.parse().map_err(|_| format!("the server {server} in `clusters` is not a valid URL"))?;
    let mut config = Config::new(url);
    // With `None`, kube would trust the CAs of this machine.
    config.root_cert = Some(authorities(&cluster.certificate_authority_data)?);
    match (user.token, user.client_certificate_data, user.client_key_data) {
        (Some(token), None, None) => {
            // kube panics if the token does not fit into a header.
            HeaderValue::from_str(&token).map_err(|_| "the token contains invalid characters")?;
            config.auth_info.token = Some(token.into());
        }
        (None, Some(certificate), Some(key)) => {
            decoded("client-certificate-data", &certificate)?;
            decoded("client-key-data", &key)?;
            config.auth_info.client_certificate_data = Some(certificate.trim().to_owned());
            config.auth_info.client_key_data = Some(key.trim().into());
        }
        _ => {
            return Err(format!(
                "the user `{}` must have either a token, or both `client-certificate-data` and \
                 `client-key-data`",
                context.user
            ));
        }
    }
    Ok(config)
}

/// Returns the server's CA certificates, DER.
fn authorities(data: &str) -> Result<Vec<Vec<u8>>, String> {
    let pem = decoded("certificate-authority-data", data)?;
    https::roots(&pem).map_err(|why| format!("the CA certificate is invalid. Cause: {why}"))?;
    Ok(CertificateDer::pem_slice_iter(&pem).flatten().map(|der| der.to_vec()).collect())
}

/// Describes a parse error without revealing secrets. Most errors quote the invalid value, which
/// can be a secret. For such errors, only the position is reported.
fn redacted_parse_error(error: &Error) -> String {
    let error = error.without_snippet();
    match error {
        Error::SerdeUnknownField { field, expected, .. } => {
            format!(
                "the field `{field}` is not supported. Note: The allowed fields are {}",
                expected.join(", ")
            )
        }
        Error::SerdeMissingField { field, .. } => format!("the field `{field}` is missing"),
        error => match error.location() {
            Some(place) => {
                format!("its content is invalid at line {}, column {}", place.line(), place.column())
            }
            None => "its content is invalid".to_owned(),
        },
    }
}

fn decoded(field: &str, data: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(data.trim()).map_err(|_| format!("the field `{field}` is not valid base64"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    const TOKEN: &str = "\
apiVersion: v1
kind: Config
current-context: plans
clusters:
- name: kubernetes
  cluster: {server: \"https://10.0.0.10:6443\", certificate-authority-data: QQ==}
contexts:
- name: plans
  context: {cluster: kubernetes, user: liftlock-plans}
users:
- name: liftlock-plans
  user: {token: s3cret}
";

    fn why(text: &str) -> String {
        parse(text).err().unwrap()
    }

    #[test]
    fn kubeconfig_with_a_token_or_a_client_certificate_is_read() {
        let read = parse(TOKEN).ok().unwrap();
        assert_eq!(read.cluster_url, "https://10.0.0.10:6443/");
        assert_eq!(read.root_cert, Some(Vec::new()), "the machine's CAs must not be trusted");
        assert_eq!(serde_json::json!(read.auth_info), serde_json::json!({"token": "s3cret"}));
        let certificate =
            TOKEN.replace("token: s3cret", "client-certificate-data: Qg==, client-key-data: Qw==");
        let read = parse(&certificate).ok().unwrap();
        let expected = serde_json::json!({"client-certificate-data": "Qg==", "client-key-data": "Qw=="});
        assert_eq!(serde_json::json!(read.auth_info), expected);
    }

    // Invariant: PLAN-5
    #[test]
    fn unsupported_kubeconfig_fields_are_refused_without_showing_secrets() {
        for (before, after, expected) in [
            ("token: s3cret", "token: s3cret, exec: {command: sh}", "exec"),
            ("token: s3cret", "tokenFile: /etc/shadow", "tokenFile"),
            ("token: s3cret", "client-certificate: /etc/shadow", "client-certificate"),
            ("token: s3cret", "", "must have either a token"),
            ("token: s3cret", "token: s3cret, client-key-data: Qw==", "must have either a token"),
            ("token: s3cret", "token: [s3cret]", "its content is invalid"),
            ("user: {token: s3cret}", "user: s3cret", "its content is invalid"),
            (
                "certificate-authority-data: QQ==",
                "insecure-skip-tls-verify: true",
                "insecure-skip-tls-verify",
            ),
            ("token: s3cret", r#"token: "s3cret\n""#, "invalid characters"),
            ("QQ==", "QQ==, proxy-url: proxy", "proxy-url"),
            ("QQ==", "Q-Q", "is not valid base64"),
            ("https://", "http://", "Use https://"),
            ("current-context: plans", "current-context: other", "the current context is `other`"),
            ("user: liftlock-plans", "user: nobody", "uses the user `nobody`"),
        ] {
            let error = why(&TOKEN.replace(before, after));
            assert!(!error.contains("s3cret"), "{error}");
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }

    // Invariant: PLAN-5
    #[test]
    fn kubeconfig_that_others_can_read_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("plans.kubeconfig");
        let error = read(&path).err().unwrap().to_string();
        assert!(error.contains("does not exist"), "{error}");
        files::write(&path, TOKEN).unwrap();
        assert!(read(&path).is_ok());
        for mode in [0o640, 0o604, 0o660] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            let error = read(&path).err().unwrap().to_string();
            assert!(error.contains("chmod 0600"), "{error}");
        }
    }
}
