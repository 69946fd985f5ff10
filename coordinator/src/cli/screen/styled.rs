//! Converts coloured terminal text to the styled lines that the full-screen view draws.

use liftlock_view::format::for_terminal;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};

/// The start of every escape sequence in [`SEQUENCES`](liftlock_view::paint::SEQUENCES).
const START: &str = "\u{1b}[";

/// Splits coloured terminal text into styled lines. If `columns` is set, wraps longer lines between
/// words. Escapes control characters, because the text may come from another machine.
pub(super) fn lines(text: &str, columns: Option<usize>) -> Vec<Line<'static>> {
    let text = for_terminal(text, columns);
    let mut style = Style::new();
    text.trim_end_matches('\n').split('\n').map(|line| styled(line, &mut style)).collect()
}

/// Converts one line of coloured terminal text to a styled line. `style` carries the current colour
/// from line to line, because a colour can span several lines.
fn styled(line: &str, style: &mut Style) -> Line<'static> {
    let mut spans = Vec::new();
    for (number, part) in line.split(START).enumerate() {
        let text = match part.split_once('m') {
            Some((code, text)) if number > 0 => {
                *style = after(*style, code);
                text
            }
            _ => part,
        };
        if !text.is_empty() {
            spans.push(Span::styled(text.to_owned(), *style));
        }
    }
    Line::from(spans)
}

/// Applies the ANSI escape code `code` to `style`, and returns the resulting style.
fn after(style: Style, code: &str) -> Style {
    match code {
        "1" => style.add_modifier(Modifier::BOLD),
        "2" => style.add_modifier(Modifier::DIM),
        "31" => style.fg(Color::Red),
        "32" => style.fg(Color::Green),
        "33" => style.fg(Color::Yellow),
        _ => Style::new(),
    }
}

#[cfg(test)]
mod tests {
    use liftlock_view::paint::{Paint, Tone};

    use super::*;

    #[test]
    fn full_screen_view_keeps_the_colours_of_a_text() {
        let bad = Style::new().fg(Color::Red).add_modifier(Modifier::BOLD);
        let text = format!("w1 {} at drain\n", Paint::ON.paint(Tone::Bad, "has failed"));
        let expected = |parts: &[(&'static str, Style)]| {
            Line::from(parts.iter().map(|(part, style)| Span::styled(*part, *style)).collect::<Vec<_>>())
        };
        let plain = Style::new();
        assert_eq!(
            lines(&text, None),
            [expected(&[("w1 ", plain), ("has failed", bad), (" at drain", plain)])]
        );
        let wrapped =
            [expected(&[("w1 ", plain), ("has", bad)]), expected(&[("  failed", bad), (" at", plain)])];
        assert_eq!(lines(&text, Some(12))[..2], wrapped, "the colour continues on the next line");
    }

    #[test]
    fn full_screen_view_supports_every_colour_that_liftlock_prints() {
        for tone in [Tone::Strong, Tone::Faint, Tone::Good, Tone::Notice, Tone::Bad] {
            let painted = lines(&Paint::ON.paint(tone, "word"), None);
            let [line] = painted.as_slice() else { panic!("{tone:?}: {painted:?}") };
            let [span] = line.spans.as_slice() else { panic!("{tone:?}: {line:?}") };
            assert!(span.content == "word" && span.style != Style::new(), "{tone:?}: {span:?}");
        }
    }

    // Invariant: ACCESS-4
    /// Text from another machine must not be able to send escape sequences to the terminal.
    #[test]
    fn full_screen_view_escapes_control_characters() {
        let shown: String = lines("w1\u{1b}[2J\u{7}", None).iter().map(ToString::to_string).collect();
        assert_eq!(shown, "w1\\u{1b}[2J\\u{7}");
    }
}
