//! Reads and writes `addons.json` in the node's backup folder. The file contains a copy of each
//! Kubernetes object that the add-ons may change. The copies are made before the plan applies its
//! first add-on.
//!
//! The objects are not in the journal, because a `CustomResourceDefinition` can be larger than the
//! largest journal record.

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::objects::ObjectName;
use liftlock_agent_host::{HostError, HostResult};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::difference::without_generated_fields;
use super::record::{Record, union};
use super::set::Set;
use super::{live, order};
use crate::backup::{ADDONS, Backup};

/// Copies of the Kubernetes objects that the add-ons may change. The copies are made before the
/// plan applies its first add-on.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedObjects {
    /// The record of the add-ons that earlier plans applied; `None` if there were none.
    pub record: Option<Record>,
    /// The earlier state of every object that the plan may apply or delete. The list is in the
    /// order in which the objects are applied.
    pub objects: Vec<SavedObject>,
}

/// The state of a Kubernetes object before the plan applied any add-on.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedObject {
    /// The object's name.
    pub name: ObjectName,
    /// The object without the fields that the server sets; `None` if it did not exist.
    pub object: Option<Value>,
}

impl SavedObjects {
    /// Reads `addons.json` from the backup; `None` if the file does not exist. In that case the
    /// plan has not applied any add-on yet.
    pub async fn read(cx: &Context, backup: &Backup) -> HostResult<Option<Self>> {
        let path = backup.folder.path().join(ADDONS);
        let Some(json) = cx.host.files.read(&path).await? else { return Ok(None) };
        serde_json::from_slice(&json).map(Some).map_err(|error| HostError::Malformed {
            what: format!("cannot parse {path}"),
            why: error.to_string(),
        })
    }

    /// Reads all objects that `set` may change, and stores them in `addons.json`. Call this before
    /// the first change.
    pub async fn keep(cx: &Context, backup: &Backup, set: &Set) -> HostResult<Self> {
        let record = Record::read(cx.host.objects.as_ref()).await?;
        let applied = record.iter().flat_map(|record| record.objects.clone());
        let mut names = union(set.names(), applied);
        names.sort_by_key(|name| order::rank(&name.kind));
        let mut objects = Vec::new();
        for name in names {
            let object = live(cx.host.objects.as_ref(), &name).await?.map(without_generated_fields);
            objects.push(SavedObject { name, object });
        }
        let earlier = Self { record, objects };
        let path = backup.folder.path().join(ADDONS);
        let json = serde_json::to_vec(&earlier).map_err(|error| HostError::Malformed {
            what: format!("cannot write {path}"),
            why: error.to_string(),
        })?;
        cx.host.files.write(&cx.permit()?, &path, &json, 0o600).await?;
        Ok(earlier)
    }
}
