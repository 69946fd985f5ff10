//! Selects the `UpgradePlan` document from the coordinator's watched folder. The folder must
//! contain exactly one document.

use std::path::Path;

use liftlock_document as document;
use liftlock_document::UpgradePlan;
use sha2::{Digest, Sha256};

use super::folder::Found;

/// The only `UpgradePlan` document in a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wanted {
    /// The file's name.
    pub(super) file: String,
    pub(super) document: UpgradePlan,
    /// SHA-256 of the document's content, in lower-case hexadecimal. Comments and the file's name
    /// do not change the hash.
    pub(super) hash: String,
}

/// Parses the one `UpgradePlan` document in `folder`. Fails if the folder contains no document or
/// several documents.
pub(super) fn only_one(folder: &Path, found: &[Found]) -> Result<Wanted, String> {
    let [Found { name, content }] = found else {
        let names: Vec<&str> = found.iter().map(|found| found.name.as_str()).collect();
        return Err(match names.as_slice() {
            [] => {
                format!("the folder {} contains no UpgradePlan file, so no upgrade starts", folder.display())
            }
            names => format!(
                "the folder {} contains several UpgradePlan files ({}), so none is applied. Hint: Keep \
                 exactly one and remove the others",
                folder.display(),
                names.join(", ")
            ),
        });
    };
    let document = document::parse_file(content)
        .map_err(|error| format!("{name} is not a valid UpgradePlan. Cause: {error}"))?;
    let hash = hash(&document).map_err(|error| format!("cannot convert {name} to JSON. Cause: {error}"))?;
    Ok(Wanted { file: name.clone(), document, hash })
}

/// SHA-256 of a document's content, in lower-case hexadecimal.
pub(super) fn hash(document: &UpgradePlan) -> serde_json::Result<String> {
    Ok(hex::encode(Sha256::digest(serde_json::to_vec(document)?)))
}
