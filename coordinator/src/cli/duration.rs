//! Reads the durations in options, such as `--drain-timeout 10m`.

use jiff::{Span, SpanRelativeTo};

/// The text is not a valid duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{text}\" is not a valid duration. Hint: Write a number with a unit, such as 90s, 10m or 1h. \
     The range is 1s to 49710d. Fractions of a second are not allowed"
)]
pub struct DurationError {
    text: String,
}

/// Parses a duration such as `90s`, `10m` or `1h 30m` into whole seconds.
pub fn parse_seconds(text: &str) -> Result<u32, DurationError> {
    text.parse::<Span>()
        .and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()))
        .ok()
        .filter(|duration| duration.subsec_nanos() == 0)
        .and_then(|duration| u32::try_from(duration.as_secs()).ok())
        .filter(|&seconds| seconds > 0)
        .ok_or_else(|| DurationError { text: text.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_a_unit() {
        assert_eq!(parse_seconds("90s"), Ok(90));
        assert_eq!(parse_seconds("10m"), Ok(600));
        assert_eq!(parse_seconds("1h 30m"), Ok(5400));
        assert_eq!(parse_seconds("8d"), Ok(8 * 24 * 3600));
        assert!(parse_seconds("49710d").is_ok());
        for text in ["", "49711d", "10", "0s", "-1m", "500ms", "10 parsecs", "200000h h"] {
            assert!(parse_seconds(text).is_err(), "{text:?} parsed");
        }
    }
}
