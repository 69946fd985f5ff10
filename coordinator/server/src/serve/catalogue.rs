//! Fetches the catalogue, a file with the approved Kubernetes versions, from an https URL. After
//! the coordinator has stored a copy with the right checksum, it never fetches the catalogue again.

use std::time::Duration;

use http::{Request, StatusCode};
use liftlock_core::plan::catalogue::Checksum;
use liftlock_identity::files::{self, FileError};
use liftlock_keeper::{CatalogueSource, Fetched};
use liftlock_proto::secrets::shown_url;
use liftlock_proto::text_file::{self, NotText};

use liftlock_https::{HttpsClient, HttpsError, client, exchange};

/// The pause between two attempts to fetch the catalogue.
const RETRY: Duration = Duration::from_mins(1);

/// The time limit of each attempt to fetch the catalogue.
const LIMIT: Duration = Duration::from_secs(30);

/// The maximum size of a catalogue in bytes. A catalogue has only a few lines for each version.
const MAX_BYTES: usize = 1024 * 1024;

/// The reason why the catalogue could not be fetched.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Https(#[from] HttpsError),
    #[error(
        "the server answered {0} instead of 200. Hint: Check that the setting `catalogue` is the URL of the \
         file itself"
    )]
    Status(StatusCode),
    #[error(
        "the file's checksum does not match the setting `catalogue-sha256`. Note: The file's SHA-256 is \
         {0}. Hint: Check the file, or correct the setting and run `systemctl restart liftlock`"
    )]
    OtherContent(Checksum),
    #[error(transparent)]
    NoText(#[from] NotText),
    #[error(transparent)]
    File(#[from] FileError),
}

/// Downloads the catalogue of approved versions. Retries until the download succeeds. Does nothing
/// if the catalogue is configured as a local file, or was already downloaded.
pub(super) async fn fetch_with_retries(source: Option<CatalogueSource>) {
    let Some(CatalogueSource::Fetched(fetched)) = source else { return };
    loop {
        match obtain(&fetched).await {
            Ok(()) => return,
            Err(error) => {
                tracing::warn!(url = %shown_url(&fetched.url.to_string()), %error, "could not fetch the version catalogue; trying \
                     again in a minute");
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn obtain(fetched: &Fetched) -> Result<(), FetchError> {
    if fetched.read()?.is_some() {
        return Ok(());
    }
    fetch(fetched, &client(&fetched.url, None)?).await
}

/// Fetches the catalogue and stores a copy if the checksum is right.
async fn fetch(fetched: &Fetched, client: &HttpsClient) -> Result<(), FetchError> {
    let mut request = Request::new(String::new());
    request.uri_mut().clone_from(&fetched.url);
    let answer = exchange(client, request, LIMIT, MAX_BYTES).await?;
    if answer.status() != StatusCode::OK {
        return Err(FetchError::Status(answer.status()));
    }
    let sha256 = Checksum::of(answer.body());
    if sha256 != fetched.sha256 {
        return Err(FetchError::OtherContent(sha256));
    }
    text_file::decode(answer.body())?;
    files::write_named(&fetched.copy, answer.body())?;
    tracing::info!(url = %shown_url(&fetched.url.to_string()), copy = %fetched.copy.display(), "fetched the catalogue");
    Ok(())
}

#[cfg(test)]
mod tests {
    use liftlock_testing::assert_fails;

    use super::*;
    use crate::testing::http::{answer, https};

    const TEXT: &str = "[[approved]]\nversion = \"v1.31.2\"\n";

    // Invariant: PATH-6
    /// The coordinator stores a downloaded catalogue only if its checksum matches. Once the
    /// coordinator has stored the catalogue, it does not download it again.
    #[tokio::test]
    async fn catalogue_is_stored_only_if_its_checksum_matches() {
        let folder = tempfile::tempdir().unwrap();
        let mut answers = [
            answer("404 Not Found", "", ""),
            answer("302 Found", "", ""),
            answer("200 OK", "", &TEXT.replace("31.2", "31.3")),
            answer("200 OK", "", &"#".repeat(MAX_BYTES + 1)),
            answer("200 OK", "", TEXT),
        ]
        .into_iter();
        let (url, certificate) = https(move |_| answers.next().unwrap()).await;
        let ca_file = folder.path().join("ca.pem");
        files::write(&ca_file, &certificate).unwrap();
        let url = format!("{url}/catalogue.toml").parse().unwrap();
        let copy = folder.path().join("catalogue.toml");
        let wanted = Fetched { url, sha256: Checksum::of(TEXT.as_bytes()), copy };

        // The server's certificate is not signed by any CA that this machine trusts.
        assert_fails(obtain(&wanted).await, &["certificate"]);
        let client = client(&wanted.url, Some(&ca_file)).unwrap();
        for why in
            ["404", "302", "does not match the setting `catalogue-sha256`", "is unreadable or larger than"]
        {
            assert_fails(fetch(&wanted, &client).await, &[why]);
            assert_eq!(wanted.read().unwrap(), None);
        }
        fetch(&wanted, &client).await.unwrap();
        assert_eq!(wanted.read().unwrap().as_deref(), Some(TEXT));
        // The fake server has no responses left, so this call can succeed only by using the stored
        // catalogue.
        obtain(&wanted).await.unwrap();
    }
}
