//! Reads an `UpgradePlan` document or a list of nodes from a file, or from standard input if the
//! path is `-`.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use liftlock_document as document;
use liftlock_document::UpgradePlan;
use liftlock_identity::files;
use liftlock_proto::v1;

use crate::cli::error::CliError;

/// The file name that means standard input.
const STDIN: &str = "-";

/// The maximum size of an `UpgradePlan` document, in bytes. The limit is high enough for the
/// document that `liftlock get` prints for a very large cluster.
const MAX_DOCUMENT_BYTES: u64 = 256 * 1024 * 1024;

/// The option that names the `UpgradePlan` document for a subcommand.
#[derive(Debug, Args)]
pub struct DocumentArgs {
    /// The document (YAML or JSON, kind `UpgradePlan`); `-` is standard input.
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
}

impl DocumentArgs {
    /// Reads and parses the document.
    pub fn read(&self) -> Result<UpgradePlan, CliError> {
        read(&self.file)
    }
}

/// Reads and parses the document in a file. If it is invalid, the error has the line and column.
pub fn read(path: &Path) -> Result<UpgradePlan, CliError> {
    let content = content(path, MAX_DOCUMENT_BYTES, "an UpgradePlan")?;
    document::parse_file(&content).map_err(|error| CliError::Document { name: name(path), error })
}

/// Reads a file, or standard input if `path` is `-`. Fails if the content is longer than `longest`
/// bytes. `what` describes the expected content for the error message, such as `an upgrade plan`.
pub fn content(path: &Path, longest: u64, what: &str) -> Result<Vec<u8>, CliError> {
    let most = longest.saturating_add(1);
    let content = if path == Path::new(STDIN) {
        let mut content = Vec::new();
        io::stdin().lock().take(most).read_to_end(&mut content).map_err(CliError::Stdin)?;
        content
    } else {
        files::first_bytes(path, most)?.ok_or_else(|| CliError::NoFile(path.to_owned()))?
    };
    if u64::try_from(content.len()).is_ok_and(|length| length > longest) {
        return Err(CliError::Usage(format!(
            "{} is too large for {what}. The limit is {} MiB",
            name(path),
            longest / (1024 * 1024)
        )));
    }
    Ok(content)
}

/// Returns the name that messages use for the file: its path, or `standard input` if the path is
/// `-`.
pub fn name(path: &Path) -> String {
    if path == Path::new(STDIN) { "standard input".to_owned() } else { path.display().to_string() }
}

/// Builds a `MakePlanRequest` from an `UpgradePlan` document.
pub fn request(document: UpgradePlan) -> v1::MakePlanRequest {
    let conduct = document.conduct();
    let (to_version, policy) = document.wanted();
    v1::MakePlanRequest {
        to_version: to_version.to_string(),
        policy: Some(policy.into()),
        conduct: (!conduct.is_default()).then(|| conduct.into()),
        add_ons: Vec::new(),
    }
}
