//! The record of what the plan has written. It keeps an operator's edits, and repairs damaged files.

pub(crate) mod config_maps;
mod cut_short;
pub(crate) mod late_edits;
pub(crate) mod missing_manifests;
pub(crate) mod node_files;
mod reserve;
mod written_file;
pub(crate) mod written_files;
pub(crate) mod written_objects;
