//! Decodes hand-written text files. Accepts UTF-8 and also UTF-16, because some editors on Windows
//! save files as UTF-16.

use std::borrow::Cow;

use encoding_rs::{UTF_8, UTF_16BE, UTF_16LE};

/// An error: a file contains bytes that are invalid in its encoding. Lines and columns are counted
/// from 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the text at line {line}, column {column} is not valid {encoding}")]
pub struct NotText {
    /// The line of the first invalid byte.
    pub line: u64,
    /// The column of the first invalid byte.
    pub column: u64,
    /// The encoding in which the file was read.
    pub encoding: &'static str,
}

/// Decodes a file's content and removes any byte order mark. The content is read as UTF-16 if the
/// mark says so, or if the first character has a zero byte. Otherwise it is read as UTF-8.
///
/// # Errors
///
/// If the content is not valid in its encoding.
pub fn decode(content: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let without_mark = match content {
        [1..=127, 0, ..] => UTF_16LE,
        [0, 1..=127, ..] => UTF_16BE,
        _ => UTF_8,
    };
    let (text, encoding, is_broken) = without_mark.decode(content);
    if !is_broken {
        return Ok(text);
    }
    // Find the position of the first error. The decoder has put a replacement character at each
    // place that it could not decode.
    let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
    let line = before.rsplit('\n').next().unwrap_or_default();
    let number = |count: usize| u64::try_from(count).unwrap_or(u64::MAX).saturating_add(1);
    Err(NotText {
        line: number(before.matches('\n').count()),
        column: number(line.chars().count()),
        encoding: encoding.name(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_is_decoded_with_or_without_a_byte_order_mark() {
        let text = "names = [\"köln\"]\n";
        assert_eq!(decode(text.as_bytes()).as_deref(), Ok(text));
        assert_eq!(decode(format!("\u{feff}{text}").as_bytes()).as_deref(), Ok(text));
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect();
            assert_eq!(decode(&utf16).as_deref(), Ok(text));
            assert_eq!(decode(&utf16[2..]).as_deref(), Ok(text));
        }
    }

    #[test]
    fn decoding_error_gives_the_line_the_column_and_the_encoding() {
        let why = decode(b"a = 1\nb\xff").unwrap_err().to_string();
        assert_eq!(why, "the text at line 2, column 2 is not valid UTF-8");
    }
}
