//! A webhook. It records what is posted to it, and answers with the status that a test sets.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::Result;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::Value;
use tokio::sync::watch;

use super::serve::{Running, bind};

/// A running webhook. It stops when this value is dropped.
#[derive(Debug)]
pub struct Webhook {
    /// The URL of the webhook, such as `http://127.0.0.1:8080/hooks/T0`.
    pub url: String,
    received: watch::Receiver<Vec<Value>>,
    answer: Arc<AtomicU16>,
    _running: Running,
}

#[derive(Clone)]
struct WebhookState {
    received: Arc<watch::Sender<Vec<Value>>>,
    answer: Arc<AtomicU16>,
}

impl Webhook {
    /// Starts a webhook that answers 200.
    pub fn start() -> Result<Self> {
        let listener = bind(Ipv4Addr::LOCALHOST, 0)?;
        let url = format!("http://{}/hooks/T0", listener.local_addr()?);
        let (sender, received) = watch::channel(Vec::new());
        let answer = Arc::new(AtomicU16::new(200));
        let state = WebhookState { received: Arc::new(sender), answer: Arc::clone(&answer) };
        let router = Router::new().route("/hooks/T0", post(hear)).with_state(state);
        let running = Running::spawn(async move {
            let _ = axum::serve(listener, router).await;
        });
        Ok(Self { url, received, answer, _running: running })
    }

    /// Answers with this status from now on.
    pub fn answer_with(&self, status: u16) {
        self.answer.store(status, Ordering::Relaxed);
    }

    /// Waits until the webhook has received `times` notifications, and returns them. Notifications
    /// with the same id count as one. Such duplicates can occur if the coordinator is killed while
    /// it sends a notification.
    pub async fn notifications(&self, times: usize) -> Result<Vec<Value>> {
        let mut received = self.received.clone();
        let heard = received.wait_for(|bodies| bodies.len() >= times).await?;
        Ok(heard.clone())
    }
}

async fn hear(State(state): State<WebhookState>, Json(body): Json<Value>) -> (StatusCode, &'static str) {
    state.received.send_modify(|received| {
        let is_known =
            body.get("id").is_some_and(|id| received.iter().any(|earlier| earlier.get("id") == Some(id)));
        if !is_known {
            received.push(body);
        }
    });
    let status = StatusCode::from_u16(state.answer.load(Ordering::Relaxed)).unwrap_or_default();
    (status, "as it was told\nto answer\n")
}
