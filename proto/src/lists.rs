//! Reads lists in configuration files, with clear error messages. serde's own messages say
//! "sequence" for a list, which does not help the people who write these files.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Reads a list. `wanted` describes the expected list, and appears in the error if the value is not
/// a list.
///
/// # Errors
/// If the value is not a list, or one of its items is invalid.
pub fn list<'de, D, T>(value: D, wanted: &'static str) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    value.deserialize_seq(List { wanted, items: PhantomData })
}

/// Deserializes a list of values. Use it with serde's `deserialize_with`.
///
/// # Errors
///
/// Fails if the value is not a list, or if an item is invalid.
pub fn list_setting<'de, D, T>(value: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    list(value, "a list, such as [\"a\", \"b\"]")
}

/// Deserializes an optional setting that is a list of values. Use it with serde's
/// `deserialize_with`.
///
/// # Errors
///
/// If the value is not a list, or one of its items is invalid.
pub fn optional_list<'de, D, T>(value: D) -> Result<Option<Vec<T>>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    list_setting(value).map(Some)
}

struct List<T> {
    wanted: &'static str,
    items: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.wanted)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Vec<T>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct File {
        #[serde(default, deserialize_with = "optional_list")]
        command: Option<Vec<String>>,
    }

    #[test]
    fn error_shows_an_example_if_a_setting_needs_a_list_but_gets_a_string() {
        let read = |text| toml::from_str::<File>(text).map(|file| file.command);
        assert_eq!(read("command = ['run', 'it']"), Ok(Some(vec!["run".to_owned(), "it".to_owned()])));
        assert_eq!(read(""), Ok(None));
        for (text, why) in [
            ("command = 'run'", "expected a list, such as [\"a\", \"b\"]"),
            ("command = ['run', 1]", "expected a string"),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
