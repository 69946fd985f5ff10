//! Requests to an API server with the credentials of one kubeconfig.

use std::pin::pin;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use camino::Utf8PathBuf;
use futures::{AsyncBufReadExt as _, Stream, StreamExt as _};
use http::{Request, StatusCode};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::WatchEvent;
use kube::{Client, Config, Error};
use liftlock_agent_host::{HostError, HostResult};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::client::client;
use super::failure::described;

/// The time limit for one request. For a watch, the limit applies only until the answer begins.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// An API server forbids everything until it has read the RBAC rules. So this soon after an outage,
/// a forbidden request may still succeed.
const STARTS_WITHIN: Duration = Duration::from_mins(1);

/// The credentials in a kubeconfig, and the API server to which they are sent.
pub(super) struct Access {
    kubeconfig: Utf8PathBuf,
    /// The address of one API server. If set, it overrides the server in the
    /// kubeconfig.
    server: Option<String>,
    /// Whether the certificate of `server` must be valid for the server in the kubeconfig.
    is_detour: bool,
    /// The client, and the servers in the kubeconfig from which it was made.
    client: Mutex<Option<(Client, Vec<String>)>>,
    /// An operator's client, which is used instead of the kubeconfig. It renews its own credentials.
    given: Option<Client>,
    /// When the server last did not answer.
    away_at: std::sync::Mutex<Option<Instant>>,
}

/// A request that failed or was refused.
#[derive(Debug)]
pub(super) enum Refusal {
    /// The API server's error message.
    Status(Box<kube::core::Status>),
    /// There was no answer, or it could not be parsed.
    Other(String),
}

impl Access {
    pub(super) fn new(kubeconfig: Utf8PathBuf) -> Self {
        Self {
            kubeconfig,
            server: None,
            is_detour: false,
            client: Mutex::new(None),
            given: None,
            away_at: None.into(),
        }
    }

    /// Sends all requests through `client`, which is connected to `server`.
    pub(super) fn through(client: Client, server: String) -> Self {
        Self { server: Some(server), given: Some(client), ..Self::new(Utf8PathBuf::new()) }
    }

    /// Whether this is an operator's access, not a node's.
    pub(super) fn is_given(&self) -> bool {
        self.given.is_some()
    }

    /// Returns a copy that uses the same credentials but connects to `server`, such as
    /// `https://172.30.0.11:6443`.
    pub(super) fn to_server(&self, server: String) -> Self {
        Self { server: Some(server), ..Self::new(self.kubeconfig.clone()) }
    }

    /// Like [`Self::to_server`], but checks the certificate as a client would whose connection to
    /// the kubeconfig's server ends up at `server`.
    pub(super) fn by_detour_to(&self, server: String) -> Self {
        Self { is_detour: true, ..self.to_server(server) }
    }

    /// Describes the API server for error messages. Returns the server's address if the address was
    /// set explicitly. Otherwise returns a text that names the kubeconfig that contains the
    /// address.
    pub(super) fn endpoint(&self) -> String {
        match &self.server {
            Some(server) => server.clone(),
            None => format!("the API server named in {}", self.kubeconfig),
        }
    }

    /// Sends a request and parses the answer. If this fails, the error message begins with `what`,
    /// for example `cannot read the Node`.
    pub(super) async fn json<T: DeserializeOwned>(
        &self,
        what: &str,
        request: &Request<Vec<u8>>,
    ) -> HostResult<T> {
        self.try_json(request).await.map_err(|refusal| self.error(what, &refusal))
    }

    /// Sends a request and parses the answer. Returns `None` if the API server answers that the
    /// path does not exist (404).
    pub(super) async fn json_opt<T: DeserializeOwned>(
        &self,
        what: &str,
        request: &Request<Vec<u8>>,
    ) -> HostResult<Option<T>> {
        match self.try_json(request).await {
            Ok(answer) => Ok(Some(answer)),
            Err(Refusal::Status(status)) if status.code == 404 => Ok(None),
            Err(refusal) => Err(self.error(what, &refusal)),
        }
    }

    /// Sends a request with a precondition, such as the uid of the object to delete. Succeeds if
    /// the object no longer exists (404), or if the precondition no longer holds (409).
    pub(super) async fn if_unchanged(&self, what: &str, request: &Request<Vec<u8>>) -> HostResult<()> {
        match self.try_json::<IgnoredAny>(request).await {
            Ok(_) => Ok(()),
            Err(Refusal::Status(status)) if matches!(status.code, 404 | 409) => Ok(()),
            Err(refusal) => Err(self.error(what, &refusal)),
        }
    }

    /// Sends a request and parses the answer. If the API server refuses the request, returns the
    /// refusal unchanged, so that the caller can examine it.
    pub(super) async fn try_json<T: DeserializeOwned>(
        &self,
        request: &Request<Vec<u8>>,
    ) -> Result<T, Refusal> {
        let text = self.text(request).await?;
        serde_json::from_str(&text).map_err(|error| unreadable(&error))
    }

    pub(super) async fn text(&self, request: &Request<Vec<u8>>) -> Result<String, Refusal> {
        self.call(request, |client, request| async move { client.request_text(request).await }).await
    }

    /// Sends a request and passes each line of the answer to `wants_more`, until that returns false.
    /// Use this for answers that do not fit into memory.
    pub(super) async fn lines_while(
        &self,
        request: &Request<Vec<u8>>,
        mut wants_more: impl FnMut(&str) -> Result<bool, Refusal>,
    ) -> Result<(), Refusal> {
        let reading = async {
            let answer =
                self.call(request, |client, request| async move { client.request_stream(request).await });
            let mut lines = pin!(answer.await?.lines());
            while let Some(next) = lines.next().await {
                if !wants_more(&next.map_err(|error| Refusal::Other(described(&error)))?)? {
                    break;
                }
            }
            Ok(())
        };
        let unread = || Refusal::Other(format!("the response was not complete within {REQUEST_TIMEOUT:?}"));
        tokio::time::timeout(REQUEST_TIMEOUT, reading).await.unwrap_or_else(|_| Err(unread()))
    }

    pub(super) async fn events<T: DeserializeOwned + Clone>(
        &self,
        request: &Request<Vec<u8>>,
    ) -> Result<impl Stream<Item = Result<WatchEvent<T>, Error>> + use<T>, Refusal> {
        self.call(request, |client, request| async move { client.request_events(request).await }).await
    }

    /// Sends a request. If the server rejects the credentials, rereads the kubeconfig and repeats
    /// the request. The kubelet or `kubeadm certs renew` may have replaced the credentials in the
    /// meantime. The kubeconfig is also reread for the first request after a connection error.
    async fn call<T, F>(
        &self,
        request: &Request<Vec<u8>>,
        send: impl Fn(Client, Request<Vec<u8>>) -> F,
    ) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            let (client, fresh) = self.client().await?;
            let refusal = match tokio::time::timeout(REQUEST_TIMEOUT, send(client, request.clone())).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => Refusal::from(error),
                Err(_) => Refusal::Other(format!("the API server did not answer within {REQUEST_TIMEOUT:?}")),
            };
            let unauthorized =
                matches!(&refusal, Refusal::Status(status) if status.code == StatusCode::UNAUTHORIZED);
            if unauthorized || matches!(refusal, Refusal::Other(_)) {
                *self.client.lock().await = None;
            }
            if matches!(refusal, Refusal::Other(_)) {
                *self.away_at() = Some(Instant::now());
            }
            if fresh || !unauthorized {
                return Err(refusal);
            }
        }
    }

    /// Returns a client, and whether it is new. It follows the kubeconfig to another server, because
    /// kubeadm can give the kubelet one, and the agent must see the outages that the kubelet sees.
    async fn client(&self) -> Result<(Client, bool), Refusal> {
        if let Some(client) = &self.given {
            return Ok((client.clone(), true));
        }
        let mut kept = self.client.lock().await;
        let kubeconfig = Kubeconfig::read_from(&self.kubeconfig);
        let clusters = kubeconfig.iter().flat_map(|kubeconfig| &kubeconfig.clusters);
        let servers: Vec<String> =
            clusters.filter_map(|named| named.cluster.as_ref()?.server.clone()).collect();
        // kubeadm empties the file before it writes the new content.
        if let Some((client, _)) = kept.as_ref().filter(|(_, known)| servers.is_empty() || *known == servers)
        {
            return Ok((client.clone(), false));
        }
        let unusable = |error: &(dyn std::error::Error + 'static)| {
            Refusal::Other(format!(
                "{} is not a usable kubeconfig. Cause: {}",
                self.kubeconfig,
                described(error)
            ))
        };
        let kubeconfig = kubeconfig.map_err(|error| unusable(&error))?;
        let mut config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default())
            .await
            .map_err(|error| unusable(&error))?;
        if let Some(server) = &self.server {
            let host = config.cluster_url.host().map(|host| host.trim_matches(['[', ']']).to_owned());
            config.tls_server_name = config.tls_server_name.or(host).filter(|_| self.is_detour);
            config.cluster_url = server.parse().map_err(|error| unusable(&error))?;
        }
        // This client never retries a request, because the drain must see every HTTP 429 that
        // refuses an eviction. The client also ignores the proxy in the agent's environment. That
        // proxy is meant for package repositories, not for the cluster's network.
        let client = client(&config).map_err(|error| unusable(&*error))?;
        *kept = Some((client.clone(), servers));
        Ok((client, true))
    }

    fn away_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.away_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn error(&self, what: &str, refusal: &Refusal) -> HostError {
        let (why, transient) = match refusal {
            Refusal::Status(status) if status.code == 403 => {
                (error_text(status), self.away_at().is_some_and(|at| at.elapsed() < STARTS_WITHIN))
            }
            Refusal::Status(status) => (error_text(status), !is_permanent_error(status.code)),
            Refusal::Other(why) => (why.clone(), true),
        };
        HostError::Api { what: what.to_owned(), endpoint: self.endpoint(), why, transient }
    }
}

pub(super) fn unreadable(error: &serde_json::Error) -> Refusal {
    Refusal::Other(format!("cannot parse the API server's response. Cause: {error}"))
}

/// Whether an error with this HTTP status code is permanent, so that a retry would fail in the same
/// way.
fn is_permanent_error(code: u16) -> bool {
    matches!(code, 400 | 404 | 405 | 409 | 410 | 415 | 422)
}

/// The API server's error as text: its message, its causes and its code.
pub(super) fn error_text(status: &kube::core::Status) -> String {
    let causes =
        status.details.iter().flat_map(|details| &details.causes).map(|cause| cause.message.as_str());
    let messages: Vec<&str> = std::iter::once(status.message.as_str())
        .chain(causes)
        .filter(|message| !message.is_empty())
        .collect();
    let reason = if status.reason.is_empty() {
        StatusCode::from_u16(status.code).ok().and_then(|code| code.canonical_reason()).unwrap_or("Unknown")
    } else {
        status.reason.as_str()
    };
    let text =
        if messages.is_empty() { "the API server returned an error".to_owned() } else { messages.join(" ") };
    format!("{text} ({} {reason})", status.code)
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(status) => Self::Status(status),
            error => Self::Other(described(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn error_text_uses_the_name_of_the_http_status_if_the_reason_is_empty() {
        for (code, reason, message, expected) in [
            (409, "AlreadyExists", "it exists", "it exists (409 AlreadyExists)"),
            (409, "", "it exists", "it exists (409 Conflict)"),
            (503, "", "", "the API server returned an error (503 Service Unavailable)"),
            (599, "", "it broke", "it broke (599 Unknown)"),
            (0, "", "", "the API server returned an error (0 Unknown)"),
        ] {
            let status = json!({"code": code, "reason": reason, "message": message});
            assert_eq!(error_text(&serde_json::from_value(status).unwrap()), expected);
        }
    }

    #[test]
    fn forbidden_request_is_repeated_only_right_after_an_outage() {
        let access = Access::new("admin.conf".into());
        let forbidden = Refusal::Status(Box::new(kube::core::Status { code: 403, ..Default::default() }));
        let now = Instant::now();
        for (away_at, is_repeated) in
            [(None, false), (Some(now), true), (now.checked_sub(STARTS_WITHIN), false)]
        {
            *access.away_at() = away_at;
            assert!(
                matches!(access.error("", &forbidden), HostError::Api { transient, .. } if transient == is_repeated)
            );
        }
    }
}
