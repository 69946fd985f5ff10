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

use super::reserve;

/// The record of the objects that one step writes. It is a file of the backup.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct WrittenObjects {
    /// Whether the step was not writing when the record was saved, so that later changes are others'.
    /// Without a record this is unknown, because earlier releases kept none.
    pub(crate) is_at_rest: bool,
    objects: BTreeMap<String, Object>,
}

#[derive(Serialize, Deserialize)]
struct Object {
    /// The object in the backup, with the operator's later edits.
    without_plan: Value,
    /// The object at the last look.
    seen: Value,
}

/// What a step can have written to an object. Every other change is an operator's.
#[derive(Clone, Copy)]
pub(crate) enum Writes {
    Nothing,
    /// The object as it is in the backup, and so without the edits since.
    AsInBackup,
    Anything,
}

impl WrittenObjects {
    /// Reads the current step's record.
    pub(crate) async fn read(cx: &Context, backup: &Backup) -> HostResult<Self> {
        Ok(backup.folder.read_json(&cx.host, &file_name(cx)).await?.unwrap_or_default())
    }

    /// Saves the record. Unless the step `is_at_rest`, it may write from now on.
    pub(crate) async fn save(&mut self, cx: &Context, backup: &Backup, is_at_rest: bool) -> HostResult<()> {
        self.is_at_rest = is_at_rest;
        let (folder, name) = (&backup.folder, file_name(cx));
        if !is_at_rest {
            return reserve::save_and_take(cx, folder, &name, self).await;
        }
        let freed = reserve::free(cx, folder, &name).await;
        folder.write_json(cx, &name, self).await.and(freed)
    }

    /// Notes how an object looks `now`, and returns how it would look without the plan. `saved` is its
    /// copy in the backup. `writes` counts only if the step was not at rest.
    pub(crate) fn note(&mut self, name: &ObjectName, saved: &Value, now: &Value, writes: Writes) -> Value {
        let [saved, now] = [saved, now].map(|object| without_generated_fields(object.clone()));
        let object = self
            .objects
            .entry(name.to_string())
            .or_insert_with(|| Object { without_plan: saved.clone(), seen: saved.clone() });
        let before_edits = match if self.is_at_rest { Writes::Nothing } else { writes } {
            Writes::Nothing => &object.seen,
            Writes::AsInBackup => &saved,
            Writes::Anything => &now,
        };
        object.without_plan = merge::values(before_edits, &now, &object.without_plan);
        object.seen = now;
        object.without_plan.clone()
    }
}

fn file_name(cx: &Context) -> String {
    format!("{WRITTEN_PREFIX}{}.json", cx.step)
}
