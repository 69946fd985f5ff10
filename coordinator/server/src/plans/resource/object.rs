//! An `UpgradePlan` object that was read from the Kubernetes API. It holds the upgrade's settings
//! and the most recent status.

use liftlock_document as document;
use liftlock_document::{ObjectName, UpgradePlan};
use serde_json::{Map, Value, json};

use super::status::{Before, Status};
use crate::plans::select_document;

/// The maximum length of an object's uid. Kubernetes generates uids of 36 characters.
const LONGEST_UID: usize = 64;

#[derive(Debug, Clone)]
pub(super) struct Object {
    /// The object's name, from `metadata.name`.
    pub(super) name: String,
    /// The object's uid, from `metadata.uid`. An object that was deleted and created again has
    /// another uid.
    pub(super) uid: String,
    /// The version number of the spec, from `metadata.generation`. It increases with each change of
    /// the spec.
    pub(super) generation: i64,
    /// The object's creation time, in RFC 3339 format. The coordinator starts the upgrades of older
    /// objects first.
    pub(super) created: String,
    /// True if the object is marked for deletion and is waiting for its finalizers.
    pub(super) is_deleted: bool,
    /// The parsed document and its hash, or the reason why the document cannot be parsed.
    pub(super) document: Result<(UpgradePlan, String), String>,
    pub(super) before: Before,
    pub(super) listed: Value,
}

impl Object {
    /// Parses one `UpgradePlan` object from a list that the API server returned. Fails if required
    /// metadata is missing or invalid.
    pub(super) fn read(listed: Value) -> Result<Self, String> {
        let text = |name: &str| {
            let text = listed.pointer(&format!("/metadata/{name}")).and_then(Value::as_str);
            text.map(str::to_owned).ok_or_else(|| {
                format!(
                    "an UpgradePlan is ignored, because the API server returned it without \
                     `metadata.{name}`. Hint: Kubernetes always returns this field, so check the server \
                     address in the coordinator's kubeconfig"
                )
            })
        };
        let name = ObjectName::try_from(text("name")?).map_err(|error| error.to_string())?;
        let uid = text("uid")?;
        if uid.len() > LONGEST_UID || !uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err(format!(
                "an UpgradePlan is ignored, because its `metadata.uid` \"{uid}\" is invalid. Note: Liftlock \
                 accepts up to {LONGEST_UID} letters, digits and dashes"
            ));
        }
        let generation = listed.pointer("/metadata/generation").and_then(Value::as_i64).unwrap_or_default();
        Ok(Self {
            name: name.into(),
            uid,
            generation,
            created: text("creationTimestamp")?,
            is_deleted: listed.pointer("/metadata/deletionTimestamp").is_some_and(|at| !at.is_null()),
            document: document(&listed),
            before: Before::read(listed.get("status")),
            listed,
        })
    }

    /// Returns the object's JSON with `status` as its new status. Returns `None` if the object
    /// already has this status.
    pub(super) fn with_status(&self, status: &Status) -> Option<Value> {
        let status = serde_json::to_value(status).ok()?;
        if self.listed.get("status") == Some(&status) {
            return None;
        }
        let mut fields = self.listed.as_object()?.clone();
        fields.insert("status".to_owned(), status);
        Some(Value::Object(fields))
    }
}

/// Parses an `UpgradePlan` object as a document, and returns the document with its hash. Ignores
/// all metadata except the name, because labels and annotations belong to the tools that deploy the
/// object.
fn document(listed: &Value) -> Result<(UpgradePlan, String), String> {
    let mut fields: Map<String, Value> = listed.as_object().cloned().unwrap_or_default();
    fields.remove("status");
    let name = listed.pointer("/metadata/name").cloned().unwrap_or_default();
    fields.insert("metadata".to_owned(), json!({ "name": name }));
    let document = document::parse(&Value::Object(fields).to_string()).map_err(|error| error.what)?;
    let hash = select_document::hash(&document).map_err(|error| error.to_string())?;
    Ok((document, hash))
}
