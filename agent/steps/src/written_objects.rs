//! Tells the plan's changes of objects in the cluster from everybody else's, as
//! [`super::written_files`] does for files.

use std::collections::BTreeMap;

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::HostResult;
use liftlock_agent_host::objects::ObjectName;
use liftlock_agent_node::addons::difference::without_generated_fields;
use liftlock_agent_node::backup::{Backup, WRITTEN_PREFIX};
use liftlock_agent_node::edits::merge;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The record of the objects that one step writes. It is a file of the backup.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct WrittenObjects {
    /// Whether the step was not writing when the record was saved, so that later changes are others'.
    /// Without a record this is unknown, because earlier releases kept none.
    pub(super) is_at_rest: bool,
    objects: BTreeMap<String, Object>,
}

#[derive(Serialize, Deserialize)]
struct Object {
    /// The object in the backup, with the operator's later edits.
    without_plan: Value,
    /// The object at the last look.
    seen: Value,
}

impl WrittenObjects {
    /// Reads the current step's record.
    pub(super) async fn read(cx: &Context, backup: &Backup) -> HostResult<Self> {
        Ok(backup.folder.read_json(&cx.host, &file_name(cx)).await?.unwrap_or_default())
    }

    /// Saves the record. Unless the step `is_at_rest`, it may write from now on.
    pub(super) async fn save(&mut self, cx: &Context, backup: &Backup, is_at_rest: bool) -> HostResult<()> {
        self.is_at_rest = is_at_rest;
        backup.folder.write_json(cx, &file_name(cx), self).await.map(drop)
    }

    /// Notes how an object looks `now`, and returns how it would look without the plan. `saved` is its
    /// copy in the backup.
    pub(super) fn note(&mut self, name: &ObjectName, saved: &Value, now: &Value) -> Value {
        let [saved, now] = [saved, now].map(|object| without_generated_fields(object.clone()));
        let object = self
            .objects
            .entry(name.to_string())
            .or_insert_with(|| Object { without_plan: saved.clone(), seen: saved });
        if self.is_at_rest {
            object.without_plan = merge::values(&object.seen, &now, &object.without_plan);
        }
        object.seen = now;
        object.without_plan.clone()
    }
}

fn file_name(cx: &Context) -> String {
    format!("{WRITTEN_PREFIX}{}.json", cx.step)
}
