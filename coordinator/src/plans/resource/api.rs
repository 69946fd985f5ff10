//! Sends requests to the cluster's API server. The coordinator uses this module to list the
//! `UpgradePlan`s, write their status and create events. `liftlock token create --all-nodes` uses
//! it to list the Nodes, with the operator's kubeconfig.
//!
//! The kube crate's client is not used, because it accepts login methods that the coordinator must
//! refuse, such as `exec` plug-ins.

use std::path::Path;
use std::time::Duration;

use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::definition::{API_VERSION, PLURAL};
use super::event::NAMESPACE;
use super::kubeconfig::{Credential, Kubeconfig, KubeconfigError};
use crate::https::{self, HttpsClient, HttpsError};

/// The time limit for opening a connection to the API server.
const CONNECT: Duration = Duration::from_secs(5);

/// The time limit for a request.
const REQUEST: Duration = Duration::from_secs(15);

/// The maximum time that the coordinator waits when the API server sends `Retry-After`. The limit
/// is needed because the coordinator cannot see changes to `UpgradePlan` objects while it waits.
const MAX_RETRY_AFTER: Duration = Duration::from_mins(1);

/// The maximum size of an answer from the API server, in bytes. This is plenty: even in a large
/// cluster, the status of an object has only a few thousand bytes.
const MAX_BYTES: usize = 16 * 1024 * 1024;

/// The number of Nodes that the API server sends in one page. A Node object can be as large as 50
/// KB. Most of that is image names.
const NODES: usize = 100;

/// The reason why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
    #[error("the {what} in {path} cannot be used. Cause: {why}")]
    Key { path: String, what: &'static str, why: String },
    #[error("the API server answered: {message} (status {code})")]
    Refused {
        code: u16,
        message: String,
        /// How long the coordinator must wait before its next request, according to the API server.
        retry_after: Option<Duration>,
    },
    /// The API server's answer is missing or incomplete.
    #[error("the request to the API server {server} failed. Cause: {why}")]
    Unreachable { server: String, why: String },
}

impl ApiError {
    /// Returns whether the error may go away by itself. For example, an API server may be
    /// unreachable or not ready during its upgrade.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Kubeconfig(_) | Self::Key { .. } => false,
            Self::Refused { code, .. } => *code >= 500 || *code == StatusCode::TOO_MANY_REQUESTS,
            Self::Unreachable { .. } => true,
        }
    }

    /// Returns how long the coordinator must wait before its next request. The API server asks for
    /// such a pause if it is overloaded or not ready.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused { retry_after, .. } => *retry_after,
            Self::Kubeconfig(_) | Self::Key { .. } | Self::Unreachable { .. } => None,
        }
    }

    /// Returns whether the request failed because the object was changed or deleted. The
    /// coordinator will see this change when it next lists the objects.
    pub(super) fn is_stale_object(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if *code == StatusCode::CONFLICT || *code == StatusCode::NOT_FOUND)
    }
}

/// A client for the API server. The server's address comes from a kubeconfig.
pub(super) struct Api {
    client: HttpsClient,
    server: String,
    authorization: Option<HeaderValue>,
}

#[derive(Deserialize)]
struct List {
    items: Vec<Value>,
}

/// One page of the API server's paginated list of Nodes.
#[derive(Deserialize)]
struct NodePage {
    metadata: PageMetadata,
    items: Vec<NodeItem>,
}

#[derive(Deserialize)]
struct PageMetadata {
    /// The token with which to request the next page of the list. It is missing or empty on the
    /// last page.
    #[serde(default, rename = "continue")]
    next: String,
}

#[derive(Deserialize)]
struct NodeItem {
    metadata: NodeMetadata,
}

#[derive(Deserialize)]
struct NodeMetadata {
    name: String,
}

/// The body of an error response from the API server.
#[derive(Deserialize)]
struct Refusal {
    message: String,
}

impl Api {
    /// Reads the coordinator's kubeconfig. Does not connect yet.
    pub(super) fn open(path: &Path) -> Result<Self, ApiError> {
        Self::with(path, Kubeconfig::read(path)?)
    }

    /// Reads the kubeconfig of an operator. Does not connect yet.
    pub(super) fn of_operator(path: &Path) -> Result<Self, ApiError> {
        Self::with(path, Kubeconfig::of_operator(path)?)
    }

    /// Creates a client from a kubeconfig. `path` is the kubeconfig's file, and is used in error
    /// messages.
    fn with(path: &Path, kubeconfig: Kubeconfig) -> Result<Self, ApiError> {
        let Kubeconfig { server, authorities, credential } = kubeconfig;
        let unusable = |what, why: String| ApiError::Key { path: path.display().to_string(), what, why };
        let roots = https::roots(&authorities).map_err(|why| unusable("CA certificate", why))?;
        let tls = ClientConfig::builder().with_root_certificates(roots);
        let (tls, authorization) = match credential {
            Credential::Token(token) => {
                let mut value = HeaderValue::try_from(format!("Bearer {token}"))
                    .map_err(|error| unusable("token", error.to_string()))?;
                value.set_sensitive(true);
                (tls.with_no_client_auth(), Some(value))
            }
            Credential::Certificate { certificate, key } => {
                let failed = |why: String| unusable("client certificate", why);
                let chain = CertificateDer::pem_slice_iter(&certificate).collect::<Result<Vec<_>, _>>();
                let chain = chain.map_err(|error| failed(error.to_string()))?;
                let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| failed(error.to_string()))?;
                (tls.with_client_auth_cert(chain, key).map_err(|error| failed(error.to_string()))?, None)
            }
        };
        let mut http = HttpConnector::new();
        http.enforce_http(false);
        http.set_connect_timeout(Some(CONNECT));
        let https = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_only()
            .enable_http1()
            .wrap_connector(http);
        Ok(Self { client: Client::builder(TokioExecutor::new()).build(https), server, authorization })
    }

    pub(super) async fn list(&self) -> Result<Vec<Value>, ApiError> {
        let List { items } = self.get(&format!("/apis/{API_VERSION}/{PLURAL}")).await?;
        Ok(items)
    }

    /// The names of all Nodes.
    pub(super) async fn nodes(&self) -> Result<Vec<String>, ApiError> {
        let (mut names, mut next) = (Vec::new(), String::new());
        loop {
            let page: NodePage = self.get(&format!("/api/v1/nodes?limit={NODES}&continue={next}")).await?;
            names.extend(page.items.into_iter().map(|node| node.metadata.name));
            next = page.metadata.next;
            if next.is_empty() {
                return Ok(names);
            }
        }
    }

    /// Requests a list of objects.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ApiError> {
        let text = self.call(Method::GET, path, String::new()).await?;
        serde_json::from_str(&text).map_err(|error| {
            let why = format!("the answer is not a list of objects. Cause: {error}");
            ApiError::Unreachable { server: self.server.clone(), why }
        })
    }

    /// Writes the status of an object. If the object has changed since it was listed, the API
    /// server reports a conflict.
    pub(super) async fn put_status(&self, name: &str, object: &Value) -> Result<(), ApiError> {
        let path = format!("/apis/{API_VERSION}/{PLURAL}/{name}/status");
        self.call(Method::PUT, &path, object.to_string()).await.map(drop)
    }

    pub(super) async fn post_event(&self, event: &Value) -> Result<(), ApiError> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/events");
        self.call(Method::POST, &path, event.to_string()).await.map(drop)
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Result<String, ApiError> {
        let unreachable = |why: String| ApiError::Unreachable { server: self.server.clone(), why };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.server))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json")
            // The API server takes `liftlock` from this header, and records it as the field manager
            // in `managedFields`.
            .header(USER_AGENT, concat!("liftlock/", env!("CARGO_PKG_VERSION")))
            .body(body)
            .map_err(|error| unreachable(error.to_string()))?;
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        let answer = https::exchange(&self.client, request, REQUEST, MAX_BYTES).await;
        let answer = answer.map_err(|error| match error {
            HttpsError::Body { why, .. } => unreachable(why.to_string()),
            error => unreachable(error.to_string()),
        })?;
        let text = String::from_utf8_lossy(answer.body()).into_owned();
        if answer.status().is_success() {
            return Ok(text);
        }
        let message = serde_json::from_str(&text).map_or_else(|_| text, |Refusal { message }| message);
        let (code, retry_after) = (answer.status().as_u16(), retry_after(answer.headers()));
        Err(ApiError::Refused { code, message, retry_after })
    }
}

/// Reads the header `Retry-After`, which Kubernetes sets to a number of seconds.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds: u64 = headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds).min(MAX_RETRY_AFTER))
}
