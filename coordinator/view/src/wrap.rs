//! Wraps text between words, so that the terminal does not break a line in the middle of a word.

use std::borrow::Cow;

use liftlock_proto::message;
use textwrap::core::display_width;
use textwrap::{Options, WordSeparator, WordSplitter};

/// A no-break space. [`wrapped`] prints it as an ordinary space, but never breaks a line there.
pub(super) const NO_BREAK: &str = "\u{a0}";

/// Lays out a text for a terminal. Each labelled part of a [`message`] starts an indented line.
/// Lines that are wider than the terminal are wrapped, and continue with two more spaces of
/// indentation. A command in backquotes stays on one line, so that it can be copied.
pub fn wrapped(text: &str, columns: usize) -> String {
    let mut lines = Vec::new();
    for line in text.split('\n') {
        let words = line.trim_start_matches(' ');
        let indent = line.len() - words.len();
        for (number, part) in message::parts(&with_unbreakable_commands(words)).into_iter().enumerate() {
            lines.push(indented(part, if number == 0 { indent } else { indent + 2 }, columns));
        }
    }
    lines.join("\n").replace(NO_BREAK, " ")
}

fn indented(words: &str, indent: usize, columns: usize) -> String {
    let first = " ".repeat(indent);
    if indent + display_width(words) <= columns {
        return first + words;
    }
    let further = format!("{first}  ");
    let options = wrap_options(columns).initial_indent(&first).subsequent_indent(&further);
    textwrap::wrap(words, options.break_words(false)).join("\n")
}

/// Wraps a text for a column of this width. Each part of a [`message`] starts a line. A word that
/// is wider than the column is split across lines.
pub(super) fn in_column(text: &str, width: usize) -> Vec<Cow<'_, str>> {
    message::parts(text).into_iter().flat_map(|part| textwrap::wrap(part, wrap_options(width))).collect()
}

fn wrap_options<'a>(width: usize) -> Options<'a> {
    let options = Options::new(width).word_separator(WordSeparator::AsciiSpace);
    options.word_splitter(WordSplitter::NoHyphenation)
}

fn with_unbreakable_commands(line: &str) -> String {
    let parts: Vec<&str> = line.split('`').collect();
    // If the last backquote is never closed, the text after it is not a command.
    let last = parts.len().saturating_sub(1);
    let whole = parts.iter().enumerate().map(|(number, part)| {
        if number % 2 == 1 && number < last { part.replace(' ', NO_BREAK) } else { (*part).to_owned() }
    });
    whole.collect::<Vec<_>>().join("`")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paint::{Paint, Tone};

    #[test]
    fn long_lines_are_wrapped_between_words_and_short_lines_are_unchanged() {
        let text = "w1 has no agent: install\n  kube-system: pods are not ready\n\nshort  line \n";
        let expected =
            "w1 has no agent:\n  install\n  kube-system: pods\n    are not ready\n\nshort  line \n";
        assert_eq!(wrapped(text, 20), expected);
        assert_eq!(wrapped(text, 80), text);
    }

    #[test]
    fn each_part_of_a_message_starts_an_indented_line() {
        let text = "  w1 failed. Cause: the disk is full. Hint: Run `echo a. Hint: b`\n";
        let expected = "  w1 failed\n    Cause: the disk is full\n    Hint: Run `echo a. Hint: b`\n";
        assert_eq!(wrapped(text, 200), expected);
        assert_eq!(wrapped("failed. Cause: the disk is full", 18), "failed\n  Cause: the disk\n    is full");
    }

    #[test]
    fn text_wrapping_never_splits_a_command_across_lines() {
        let text = "see `kubectl get nodes -o wide` there; it's `odd";
        assert_eq!(wrapped(text, 24), "see\n  `kubectl get nodes -o wide`\n  there; it's `odd");
        let command = Paint::OFF.with_columns(Some(10)).unbreakable("  $ apt-get install kubeadm");
        assert_eq!(wrapped(&command, 10), "  $ apt-get install kubeadm");
    }

    #[test]
    fn colours_do_not_count_towards_the_line_width() {
        let painted = format!("{} no agent", Paint::ON.paint(Tone::Bad, "w1:"));
        assert_eq!(wrapped(&painted, 12), painted);
    }
}
