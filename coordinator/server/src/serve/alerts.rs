//! Asks Prometheus which alerts are firing, whenever the coordinator needs to know.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::uri::Scheme;
use http::{Request, StatusCode, Uri};
use liftlock_core::rollout::alerts::{Alert, AnswerError, firing};
use liftlock_keeper::{Keeper, RECHECK_INTERVAL};
use liftlock_proto::secrets::shown_url;
use serde::Deserialize;

use crate::blocking::blocking;
use liftlock_https::{HttpsError, bearer, client, exchange};

/// The time limit for a request to Prometheus.
const LIMIT: Duration = Duration::from_secs(10);

/// The maximum size of an answer from Prometheus, in bytes. It is enough for thousands of alerts.
const MAX_BYTES: usize = 8 * 1024 * 1024;

/// The address of a Prometheus server, and the settings for authentication.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct Prometheus {
    /// The server's URL without `/api/v1/alerts`, such as `https://prometheus.example:9090`. The
    /// URL may include a path prefix.
    url: String,
    /// The file with the bearer token. It is read for every request.
    bearer_token_file: Option<PathBuf>,
    /// A file with CA certificates for verifying Prometheus' certificate. By default, the
    /// coordinator uses the system's trusted CAs.
    ca_file: Option<PathBuf>,
}

/// The reason why a request to Prometheus has failed. The message never contains the bearer token.
#[derive(Debug, thiserror::Error)]
enum AskError {
    #[error(transparent)]
    Https(#[from] HttpsError),
    #[error(
        "the server answered {0} instead of 200. Hint: Check `url` and `bearer-token-file` in the section \
         [alerts] of the coordinator's configuration"
    )]
    Status(StatusCode),
    #[error(transparent)]
    Answer(#[from] AnswerError),
}

impl Prometheus {
    /// Checks the settings. Fails if the URL is invalid, or if the token would be sent without
    /// encryption.
    pub(super) fn checked(self) -> Result<Self, String> {
        if self.url.contains('@') {
            return Err(
                "the URL in [alerts] must not contain a user name. Hint: Remove the user name, and set \
                 `bearer-token-file`"
                    .to_owned(),
            );
        }
        let url = self
            .address()
            .map_err(|why| format!("[alerts] url = \"{}\" is invalid. Cause: {why}", shown_url(&self.url)))?;
        if self.bearer_token_file.is_some() && url.scheme() != Some(&Scheme::HTTPS) {
            return Err(format!(
                "[alerts] url = \"{}\" would send the token from `bearer-token-file` unencrypted. \
                 Hint: Start the URL with https://, or remove `bearer-token-file`",
                self.url
            ));
        }
        Ok(self)
    }

    fn address(&self) -> Result<Uri, String> {
        let allowed = "Use a URL such as https://prometheus.example:9090";
        let base = self
            .url
            .parse::<Uri>()
            .map_err(|error| format!("the URL cannot be parsed. Cause: {error}. Hint: {allowed}"))?;
        let known = base.scheme().is_some_and(|scheme| *scheme == Scheme::HTTPS || *scheme == Scheme::HTTP);
        if !known || base.query().is_some() {
            return Err(format!(
                "the URL must start with http:// or https:// and must not have a query. Hint: {allowed}"
            ));
        }
        let whole = format!("{}/api/v1/alerts", self.url.trim_end_matches('/'));
        whole
            .parse::<Uri>()
            .map_err(|error| format!("the URL cannot be parsed. Cause: {error}. Hint: {allowed}"))
    }

    async fn ask(&self) -> Result<Vec<Alert>, AskError> {
        let mut request = Request::new(String::new());
        *request.uri_mut() = self.address().unwrap_or_default();
        if let Some(file) = &self.bearer_token_file {
            request.headers_mut().insert(AUTHORIZATION, bearer(file)?);
        }
        let client = client(request.uri(), self.ca_file.as_deref())?;
        let answer = exchange(&client, request, LIMIT, MAX_BYTES).await?;
        if answer.status() != StatusCode::OK {
            return Err(AskError::Status(answer.status()));
        }
        Ok(firing(answer.body())?)
    }
}

/// Asks Prometheus for the firing alerts whenever the keeper needs them.
pub(super) async fn ask(keeper: Arc<Keeper>, prometheus: Option<Prometheus>) {
    let Some(prometheus) = prometheus else { return };
    let mut changes = keeper.changes();
    loop {
        if keeper.wants_alerts() {
            let answer = prometheus.ask().await;
            let answer =
                answer.map_err(|error| format!("the request to {} failed. Cause: {error}", prometheus.url));
            let keeper = Arc::clone(&keeper);
            blocking(move || keeper.set_alerts(answer)).await;
        }
        // Wait for a change of the coordinator's state, but no longer than `RECHECK_INTERVAL`.
        let _ = tokio::time::timeout(RECHECK_INTERVAL, changes.changed()).await;
    }
}

#[cfg(test)]
mod tests;
