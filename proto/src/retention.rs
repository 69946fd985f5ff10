//! Limits for the number, the age and the size of a node's backups.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::convert::as_text;
use crate::v1;

/// Limits for a node's backups. A backup is removed if it exceeds one of the limits. The newest
/// complete backup is always kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Retention {
    /// The maximum number of complete backups.
    pub keep: Option<u32>,
    /// The maximum age of a backup.
    pub age: Option<Age>,
    /// The maximum size of all backups together. The oldest backups are removed first.
    pub size: Option<Size>,
}

/// An age, written as a whole number and a unit: `30d`, `12h`, `90m` or `45s`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Age(pub Duration);

/// A number of bytes, written as `5GiB`, `500MiB`, `64KiB` or a plain number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Size(pub u64);

/// The error for a text that is not a valid age or size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{text}\" is not {what}")]
pub struct AmountError {
    text: String,
    what: &'static str,
}

const AGES: [(&str, u64); 4] = [("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];
const SIZES: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("", 1)];

/// Reads a whole number and a unit.
fn parse_amount(text: &str, units: &[(&str, u64)], what: &'static str) -> Result<u64, AmountError> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let number = text.strip_suffix(unit).and_then(|number| number.parse::<u64>().ok());
    let factor = units.iter().find(|(name, _)| *name == unit).map(|(_, factor)| *factor);
    let amount = number.zip(factor).and_then(|(number, factor)| number.checked_mul(factor));
    amount.ok_or_else(|| AmountError { text: text.to_owned(), what })
}

/// Formats an amount in the largest unit that divides it without a remainder.
fn format_amount(amount: u64, units: &[(&str, u64)]) -> String {
    let whole = units.iter().find(|(_, factor)| amount >= *factor && amount.is_multiple_of(*factor));
    whole.map_or_else(|| amount.to_string(), |(unit, factor)| format!("{}{unit}", amount / factor))
}

impl FromStr for Age {
    type Err = AmountError;

    fn from_str(text: &str) -> Result<Self, AmountError> {
        let what = "a duration. Hint: Write a whole number and its unit, such as 30d, 12h or 90m";
        parse_amount(text, &AGES, what).map(|seconds| Self(Duration::from_secs(seconds)))
    }
}

impl FromStr for Size {
    type Err = AmountError;

    fn from_str(text: &str) -> Result<Self, AmountError> {
        parse_amount(text, &SIZES, "a size. Hint: Write a whole number and its unit, such as 5GiB or 500MiB")
            .map(Self)
    }
}

impl fmt::Display for Age {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_secs() {
            0 => f.pad("0s"),
            seconds => f.pad(&format_amount(seconds, &AGES)),
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format_amount(self.0, &SIZES))
    }
}

as_text!(Age, Size);

impl From<Retention> for v1::Retention {
    fn from(Retention { keep, age, size }: Retention) -> Self {
        Self { keep, older_than_seconds: age.map(|age| age.0.as_secs()), max_bytes: size.map(|size| size.0) }
    }
}

impl From<v1::Retention> for Retention {
    fn from(message: v1::Retention) -> Self {
        Self {
            keep: message.keep,
            age: message.older_than_seconds.map(|seconds| Age(Duration::from_secs(seconds))),
            size: message.max_bytes.map(Size),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_and_size_are_printed_as_whole_numbers_in_the_largest_possible_unit() {
        for text in ["30d", "12h", "90m", "45s"] {
            assert_eq!(text.parse::<Age>().unwrap().to_string(), text);
        }
        assert_eq!("48h".parse::<Age>().unwrap().to_string(), "2d");
        for text in ["5GiB", "500MiB", "3TiB", "1023"] {
            assert_eq!(text.parse::<Size>().unwrap().to_string(), text);
        }
        assert_eq!("0".parse(), Ok(Size(0)));
    }

    #[test]
    fn invalid_ages_and_sizes_are_refused() {
        for text in ["", "d", "30", "-1d", "1.5d", "1 d", "30days", "300000000000000000d"] {
            assert!(text.parse::<Age>().is_err(), "{text:?} parsed");
        }
        for text in ["", "GiB", "5GB", "5gib", "-1", "99999999999TiB"] {
            assert!(text.parse::<Size>().is_err(), "{text:?} parsed");
        }
    }
}
