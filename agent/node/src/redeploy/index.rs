//! `index.json` lists the content of an export. The agent writes this index last, and includes a
//! checksum of the index. So an export with a valid index is complete.

use std::collections::BTreeMap;
use std::sync::Arc;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::trees::{Entry, Hash, Tree};
use liftlock_agent_host::{Host, HostError, HostResult};
use liftlock_proto::name::{FencingToken, NodeName, PlanId};
use liftlock_trust::encryption::SecretKey;
use serde::{Deserialize, Serialize};

use super::key;
use crate::backup::digest::FileDigest;
use crate::protect::manifest::Slice;

/// The name of the file that lists the content of an export. The file is in the export's folder.
pub const NAME: &str = "index.json";

/// The name of the file that stores the contents of all exported files. This file is in the
/// export's folder.
pub const PACK: &str = "content.pack";

/// The format version. It increases when the meaning of a field changes.
const FORMAT: u32 = 1;

/// The index of an export. It describes the files that were saved before the node's system was
/// replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Index {
    format: u32,
    /// The node whose files were exported.
    pub node: NodeName,
    /// The ID of the plan that replaces the node's operating system.
    pub plan: PlanId,
    /// The fencing token of the lease under which the data were exported.
    pub token: FencingToken,
    /// The exported paths in sorted order, each with its content.
    pub trees: Vec<Exported>,
    /// The parent folders of the exported paths, outermost first. If such a folder is missing on
    /// the new system, the import creates it.
    pub above: Vec<(Utf8PathBuf, Entry)>,
    /// The paths that must survive the replacement of the node's system. Each of them existed and
    /// was not empty when the export was made.
    pub kept: Vec<Utf8PathBuf>,
    /// Where each file's content is stored in the export's data file ([`PACK`]).
    pub contents: BTreeMap<Hash, Slice>,
}

/// An exported path with everything in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exported {
    /// The absolute path on the node. On a simulated node, the path is not prefixed with the node's
    /// root folder.
    pub path: Utf8PathBuf,
    /// The exported files and folders.
    pub tree: Arc<Tree>,
}

/// The content of the index file: the index and its checksum. The checksum is the SHA-256 of
/// `index`, serialized as compact JSON.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sealed {
    index: Index,
    sha256: String,
}

impl Index {
    /// An empty index.
    pub fn new(node: NodeName, plan: PlanId, token: FencingToken) -> Self {
        Self {
            format: FORMAT,
            node,
            plan,
            token,
            trees: Vec::new(),
            above: Vec::new(),
            kept: Vec::new(),
            contents: BTreeMap::new(),
        }
    }

    /// The size of all files in bytes.
    pub fn size(&self) -> u64 {
        self.trees.iter().map(|exported| exported.tree.size()).sum()
    }

    /// The content of the index file.
    pub fn sealed(self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&Sealed { sha256: self.sha256()?, index: self })
    }

    /// Reads the index of an export. Fails if the export is incomplete or the index is damaged. If
    /// `key` is given, the index must also be encrypted and authenticated with that key.
    pub async fn read(host: &Host, folder: &Utf8Path, key: Option<&SecretKey>) -> HostResult<Self> {
        let path = key::path(folder, NAME, key.is_some());
        let malformed = |why: String| HostError::Malformed {
            what: format!(
                "cannot read the files saved from this node's previous operating system. Cause: cannot use \
                 {path}, the index that lists these files"
            ),
            why,
        };
        let missing = match key {
            Some(_) => {
                "the index is missing. Note: The agent looks only for an encrypted index, because \
                 `key-file` is set. It refuses unencrypted files, because anybody could have written them"
            }
            None => {
                "the index is missing. Note: The agent looks only for an unencrypted index, because \
                 `key-file` is not set. Hint: If the saved files are encrypted, set `key-file` under \
                 [redeploy] in /etc/liftlock/agent.toml"
            }
        };
        let mut json = host.files.read(&path).await?.ok_or_else(|| malformed(missing.to_owned()))?;
        if let Some(key) = key {
            json = key::decrypt_index(key, &json).map_err(|error| malformed(error.to_string()))?;
        }
        let Sealed { index, sha256 } =
            serde_json::from_slice(&json).map_err(|error| malformed(error.to_string()))?;
        if index.format != FORMAT {
            let why = format!(
                "the index has format {}, but this agent supports only format {FORMAT}",
                index.format
            );
            return Err(malformed(why));
        }
        if index.sha256().map_err(|error| malformed(error.to_string()))? != sha256 {
            return Err(malformed("the index is damaged (its checksum is wrong)".to_owned()));
        }
        Ok(index)
    }

    fn sha256(&self) -> serde_json::Result<String> {
        Ok(FileDigest::of(&serde_json::to_vec(self)?).sha256)
    }
}
