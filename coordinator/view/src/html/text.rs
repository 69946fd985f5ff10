//! Renders texts and times as HTML. Names and messages come from other machines, so they could
//! contain HTML or invisible characters that hide other text. [`html!`](maud::html) escapes the
//! HTML, and this module escapes the invisible characters.

use std::borrow::Cow;

use crate::paint::Tone;
use crate::time::format_timestamp;
use jiff::Timestamp;
use liftlock_proto::message;
use liftlock_proto::printable;
use maud::{Html, html};

/// Converts a text to HTML and keeps its line breaks. Each part that is enclosed in backticks
/// becomes a `<code>` element.
/// Each labelled part of a [`message`] starts a line.
pub fn prose(text: &str) -> Html {
    let text = printable::escape_except(text, &["\n"]);
    let parts: Vec<&str> = text.split('`').collect();
    // If the last backquote is never closed, the text after it is not a command.
    let last = parts.len().saturating_sub(1);
    html! {
        @for (number, part) in parts.iter().enumerate() {
            @if number % 2 == 0 {
                (message::parts(part).join("\n"))
            } @else if number < last {
                code { (part) }
            } @else {
                "`" (part)
            }
        }
    }
}

/// Escapes invisible characters in the output of a command, except line breaks and tabs.
pub fn output(text: &str) -> Cow<'_, str> {
    printable::escape_except(text, &["\n", "\t"])
}

/// A time with its date, in UTC.
pub fn moment(moment: Timestamp) -> Html {
    let text = format_timestamp(Some(moment));
    html! { time datetime=(text) { (text) } }
}

/// A time of day in UTC.
pub fn time_of_day(moment: Timestamp) -> Html {
    html! { time datetime=(format_timestamp(Some(moment))) { (moment.strftime("%H:%M:%S").to_string()) } }
}

/// The CSS class for the tone of a text, such as `good` or `bad`.
pub fn class(tone: Tone) -> &'static str {
    match tone {
        Tone::Plain | Tone::Strong | Tone::Faint => "plain",
        Tone::Good => "good",
        Tone::Notice => "notice",
        Tone::Bad => "bad",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_and_hint_starts_on_a_new_line() {
        assert_eq!(prose("`a` failed. Hint: Retry").into_string(), "<code>a</code> failed\nHint: Retry");
    }

    #[test]
    fn html_markup_and_invisible_characters_are_escaped() {
        let shown = prose("<script>alert(\"1\")</script> & w\u{202e}1\nnext").into_string();
        assert_eq!(shown, "&lt;script&gt;alert(&quot;1&quot;)&lt;/script&gt; &amp; w\\u{202e}1\nnext");
        assert_eq!(output("a\tb\n\u{1b}[2J"), "a\tb\n\\u{1b}[2J");
    }

    #[test]
    fn command_in_backquotes_is_shown_as_code() {
        let shown = |text| prose(text).into_string();
        assert_eq!(shown("Run `liftlock retry <w1>`."), "Run <code>liftlock retry &lt;w1&gt;</code>.");
        assert_eq!(shown("it is `odd"), "it is `odd");
    }
}
