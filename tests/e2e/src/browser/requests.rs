//! Sends HTTP requests without encryption.

use anyhow::Result;
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

/// Sends a request, and returns the whole answer. Does not follow redirects.
pub async fn send(
    method: Method,
    url: &str,
    headers: &[(&str, &str)],
    body: String,
) -> Result<Response<String>> {
    let client = Client::builder(TokioExecutor::new()).build_http::<String>();
    let request = Request::builder().method(method).uri(url);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let (head, body) = client.request(request.body(body)?).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    Ok(Response::from_parts(head, String::from_utf8(body.to_vec())?))
}
