//! The file `redeployed.json` in the agent's state folder. It exists if Liftlock has replaced this
//! host's operating system.
//!
//! This file is the only proof of a replacement. The kubelet's version and file timestamps prove
//! nothing, because a package manager could have installed the same kubelet on the old system.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Host, HostError, HostResult, Layout};
use liftlock_proto::name::{FencingToken, PlanId};
use serde::{Deserialize, Serialize};

/// This file records that the node's operating system was replaced. It is in the agent's state
/// folder.
const NAME: &str = "redeployed.json";

/// The record that this node's operating system was replaced. On the new system, the agent works in
/// this order:
///
/// 1. It restores all saved files except the kubelet's kubeconfig and the fencing token.
/// 2. It writes this record.
/// 3. It restores the kubeconfig and the fencing token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Record {
    /// The plan under which the system was replaced.
    pub plan: PlanId,
    /// The fencing token of the lease under which the system was replaced.
    pub token: FencingToken,
    /// The absolute paths that were exported and then restored. A folder's path also covers the
    /// folder's contents. On a simulated node, `/` in these paths means the node's root folder.
    pub paths: Vec<Utf8PathBuf>,
}

impl Record {
    /// The path of the file that records the replacement of this node's system.
    pub fn path(layout: &Layout) -> Utf8PathBuf {
        layout.state_dir.join(NAME)
    }

    /// Reads the file that records the replacement of this node's system. Returns `None` if the
    /// system was not replaced.
    pub async fn read(host: &Host) -> HostResult<Option<Self>> {
        let path = Self::path(&host.layout);
        let Some(json) = host.files.read(&path).await? else {
            return Ok(None);
        };
        serde_json::from_slice(&json).map(Some).map_err(|error| HostError::Malformed {
            what: format!("cannot read {path}, which records that this node's operating system was replaced"),
            why: error.to_string(),
        })
    }

    /// Whether a path was restored from the saved files.
    pub fn has(&self, path: &Utf8Path) -> bool {
        self.paths.iter().any(|came_back| path.starts_with(came_back))
    }
}
