//! Formats a [`View`] for people or for programs.

use std::borrow::Cow;

use clap::ValueEnum;
use liftlock_proto::printable;

use crate::View;
use crate::paint::{Paint, SEQUENCES};
use crate::wrap::wrapped;

/// A value that cannot be written in the chosen format.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// A value cannot be serialized as JSON.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A value cannot be serialized as YAML.
    #[error(transparent)]
    Yaml(#[from] serde_saphyr::SerializeError),
}

/// An output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Format {
    /// A table for people. Its layout may change.
    #[default]
    Table,
    /// One JSON document.
    Json,
    /// One YAML document.
    Yaml,
}

/// Formats the output of a subcommand. Each line ends with a newline.
pub fn render(view: &impl View, format: Format, paint: Paint) -> Result<String, FormatError> {
    match format {
        Format::Table => Ok(for_terminal(&view.table(paint), paint.columns()).into_owned()),
        Format::Json => Ok(serde_json::to_string_pretty(view)? + "\n"),
        Format::Yaml => Ok(serde_saphyr::to_string(view)?),
    }
}

/// Formats one document in a stream of documents: as one line of JSON, or as YAML that starts with
/// `---`.
pub fn render_one_of_many(view: &impl View, format: Format, paint: Paint) -> Result<String, FormatError> {
    match format {
        Format::Table => render(view, format, paint),
        Format::Json => Ok(serde_json::to_string(view)? + "\n"),
        Format::Yaml => Ok(format!("---\n{}", render(view, format, paint)?)),
    }
}

/// Escapes control characters in `text` as [`escape_control_chars`] does, and wraps lines that are
/// wider than `columns`.
pub fn for_terminal(text: &str, columns: Option<usize>) -> Cow<'_, str> {
    let text = escape_control_chars(text);
    match columns {
        Some(columns) => Cow::Owned(wrapped(&text, columns)),
        None => text,
    }
}

/// Escapes control characters, so that names and messages from other machines cannot control the
/// terminal. Keeps newlines and this program's own colour codes.
pub fn escape_control_chars(text: &str) -> Cow<'_, str> {
    let mut kept = vec!["\n"];
    kept.extend(SEQUENCES);
    printable::escape_except(text, &kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paint::Tone;

    // Invariant: ACCESS-4
    #[test]
    fn control_characters_in_text_from_a_node_are_escaped_before_printing() {
        let painted = Paint::ON.paint(Tone::Bad, "failed");
        assert_eq!(escape_control_chars(&format!("{painted}\n")), format!("{painted}\n"));
        let node = "w1\u{1b}[2J\u{1b}]0;owned\u{7}";
        assert_eq!(
            escape_control_chars(&format!("{painted} {node}")),
            format!("{painted} {}", node.escape_default())
        );
    }
}
