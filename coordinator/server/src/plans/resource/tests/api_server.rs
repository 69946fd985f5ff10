//! A simulated API server that has only `UpgradePlan`s. Tests decide how it answers.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use liftlock_identity::files;
use serde_json::{Value, json};

use crate::testing::http;

/// The state of the fake API server: the objects that it stores, and the requests that it has
/// received.
#[derive(Default)]
pub(super) struct State {
    pub(super) objects: Vec<Value>,
    /// Outdated versions of the objects. If this field is set, the server answers list requests
    /// with these versions instead of `objects`.
    pub(super) behind: Option<Vec<Value>>,
    /// A queue of errors that the server will send instead of its normal answers. Each entry has an
    /// HTTP method and the error to send for that method.
    pub(super) faults: VecDeque<(&'static str, String)>,
    /// The HTTP method of each request that the server has received.
    pub(super) asked: Vec<String>,
    pub(super) events: Vec<Value>,
    version: u64,
}

pub(super) struct ApiServer {
    state: Arc<Mutex<State>>,
    pub(super) kubeconfig: PathBuf,
    _folder: tempfile::TempDir,
}

/// Makes an HTTP error response whose body is a Kubernetes `Status` object.
pub(super) fn refusal(status: &str, headers: &str, message: &str) -> String {
    answer(status, headers, &json!({"kind": "Status", "status": "Failure", "message": message}))
}

fn answer(status: &str, headers: &str, body: &Value) -> String {
    http::answer(status, headers, &body.to_string())
}

impl State {
    /// Changes an object as another client would, and gives the object a new `resourceVersion`.
    pub(super) fn write(&mut self, name: &str, change: impl FnOnce(&mut Value)) {
        self.version += 1;
        let version = self.version.to_string();
        if let Some(object) = self.objects.iter_mut().find(|object| object["metadata"]["name"] == name) {
            change(object);
            object["metadata"]["resourceVersion"] = version.into();
        }
    }

    /// The number of status updates that the server has received.
    pub(super) fn writes(&self) -> usize {
        self.asked.iter().filter(|method| *method == "PUT").count()
    }

    fn answer(&mut self, method: &str, body: &str) -> String {
        self.asked.push(method.to_owned());
        if let Some((_, fault)) = self.faults.pop_front_if(|(of, _)| *of == method) {
            return fault;
        }
        if method == "GET" {
            let items = self.behind.as_ref().unwrap_or(&self.objects);
            return answer("200 OK", "", &json!({"kind": "UpgradePlanList", "items": items}));
        }
        let written: Value = serde_json::from_str(body).unwrap();
        if method == "POST" {
            self.events.push(written);
            return answer("201 Created", "", &json!({}));
        }
        let name = written["metadata"]["name"].as_str().unwrap().to_owned();
        let known = self.objects.iter().find(|object| object["metadata"]["name"] == name.as_str());
        let Some(known) = known else { return refusal("404 Not Found", "", "not found") };
        if known["metadata"]["resourceVersion"] != written["metadata"]["resourceVersion"] {
            return refusal("409 Conflict", "", "the object has been modified");
        }
        self.write(&name, |object| object["status"] = written["status"].clone());
        answer("200 OK", "", &json!({}))
    }
}

impl ApiServer {
    pub(super) async fn start(objects: Vec<Value>) -> Self {
        let state = Arc::new(Mutex::new(State { objects, version: 100, ..State::default() }));
        let shared = Arc::clone(&state);
        let (url, certificate) = http::https(move |request| {
            let (method, _) = request.split_once(' ').unwrap();
            let (_, body) = request.split_once("\r\n\r\n").unwrap();
            shared.lock().unwrap().answer(method, body)
        })
        .await;
        let folder = tempfile::tempdir().unwrap();
        let kubeconfig = folder.path().join("plans.kubeconfig");
        let text = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "plans",
            "clusters": [{"name": "k", "cluster": {
                "server": url, "certificate-authority-data": STANDARD.encode(certificate),
            }}],
            "contexts": [{"name": "plans", "context": {"cluster": "k", "user": "plans"}}],
            "users": [{"name": "plans", "user": {"token": "word"}}],
        });
        files::write(&kubeconfig, &text.to_string()).unwrap();
        Self { state, kubeconfig, _folder: folder }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}
