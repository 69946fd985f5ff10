//! Makes text from other sources safe to print: characters that control a terminal are escaped.

use std::borrow::Cow;

/// Returns the text as one safe line. A character is escaped (such as `\u{1b}`) if it controls a
/// terminal, looks like a line break, or disguises other text.
pub fn line(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Escapes terminal control characters, like [`line()`]. The sequences listed in `kept` stay
/// unchanged.
pub fn escape_except<'a>(text: &'a str, kept: &[&str]) -> Cow<'a, str> {
    if !text.contains(needs_escaping) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(character) = rest.chars().next() {
        if let Some(after) = kept.iter().find_map(|sequence| rest.strip_prefix(sequence)) {
            shown.push_str(rest.strip_suffix(after).unwrap_or_default());
            rest = after;
            continue;
        }
        if needs_escaping(character) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
        rest = rest.get(character.len_utf8()..).unwrap_or_default();
    }
    Cow::Owned(shown)
}

/// Returns whether a character controls a terminal, is invisible or changes the direction of text
/// (<https://www.unicode.org/reports/tr36/#Bidirectional_Text_Spoofing>).
fn needs_escaping(character: char) -> bool {
    let turns_or_hides = matches!(
        character,
        '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}'
    );
    character.is_control() || turns_or_hides
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn characters_that_control_a_terminal_are_escaped() {
        assert_eq!(line("w1\u{1b}]0;owned\u{7}\nraised\r"), "w1\\u{1b}]0;owned\\u{7}\\nraised\\r");
        assert_eq!(line("w\u{202e}1\u{9b}2J"), "w\\u{202e}1\\u{9b}2J");
        assert_eq!(line("v1.30.4 → v1.31.2, größer"), "v1.30.4 → v1.31.2, größer");
        assert_eq!(escape_except("a\u{1b}[1m\nb\u{1b}[2J", &["\n", "\u{1b}[1m"]), "a\u{1b}[1m\nb\\u{1b}[2J");
    }

    proptest! {
        // Invariant: ACCESS-4
        #[test]
        fn escaped_text_contains_no_terminal_control_characters(text in any::<String>()) {
            prop_assert!(!line(&text).contains(needs_escaping));
            prop_assert!(!escape_except(&text, &["\n"]).replace('\n', "").contains(needs_escaping));
        }
    }
}
