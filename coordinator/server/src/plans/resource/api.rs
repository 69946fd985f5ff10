//! Sends requests to the cluster's API server. The coordinator uses this module to list the
//! `UpgradePlan`s, write their status and create events. `liftlock token create --all-nodes` uses
//! it to list the Nodes, with the operator's kubeconfig.

use std::path::Path;
use std::time::Duration;

use http::header::{ACCEPT, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use kube::Client;
use kube::api::{ListParams, PostParams};
use kube::core::{Request, request};
use liftlock_proto::causes::causes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::definition::{API_VERSION, PLURAL};
use super::event::NAMESPACE;
use super::kubeconfig::{self, KubeconfigError};
use liftlock_https::HttpsError;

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

/// The reason why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error(transparent)]
    Kubeconfig(#[from] KubeconfigError),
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
            Self::Kubeconfig(_) => false,
            Self::Refused { code, .. } => *code >= 500 || *code == StatusCode::TOO_MANY_REQUESTS,
            Self::Unreachable { .. } => true,
        }
    }

    /// Returns how long the coordinator must wait before its next request. The API server asks for
    /// such a pause if it is overloaded or not ready.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused { retry_after, .. } => *retry_after,
            Self::Kubeconfig(_) | Self::Unreachable { .. } => None,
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
    client: Client,
    server: String,
}

/// A list of objects.
#[derive(Deserialize)]
struct List<T> {
    items: Vec<T>,
}

/// The body of an error response from the API server.
#[derive(Deserialize)]
struct Refusal {
    message: String,
}

impl Api {
    /// Reads the coordinator's kubeconfig. Does not connect yet.
    pub(super) fn open(path: &Path) -> Result<Self, ApiError> {
        let mut config = kubeconfig::read(path)?;
        config.connect_timeout = Some(CONNECT);
        // The caller decides when to try again, because it must also obey `Retry-After`.
        config.default_retry = false;
        config.headers = vec![
            (ACCEPT, HeaderValue::from_static("application/json")),
            // The API server takes `liftlock` from this header, and records it as the field manager
            // in `managedFields`.
            (USER_AGENT, HeaderValue::from_static(concat!("liftlock/", env!("CARGO_PKG_VERSION")))),
        ];
        let server = config.cluster_url.to_string().trim_end_matches('/').to_owned();
        // kube's error is left out, because it can quote a line of the key.
        let client = Client::try_from(config).map_err(|_| KubeconfigError::Unusable {
            path: path.to_owned(),
            why: "the client certificate or its key is invalid, or they do not belong together".to_owned(),
        })?;
        Ok(Self { client, server })
    }

    pub(super) async fn list(&self) -> Result<Vec<Value>, ApiError> {
        Ok(self.get(&upgrade_plans(), &ListParams::default()).await?.items)
    }

    /// Requests a list of objects.
    async fn get<T: DeserializeOwned>(&self, of: &Request, wanted: &ListParams) -> Result<List<T>, ApiError> {
        let text = self.call(of.list(wanted)).await?;
        serde_json::from_str(&text)
            .map_err(|error| self.unreachable(format!("the answer is not a list of objects. Cause: {error}")))
    }

    /// Writes the status of an object. If the object has changed since it was listed, the API
    /// server reports a conflict.
    pub(super) async fn put_status(&self, name: &str, object: &Value) -> Result<(), ApiError> {
        let body = object.to_string().into_bytes();
        let request = upgrade_plans().replace_subresource("status", name, &PostParams::default(), body);
        self.call(request).await.map(drop)
    }

    pub(super) async fn post_event(&self, event: &Value) -> Result<(), ApiError> {
        let events = Request::new(format!("/api/v1/namespaces/{NAMESPACE}/events"));
        self.call(events.create(&PostParams::default(), event.to_string().into_bytes())).await.map(drop)
    }

    fn unreachable(&self, why: String) -> ApiError {
        ApiError::Unreachable { server: self.server.clone(), why }
    }

    /// Sends a request and reads the answer. `kube::Api` would drop the header `Retry-After`, and
    /// would read an answer of any size.
    async fn call(
        &self,
        request: Result<http::Request<Vec<u8>>, request::Error>,
    ) -> Result<String, ApiError> {
        let exchange = async {
            let request = request.map_err(|error| error.to_string())?;
            let answer = self.client.send(request.map(Into::into)).await.map_err(|error| match error {
                kube::Error::Service(cause) => causes(&*cause),
                error => causes(&error),
            })?;
            let (head, body) = answer.into_parts();
            let body = Limited::new(body, MAX_BYTES).collect().await.map_err(|error| error.to_string())?;
            Ok((head, String::from_utf8_lossy(&body.to_bytes()).into_owned()))
        };
        let answer = tokio::time::timeout(REQUEST, exchange).await;
        let answer = answer.unwrap_or_else(|_| Err(HttpsError::Slow(REQUEST).to_string()));
        let (head, text) = answer.map_err(|why| self.unreachable(why))?;
        if head.status.is_success() {
            return Ok(text);
        }
        let message = serde_json::from_str(&text).map_or_else(|_| text, |Refusal { message }| message);
        let (code, retry_after) = (head.status.as_u16(), retry_after(&head.headers));
        Err(ApiError::Refused { code, message, retry_after })
    }
}

fn upgrade_plans() -> Request {
    Request::new(format!("/apis/{API_VERSION}/{PLURAL}"))
}

/// Reads the header `Retry-After`, which Kubernetes sets to a number of seconds.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds: u64 = headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds).min(MAX_RETRY_AFTER))
}
