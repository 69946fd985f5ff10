//! A mark records that a step's command has succeeded. It also records the state of the machine at
//! that time.
//!
//! For some steps, the state of the machine does not show whether the step has finished. For
//! example, `kubeadm upgrade` first replaces the containers and then updates the add-ons. The
//! add-on update leaves no trace on the machine. So such a step writes a mark after its command has
//! succeeded. The step counts as done as long as the machine still has the recorded state. If a
//! crash happens before the mark is written, the step runs again, which does no harm.

use std::collections::BTreeMap;

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::Observed;
use liftlock_agent_host::{HostError, HostResult};
use liftlock_proto::version::KubernetesVersion;
use serde::{Deserialize, Serialize};

/// A stored record that a step's command has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mark {
    pub(crate) version: KubernetesVersion,
    /// The state of the machine when the step wrote this mark. The mark is valid only while
    /// the machine still has this state.
    pub(crate) seen: BTreeMap<String, String>,
}

impl Mark {
    /// The mark of a step that has no version and no state to record.
    pub(crate) const PLAIN: Self = Self { version: KubernetesVersion::new(1, 0, 0), seen: BTreeMap::new() };

    /// Reads the current step's [`Mark`], which records the step's progress in the current plan.
    /// Returns `None` if the mark is missing or cannot be parsed.
    pub(crate) async fn read(cx: &Context) -> HostResult<Option<Self>> {
        let json = cx.host.files.read(&path(cx)).await?;
        Ok(json.and_then(|json| serde_json::from_slice(&json).ok()))
    }

    /// The state of a step that only its mark shows.
    pub(crate) async fn observe(cx: &Context) -> HostResult<Observed> {
        Ok(match Self::read(cx).await? {
            Some(_) => Observed::Done,
            None if cx.captured.contains_key(cx.step) => Observed::Partial,
            None => Observed::Absent,
        })
    }

    pub(crate) async fn write(&self, cx: &Context) -> HostResult<()> {
        let path = path(cx);
        let json = serde_json::to_vec(self).map_err(|source| HostError::Malformed {
            what: format!("cannot write {path}"),
            why: source.to_string(),
        })?;
        cx.host.files.create_dir(&cx.permit()?, &folder(cx), 0o700).await?;
        cx.host.files.write(&cx.permit()?, &path, &json, 0o600).await
    }

    /// Removes the step's marker file, so that the step no longer counts as done.
    pub(crate) async fn remove(cx: &Context) -> HostResult<()> {
        cx.host.files.remove_file(&cx.permit()?, &path(cx)).await
    }
}

fn folder(cx: &Context) -> Utf8PathBuf {
    cx.host.layout.state_dir.join("marks")
}

fn path(cx: &Context) -> Utf8PathBuf {
    folder(cx).join(format!("{}-{}.json", cx.plan, cx.step))
}
