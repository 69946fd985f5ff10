//! `liftlock schema`

use clap::Args;
use liftlock_document as document;

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{daemon, output};

/// Options of `schema`.
#[derive(Debug, Args)]
pub struct SchemaArgs {
    /// Print the `CustomResourceDefinition` as YAML. It defines `UpgradePlan` objects in a cluster.
    #[arg(long)]
    crd: bool,
}

pub(crate) fn run(args: &SchemaArgs) -> Result<Exit, CliError> {
    let text = if args.crd {
        let why = "this program is only the client. Hint: Take deploy/kubernetes/upgradeplans.yaml from the repository";
        serde_saphyr::to_string(&daemon::DEFINITION.ok_or_else(|| CliError::Usage(why.to_owned()))?())?
    } else {
        serde_json::to_string_pretty(&document::schema())? + "\n"
    };
    output::write(&text)?;
    Ok(Exit::Done)
}
