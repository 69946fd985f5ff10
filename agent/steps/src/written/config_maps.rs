//! Keeps an edit of kubeadm's `ConfigMap`s that is made while kubeadm runs. kubeadm reads them at its
//! start, and writes them back minutes later.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_agent_engine::context::Context;
use liftlock_agent_host::HostResult;
use liftlock_agent_host::objects::{ObjectName, Resource};
use liftlock_agent_node::backup::{Backup, WRITTEN_PREFIX};
use liftlock_agent_node::edits::merge;
use liftlock_agent_node::yaml;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::progress::api::retry_transient;
use crate::progress::meanwhile::meanwhile;

/// Each `ConfigMap`, with the key of the document that kubeadm writes back.
const DOCUMENTS: [(&str, &str); 3] = [
    ("kubeadm-config", "ClusterConfiguration"),
    ("kubelet-config", "kubelet"),
    ("kube-proxy", "config.conf"),
];

/// How often the agent reads the documents while kubeadm runs.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The documents by the names of their `ConfigMap`s.
type Documents = BTreeMap<String, Document>;

/// What the agent knows. No failure to keep it may stop kubeadm or a rollback.
struct Record {
    documents: Documents,
    /// The content of its file in the backup.
    saved: Documents,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Document {
    /// What kubeadm has read.
    read: String,
    /// What somebody else has made of it since.
    edited: Option<String>,
}

/// Runs `kubeadm`, and makes each edit again that it overwrites. `is_resumed` says that an earlier agent
/// process has started it.
pub(crate) async fn during<T>(
    cx: &Context,
    backup: &Backup,
    is_resumed: bool,
    kubeadm: impl Future<Output = HostResult<T>>,
) -> HostResult<T> {
    let mut record = Record::read(cx, backup).await;
    if !is_resumed {
        record.settle(cx, backup).await;
        // The first look must come before kubeadm's own.
        record.update(cx, backup).await;
    }
    let watch = async {
        loop {
            cx.host.clock.sleep(LOOK_EVERY).await;
            record.update(cx, backup).await;
        }
    };
    let ended = meanwhile(Box::pin(kubeadm), Box::pin(watch)).await;
    if ended.is_ok() {
        record.settle(cx, backup).await;
    } else if record.has_edit() {
        // The API may stay away until the next run of kubeadm or the rollback, which settle the record.
        record.update(cx, backup).await;
    }
    ended
}

/// Makes the edits again that a failed or interrupted kubeadm has overwritten.
pub(crate) async fn settle(cx: &Context, backup: &Backup) {
    Record::read(cx, backup).await.settle(cx, backup).await;
}

/// The entries of a `ConfigMap`'s `data` that somebody other than kubeadm has written last.
pub(crate) fn edited_by_others(config_map: &Value) -> BTreeMap<String, Value> {
    let managers = config_map.pointer("/metadata/managedFields").and_then(Value::as_array);
    let is_edited = |key: &str| {
        let owns = |manager: &&Value| manager.pointer(&format!("/fieldsV1/f:data/f:{key}")).is_some();
        managers.into_iter().flatten().filter(owns).any(|manager| manager["manager"] != "kubeadm")
    };
    let data = config_map["data"].as_object().into_iter().flatten();
    data.filter(|(key, _)| is_edited(key)).map(|(key, value)| (key.clone(), value.clone())).collect()
}

impl Record {
    async fn read(cx: &Context, backup: &Backup) -> Self {
        let saved: Documents =
            backup.folder.read_json(&cx.host, &file_name()).await.ok().flatten().unwrap_or_default();
        Self { documents: saved.clone(), saved }
    }

    fn has_edit(&self) -> bool {
        self.documents.values().any(|document| document.edited.is_some())
    }

    /// Ends the record of a command that no longer runs. Keeps it, and warns, if an edit may be missing.
    async fn settle(&mut self, cx: &Context, backup: &Backup) {
        if self.has_edit() {
            let repeat = || async { look(cx, backup, &mut self.documents.clone()).await };
            // A conflict means that the ConfigMap has just changed, and must be read again.
            if repeat().await.is_err()
                && let Err(error) = retry_transient(cx, repeat).await
            {
                let text = format!(
                    "kubeadm may have overwritten an edit of its ConfigMaps. Cause: {error}. Hint: Compare them \
                     with {}",
                    backup.folder.path().join(file_name())
                );
                cx.reporter.warn(cx.step, &text);
                return self.save(cx, backup).await;
            }
            self.documents.clear();
            self.save(cx, backup).await;
        }
        self.documents.clear();
    }

    /// The API is away for a part of kubeadm's time. A change is still there when it is back.
    async fn update(&mut self, cx: &Context, backup: &Backup) {
        if let Err(error) = look(cx, backup, &mut self.documents).await {
            tracing::debug!(%error, "cannot look for edits of kubeadm's ConfigMaps");
        }
        self.save(cx, backup).await;
    }

    async fn save(&mut self, cx: &Context, backup: &Backup) {
        if self.documents != self.saved {
            match backup.folder.write_json(cx, &file_name(), &self.documents).await {
                Ok(_) => self.saved.clone_from(&self.documents),
                Err(error) => tracing::warn!(%error, "cannot save the record of kubeadm's ConfigMaps"),
            }
        }
    }
}

async fn look(cx: &Context, backup: &Backup, documents: &mut Documents) -> HostResult<()> {
    for (name, key) in DOCUMENTS {
        let object = ObjectName {
            api_version: "v1".to_owned(),
            kind: "ConfigMap".to_owned(),
            namespace: "kube-system".to_owned(),
            name: name.to_owned(),
        };
        let Some(found) = cx.host.objects.object(&Resource::config_maps(), &object).await? else { continue };
        let Some(now) = found.get("data").and_then(|data| data.get(key)?.as_str()) else { continue };
        let first = || Document { read: now.to_owned(), edited: None };
        let document = documents.entry(name.to_owned()).or_insert_with(first);
        document.edited = if edited_by_others(&found).contains_key(key) {
            (now != document.read).then(|| now.to_owned())
        } else {
            document.repeat_edit(cx, backup, &object, key, &found).await?
        };
    }
    Ok(())
}

impl Document {
    /// Adds the edit to the `ConfigMap` that kubeadm has `written`. Returns the text that it then has.
    async fn repeat_edit(
        &self,
        cx: &Context,
        backup: &Backup,
        name: &ObjectName,
        key: &str,
        written: &Value,
    ) -> HostResult<Option<String>> {
        let mut object = written.clone();
        let (Some(edited), Some(Value::String(text))) =
            (&self.edited, object.pointer_mut(&format!("/data/{key}")))
        else {
            return Ok(None);
        };
        let api_version = |text| yaml::read::<Value>(text).ok()?.get("apiVersion").cloned();
        if api_version(edited) != api_version(text) {
            backup.folder.keep_replaced(cx, &format!("{}.yaml", name.name), edited.as_bytes()).await?;
            let text = format!(
                "kubeadm has overwritten an edit of the {name} with another API version. Hint: Make the edit again. \
                 Its text is in {}",
                backup.folder.path()
            );
            cx.reporter.warn(cx.step, &text);
            return Ok(None);
        }
        let merged = merge::yaml(&self.read, edited, text);
        if merged != *text {
            text.clone_from(&merged);
            // The object has its `resourceVersion`, so this cannot overwrite a still newer edit.
            cx.host.objects.replace(&cx.permit()?, &Resource::config_maps(), name, &object).await?;
            cx.reporter.remark(cx.step, &format!("the {name} keeps an edit that was made while kubeadm ran"));
        }
        Ok(Some(merged))
    }
}

fn file_name() -> String {
    format!("{WRITTEN_PREFIX}config-maps.json")
}
