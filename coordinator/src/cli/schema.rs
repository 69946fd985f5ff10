//! `liftlock schema`

use clap::Args;
use liftlock_document as document;
use liftlock_server::plans::resource;

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output;

/// Options of `schema`.
#[derive(Debug, Args)]
pub struct SchemaArgs {
    /// Print the `CustomResourceDefinition` as YAML. It defines `UpgradePlan` objects in a cluster.
    #[arg(long)]
    crd: bool,
}

pub(crate) fn run(args: &SchemaArgs) -> Result<Exit, CliError> {
    let text = if args.crd {
        serde_saphyr::to_string(&resource::definition())?
    } else {
        serde_json::to_string_pretty(&document::schema())? + "\n"
    };
    output::write(&text)?;
    Ok(Exit::Done)
}
