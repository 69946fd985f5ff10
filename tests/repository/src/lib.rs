//! Checks of the repository itself are in `tests/`. This library generates the reference, and finds
//! the crates for these checks.

mod reference;

use anyhow::{Context as _, Result};
use camino::{Utf8Path, Utf8PathBuf};
pub use reference::reference;

/// The folder of each crate in the workspace, relative to the top of the repository.
pub fn crates() -> Result<Vec<Utf8PathBuf>> {
    let manifest: toml::Table = include_str!("../../../Cargo.toml").parse()?;
    let members = manifest.get("workspace").and_then(|workspace| workspace.get("members"));
    Ok(members.context("Cargo.toml lists no members")?.clone().try_into()?)
}

/// The top folder of the repository.
pub fn top() -> &'static Utf8Path {
    Utf8Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}
