//! Serves metrics over HTTP. The metrics server has its own limits, so that its clients cannot use
//! up the connections that agents and operators need.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// The path at which Prometheus looks for metrics.
const PATH: &str = "/metrics";

/// The HTTP content type with which [`Metrics`](super::Metrics) are served.
const FORMAT: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// How many clients can be connected at the same time. Any further clients must wait.
const CLIENTS: usize = 16;

/// How long a client may be connected. Each connection gets one answer.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the server waits before it retries after an error, such as a port already in use.
const RETRY: Duration = Duration::from_secs(10);

/// Serves metrics at `http://ADDRESS/metrics`. Calls `metrics` for each request. If the address
/// cannot be used, this function logs the reason and tries again, because upgrades must not depend
/// on metrics.
pub async fn serve<F>(address: SocketAddr, metrics: impl Fn() -> F + Clone + Send + 'static)
where
    F: Future<Output = String> + Send + 'static,
{
    let listener = listen(address).await;
    tracing::info!("metrics are at http://{address}{PATH}");
    serve_on(listener, metrics).await;
}

async fn listen(address: SocketAddr) -> TcpListener {
    let mut logged = false;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) if !logged => {
                tracing::error!(
                    "cannot serve metrics at {address}. Cause: {error}. Note: The program continues without \
                     metrics, and tries again every {} s. Hint: Free this port, or set metrics-listen to \
                     another address",
                    RETRY.as_secs()
                );
                logged = true;
            }
            Err(_) => {}
        }
        sleep(RETRY).await;
    }
}

async fn serve_on<F>(listener: TcpListener, metrics: impl Fn() -> F + Clone + Send + 'static)
where
    F: Future<Output = String> + Send + 'static,
{
    let clients = Arc::new(Semaphore::new(CLIENTS));
    // The semaphore is never closed, so this loop does not end.
    while let Ok(place) = Arc::clone(&clients).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let metrics = metrics.clone();
                tokio::spawn(async move {
                    // Ignore errors and timeouts, because they affect only this client's
                    // connection.
                    let _ = timeout(CONNECTION_TIMEOUT, answer(stream, metrics)).await;
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a request for metrics");
                sleep(RETRY).await;
            }
        }
    }
}

async fn answer<F>(stream: TcpStream, metrics: impl Fn() -> F) -> Result<(), hyper::Error>
where
    F: Future<Output = String>,
{
    let service = service_fn(move |request: Request<Incoming>| {
        let text = (request.uri().path() == PATH).then(&metrics);
        async move {
            let mut response = Response::default();
            match text {
                Some(text) => {
                    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(FORMAT));
                    *response.body_mut() = Full::new(Bytes::from(text.await));
                }
                None => *response.status_mut() = StatusCode::NOT_FOUND,
            }
            Ok::<Response<Full<Bytes>>, Infallible>(response)
        }
    });
    http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn get(address: SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn metrics_server_answers_404_for_unknown_paths() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve_on(listener, || async { "x 1\n# EOF\n".to_owned() }));
        let found = get(address, PATH).await;
        assert!(
            found.starts_with("HTTP/1.1 200 OK\r\n") && found.ends_with("\r\n\r\nx 1\n# EOF\n"),
            "{found}"
        );
        assert!(found.contains("content-type: application/openmetrics-text; version=1.0.0"), "{found}");
        assert!(get(address, "/").await.starts_with("HTTP/1.1 404 Not Found\r\n"));
    }

    /// The server disconnects clients that send nothing.
    #[tokio::test(start_paused = true)]
    async fn silent_clients_cannot_block_the_metrics_server() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve_on(listener, || async { "x 1\n".to_owned() }));
        let mut silent = Vec::new();
        for _ in 0..CLIENTS {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        assert!(get(address, PATH).await.ends_with("x 1\n"));
    }
}
