//! The colours and the width of human-readable terminal output.

use clap::ColorChoice;
use clap::builder::styling::{AnsiColor, Style};

use crate::wrap::NO_BREAK;

/// All terminal escape sequences that this program prints itself. Any other sequence in the output
/// must have come from another machine. Such a sequence is escaped, so that it cannot control the
/// terminal.
pub const SEQUENCES: [&str; 6] =
    ["\u{1b}[0m", "\u{1b}[1m", "\u{1b}[2m", "\u{1b}[31m", "\u{1b}[32m", "\u{1b}[33m"];

/// The settings for human-readable output: whether to use colours, and how wide tables may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Paint {
    on: bool,
    /// The width of the terminal. Without a terminal nothing is wrapped or shortened.
    columns: Option<usize>,
    /// Whether tables are shown in full, with all columns and no truncated text.
    wide: bool,
}

/// The meaning of a text, which determines its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Tone {
    /// No special meaning.
    #[default]
    Plain,
    /// A heading.
    Strong,
    /// Less important.
    Faint,
    /// Success.
    Good,
    /// Something is in progress or needs attention.
    Notice,
    /// Failure.
    Bad,
}

impl Paint {
    /// No colours, and tables of any width.
    pub const OFF: Self = Self { on: false, columns: None, wide: false };

    /// Turns colours on, and does not limit the width of tables.
    pub const ON: Self = Self { on: true, ..Self::OFF };

    /// Decides from the option `--color` whether to colour text. With `auto`, text is coloured on a
    /// terminal, unless `NO_COLOR` is set (<https://no-color.org>).
    pub fn choose(choice: ColorChoice, terminal: bool, no_color: bool) -> Self {
        let on = match choice {
            ColorChoice::Always => true,
            ColorChoice::Never => false,
            ColorChoice::Auto => terminal && !no_color,
        };
        Self { on, ..Self::OFF }
    }

    /// Sets the width of the terminal. `None` means that there is no terminal.
    #[must_use]
    pub fn with_columns(self, columns: Option<usize>) -> Self {
        Self { columns, ..self }
    }

    /// Returns a copy of these settings for the full-screen view. The colours stay the same, and
    /// every table must fit into a width of `columns`.
    #[must_use]
    pub fn on_screen(self, columns: usize) -> Self {
        Self { on: self.on, ..Self::OFF }.with_columns(Some(columns))
    }

    /// Makes tables show all columns, without truncating any text.
    #[must_use]
    pub fn widened(self) -> Self {
        Self { wide: true, ..self }
    }

    /// The width of the terminal; `None` if the output goes elsewhere.
    pub fn columns(self) -> Option<usize> {
        self.columns
    }

    /// Keeps a text on one line when the output is wrapped. Use this, for example, for a command
    /// that the user will copy.
    pub fn unbreakable(self, text: &str) -> String {
        if self.columns.is_some() { text.replace(' ', NO_BREAK) } else { text.to_owned() }
    }

    /// Whether tables show every column.
    pub fn is_wide(self) -> bool {
        self.wide
    }

    /// Returns the text in the colour of its tone, or unchanged if colours are off.
    pub fn paint(self, tone: Tone, text: &str) -> String {
        let style = match tone {
            Tone::Plain => Style::new(),
            Tone::Strong => Style::new().bold(),
            Tone::Faint => Style::new().dimmed(),
            Tone::Good => AnsiColor::Green.on_default(),
            Tone::Notice => AnsiColor::Yellow.on_default(),
            Tone::Bad => AnsiColor::Red.on_default().bold(),
        };
        if self.on && tone != Tone::Plain && !text.is_empty() {
            format!("{style}{text}{style:#}")
        } else {
            text.to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// By default, text is coloured only on a terminal, and only if the variable `NO_COLOR` is not
    /// set. `--color always` and `--color never` override both conditions.
    #[test]
    fn colours_are_used_only_on_a_terminal_by_default() {
        for (choice, terminal, no_color, paint) in [
            (ColorChoice::Auto, true, false, Paint::ON),
            (ColorChoice::Auto, true, true, Paint::OFF),
            (ColorChoice::Auto, false, false, Paint::OFF),
            (ColorChoice::Always, false, true, Paint::ON),
            (ColorChoice::Never, true, false, Paint::OFF),
        ] {
            assert_eq!(Paint::choose(choice, terminal, no_color), paint, "{choice:?} {terminal} {no_color}");
        }
    }

    // Invariant: ACCESS-4
    #[test]
    fn coloured_text_contains_only_known_escape_sequences() {
        for tone in [Tone::Plain, Tone::Strong, Tone::Faint, Tone::Good, Tone::Notice, Tone::Bad] {
            let painted = Paint::ON.paint(tone, "word");
            let bare = SEQUENCES.iter().fold(painted, |text, sequence| text.replace(sequence, ""));
            assert_eq!(bare, "word", "{tone:?}");
        }
    }
}
