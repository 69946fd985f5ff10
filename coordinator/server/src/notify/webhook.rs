//! Sends notifications as POST requests. The body is either JSON for programs, or a text message in
//! the format of Slack.

use std::path::{Path, PathBuf};
use std::time::Duration;

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request};
use ring::hmac;
use serde_json::json;

use super::delivery::{DeliveryError, line_of};
use super::notice::Notice;
use liftlock_https::{address, client, refusal};

/// The time limit of a request.
const LIMIT: Duration = Duration::from_secs(30);

/// The header with the time of the request, in seconds since the Unix epoch.
const TIMESTAMP: &str = "liftlock-timestamp";

/// The HTTP header with the signature. Its value is `sha256=`, followed by the HMAC-SHA256 of
/// `<timestamp>.<body>` in lower-case hexadecimal digits.
const SIGNATURE: &str = "liftlock-signature";

/// A URL that gets notifications.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Webhook {
    pub(super) format: Format,
    pub(super) place: Place,
    /// The file with the secret key for signing requests. Without this file, requests are not
    /// signed.
    pub(super) secret_file: Option<PathBuf>,
    /// The file with the CA certificates used to verify the server's certificate. If this is not
    /// set, the coordinator uses the system's CA certificates.
    pub(super) ca_file: Option<PathBuf>,
}

/// The format of the requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    Slack,
}

/// The source of the webhook's URL: the configuration or a separate file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Place {
    /// The URL is written directly in the configuration.
    Url(String),
    /// The URL is a secret, and is stored in this file. The file is read for every request.
    File(PathBuf),
}

impl Webhook {
    pub(super) async fn post(&self, notice: &Notice, now_ms: u64) -> Result<(), DeliveryError> {
        let (url, place) = match &self.place {
            Place::Url(url) => (url.clone(), "the configuration".to_owned()),
            Place::File(file) => (line_of(file)?, file.display().to_string()),
        };
        let failed = |source| DeliveryError::Https { url: url.clone(), source };
        let mut request = Request::new(self.body(notice));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = address(&url).map_err(|why| DeliveryError::Address { place, why })?;
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(file) = &self.secret_file {
            let timestamp = now_ms / 1000;
            let signature = signature(&line_of(file)?, timestamp, request.body());
            request.headers_mut().insert(TIMESTAMP, HeaderValue::from(timestamp));
            // This conversion cannot fail, because all characters of a signature are valid in an
            // HTTP header.
            if let Ok(signature) = HeaderValue::from_str(&signature) {
                request.headers_mut().insert(SIGNATURE, signature);
            }
        }
        let client = client(request.uri(), self.ca_file.as_deref()).map_err(failed)?;
        match refusal(&client, request, LIMIT).await.map_err(failed)? {
            None => Ok(()),
            Some((status, body)) => Err(DeliveryError::Status { url, status, body }),
        }
    }

    /// The paths of the files that contain the secrets for this webhook.
    pub(super) fn secrets(&self) -> Vec<&Path> {
        let url = match &self.place {
            Place::Url(_) => None,
            Place::File(file) => Some(file),
        };
        url.into_iter().chain(&self.secret_file).map(PathBuf::as_path).collect()
    }

    fn body(&self, notice: &Notice) -> String {
        match self.format {
            Format::Json => json!(notice).to_string(),
            Format::Slack => {
                let text = escaped(&format!("{}\n{}", notice.title, notice.text));
                json!({"text": text, "mrkdwn": false}).to_string()
            }
        }
    }
}

fn signature(secret: &str, timestamp: u64, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let tag = hmac::sign(&key, format!("{timestamp}.{body}").as_bytes());
    format!("sha256={}", hex::encode(tag.as_ref()))
}

/// Escapes `&`, `<` and `>`, because Slack uses these characters for links and mentions
/// (<https://api.slack.com/docs/message-formatting>). Other markup needs no escaping: the message
/// disables it with `"mrkdwn": false`.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value comes from this command:
    /// `printf '1767236400.{"a":1}' | openssl dgst -sha256 -hmac s3cret`
    #[test]
    fn webhook_signature_matches_the_hmac_that_openssl_computes() {
        let expected = "sha256=47518ba090f57c0a8f0ed8eb4d2f1a043af7af57b3a1d0f809f7629ab9ea749c";
        assert_eq!(signature("s3cret", 1_767_236_400, r#"{"a":1}"#), expected);
    }
}
