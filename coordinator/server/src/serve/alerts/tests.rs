use liftlock_identity::files;
use liftlock_testing::assert_fails;

use super::*;
use crate::testing::http::{answer, closed_port, http};

fn prometheus(url: &str) -> Prometheus {
    Prometheus { url: url.to_owned(), bearer_token_file: None, ca_file: None }
}

#[tokio::test]
async fn request_to_prometheus_keeps_the_path_of_the_configured_url() {
    let body = r#"{"status":"success","data":{"alerts":[{"labels":{"alertname":"A"},"state":"firing"}]}}"#;
    let (sender, asked) = std::sync::mpsc::channel();
    let address = http(move |request| {
        sender.send(request.to_owned()).unwrap();
        answer("200 OK", "", body)
    })
    .await;
    let alerts = prometheus(&format!("http://{address}/prom/")).ask().await.unwrap();
    assert_eq!(alerts.len(), 1);
    let asked = asked.recv().unwrap();
    assert!(asked.starts_with("GET /prom/api/v1/alerts HTTP/1.1\r\n"), "{asked}");
}

#[tokio::test]
async fn error_says_what_is_wrong_with_the_answer_from_prometheus() {
    for (status, body, why) in [
        ("503 Service Unavailable", "", "the server answered 503"),
        ("302 Found", "", "the server answered 302"),
        ("200 OK", "<html>", "is not a list of Prometheus alerts"),
        ("200 OK", &"x".repeat(MAX_BYTES + 1), "is unreadable or larger than"),
    ] {
        let answer = answer(status, "", body);
        let address = http(move |_| answer.clone()).await;
        assert_fails(prometheus(&format!("http://{address}")).ask().await, &[why]);
    }
    let closed = closed_port().await;
    assert_fails(prometheus(&format!("http://{closed}")).ask().await, &["refused"]);
}

/// A URL with `http://` is invalid if a bearer token is configured.
#[test]
fn invalid_prometheus_urls_are_refused() {
    let with_token = |url: &str| {
        let bearer_token_file = Some("/etc/liftlock/token".into());
        Prometheus { bearer_token_file, ..prometheus(url) }.checked()
    };
    assert!(prometheus("http://127.0.0.1:9090").checked().is_ok());
    assert!(with_token("https://prometheus.example/prefix").is_ok());
    for url in ["prometheus.example", "ftp://a", "", "https://"] {
        assert_fails(prometheus(url).checked(), &[&format!("[alerts] url = \"{url}\""), "Use a URL such as"]);
    }
    assert_fails(prometheus("https://a/?b").checked(), &["\"https://a/?***\"", "must not have a query"]);
    let why = prometheus("https://me:secret@a/").checked().unwrap_err();
    assert!(why.contains("must not contain a user name") && !why.contains("secret"), "{why}");
    assert_fails(
        with_token("http://prometheus.example"),
        &["would send the token from `bearer-token-file` unencrypted"],
    );
}

/// The error shows only the name of the token file, not its content.
#[tokio::test]
async fn error_about_a_token_file_never_shows_the_token() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    let asked = Prometheus { bearer_token_file: Some(file.clone()), ..prometheus("http://127.0.0.1:9") };
    assert_fails(asked.ask().await, &["token does not exist"]);
    files::write(&file, "sec\nret").unwrap();
    let error = asked.ask().await.unwrap_err().to_string();
    assert!(error.contains("is invalid. It must be one line") && !error.contains("sec"), "{error}");
}
