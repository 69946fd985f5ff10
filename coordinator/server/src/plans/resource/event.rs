//! Creates a Kubernetes event each time the state of an `UpgradePlan` object changes. `kubectl
//! describe` shows these events.
//!
//! If the coordinator cannot create an event, it does not retry. Nothing depends on the events, and
//! the object's `status.conditions` hold the same information.

use serde_json::{Value, json};

use super::definition::API_VERSION;
use super::object::Object;
use super::status::{StateChange, time};

/// The namespace in which Kubernetes keeps events about cluster-scoped objects
/// (<https://github.com/kubernetes/kubernetes/blob/v1.30.0/pkg/apis/core/validation/events.go>).
pub(super) const NAMESPACE: &str = "default";

/// The maximum number of characters of an object's name that are used in an event's name. An
/// event's name also contains a timestamp, and may have at most 253 characters.
const LONGEST_NAME: usize = 200;

/// The maximum length of an event's message in characters. Newer API servers refuse messages that
/// are too long.
const LONGEST_MESSAGE: usize = 1000;

pub(super) fn event(object: &Object, news: &StateChange<'_>, now_ms: u64) -> Value {
    let Object { name, uid, .. } = object;
    let short = name.get(..LONGEST_NAME).unwrap_or(name).trim_end_matches(['-', '.']);
    let now = time(now_ms);
    let message: String = news.message.chars().take(LONGEST_MESSAGE).collect();
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": format!("{short}.{now_ms:x}"), "namespace": NAMESPACE},
        "involvedObject": {
            "apiVersion": API_VERSION, "kind": "UpgradePlan", "name": name, "uid": uid,
        },
        "type": if news.is_warning { "Warning" } else { "Normal" },
        "reason": news.reason,
        "message": message,
        "source": {"component": "liftlock"},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    })
}
