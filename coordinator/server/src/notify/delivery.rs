//! Sends one notification to one destination.

use std::path::{Path, PathBuf};

use http::StatusCode;
use liftlock_core::rollout::hooks::origin;
use liftlock_identity::files::{self, FileError};

use super::notice::Notice;
use super::settings::Via;
use liftlock_https::HttpsError;

/// The reason why a destination has not accepted a notification. The text contains no secrets. If
/// the text mentions a URL, it shows only the host.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} does not exist", .0.display())]
    NoFile(PathBuf),
    #[error("{} must contain exactly one line of text", .0.display())]
    NoLine(PathBuf),
    #[error("{place} has no valid URL. Cause: {why}")]
    Address { place: String, why: String },
    #[error("the request to {} failed. Cause: {source}", origin(.url))]
    Https { url: String, source: HttpsError },
    #[error("{} answered {status} instead of 2xx: {body}", origin(.url))]
    Status { url: String, status: StatusCode, body: String },
    #[error("cannot send the message through the mail server {server}. Cause: {why}")]
    Mail { server: String, why: String },
    #[error("the mail server {server} accepted the mail only for some recipients. Cause: {why}")]
    Recipients { server: String, why: String },
    #[error("the mail server {server} did not answer within {seconds} s")]
    MailTimeout { server: String, seconds: u64 },
}

impl Via {
    /// Sends the notification, and waits until the destination has accepted it.
    pub(super) async fn deliver(&self, notice: &Notice, now_ms: u64) -> Result<(), DeliveryError> {
        match self {
            Self::Webhook(webhook) => webhook.post(notice, now_ms).await,
            Self::Email(mail) => mail.send(notice).await,
        }
    }

    /// Checks that the files with secrets can be read. Sends nothing.
    pub(super) fn check(&self) -> Result<(), DeliveryError> {
        let files = match self {
            Self::Webhook(webhook) => webhook.secrets(),
            Self::Email(mail) => mail.secrets(),
        };
        files.into_iter().try_for_each(|file| line_of(file).map(drop))
    }
}

/// Reads a secret or a URL from a file that contains nothing else. Ignores a line break at the end,
/// because editors may add one.
pub(super) fn line_of(file: &Path) -> Result<String, DeliveryError> {
    let text = files::read(file)?.ok_or_else(|| DeliveryError::NoFile(file.to_owned()))?;
    let line = text.trim();
    let is_line = !line.is_empty() && !line.contains(char::is_control);
    if is_line { Ok(line.to_owned()) } else { Err(DeliveryError::NoLine(file.to_owned())) }
}
