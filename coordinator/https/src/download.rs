//! Downloads a public file.

use std::time::Duration;

use http::header::LOCATION;
use http::{Request, Uri};

use crate::{address, client, exchange};

/// The time limit for one request, with its whole answer.
const LIMIT: Duration = Duration::from_mins(10);

/// Hosts of releases often redirect to their storage, but not in a long chain.
const MOST_REDIRECTS: usize = 5;

/// The content at `url`, or why it cannot be had. Fails if it has more than `most` bytes. The caller must
/// verify the content, because neither the first URL nor a redirect has to use TLS.
pub async fn download(url: &str, most: usize) -> Result<Vec<u8>, String> {
    let mut uri = address(url)?;
    for _ in 0..=MOST_REDIRECTS {
        let client = client(&uri, None).map_err(|error| error.to_string())?;
        let request = Request::get(&uri).body(String::new()).map_err(|error| error.to_string())?;
        let answer = exchange(&client, request, LIMIT, most).await.map_err(|error| error.to_string())?;
        let status = answer.status();
        match answer.headers().get(LOCATION).and_then(|next| next.to_str().ok()) {
            _ if status.is_success() => return Ok(answer.into_body()),
            Some(next) if status.is_redirection() => uri = address(&absolute(&uri, next))?,
            _ => return Err(format!("the server answers {status}")),
        }
    }
    Err(format!("the server redirects more than {MOST_REDIRECTS} times"))
}

fn absolute(from: &Uri, next: &str) -> String {
    match from.scheme().zip(from.authority()) {
        Some((scheme, server)) if next.starts_with('/') => format!("{scheme}://{server}{next}"),
        _ => next.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::response::Redirect;
    use axum::routing::get;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn download_follows_redirects_and_keeps_its_limits() {
        let routes = Router::new()
            .route("/file", get(async || "12345"))
            .route("/moved", get(async || Redirect::temporary("/file")))
            .route("/loop", get(async || Redirect::temporary("/loop")));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap());
        let _serving = tokio::spawn(axum::serve(listener, routes).into_future());
        assert_eq!(download(&format!("{server}/moved"), 5).await.unwrap(), b"12345");
        for (path, why) in [("file", "larger than 4 bytes"), ("loop", "redirects more"), ("other", "404")] {
            let error = download(&format!("{server}/{path}"), 4).await.unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
