//! Parses YAML written by people or by kubeadm. Every error message names the file and the position
//! in it. The message is a single line, so that it can appear in plans, events and the log.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::collections::HashMap;

use liftlock_agent_host::{HostError, HostResult};
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, Error, Options};

/// The result for each type and text.
type Results = HashMap<(TypeId, String), Box<dyn Any>>;

thread_local! {
    static RESULTS: RefCell<Option<Results>> = const { RefCell::new(None) };
}

/// Makes this thread parse each text only once, and forgets earlier results. Parsing is half the work
/// of a simulation. A real agent does not call this, because it would keep secrets in memory.
pub fn remember_results() {
    RESULTS.set(Some(Results::new()));
}

/// Parses YAML from a file or from a Kubernetes object. `what` names the source in error messages,
/// for example an absolute path or `the ConfigMap kubelet-config`.
///
/// # Errors
///
/// If the content is not UTF-8 text, is not valid YAML, or cannot be deserialized as `T`.
pub fn parse<T: DeserializeOwned + Clone + 'static>(what: &str, content: &[u8]) -> HostResult<T> {
    let malformed = |why: String| HostError::Malformed { what: format!("cannot parse {what}"), why };
    read(text(content).map_err(malformed)?).map_err(malformed)
}

/// Parses text as the kubelet does: if a key is repeated, its last value counts.
///
/// # Errors
/// If the text is not valid YAML, or does not have the form of `T`. The error is one line and does
/// not name the file.
pub fn read<T: DeserializeOwned + Clone + 'static>(text: &str) -> Result<T, String> {
    RESULTS.with_borrow_mut(|results| {
        let entry = results.as_mut().map(|results| results.entry((TypeId::of::<T>(), text.to_owned())));
        let known = entry.map(|entry| entry.or_insert_with(|| Box::new(deserialize::<T>(text))));
        known.and_then(|known| known.downcast_ref().cloned()).unwrap_or_else(|| deserialize(text))
    })
}

fn deserialize<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_saphyr::from_str_with_options(text, options(DuplicateKeyPolicy::LastWins))
        .map_err(|error| error_text(&error))
}

/// Parses the documents in a text. Unlike [`read`], it refuses a repeated key.
///
/// # Errors
/// If the text is not valid YAML. The error is one line and does not name the file.
pub fn documents(text: &str) -> Result<Vec<Value>, String> {
    serde_saphyr::from_multiple_with_options(text, options(DuplicateKeyPolicy::Error))
        .map_err(|error| error_text(&error))
}

/// Kubernetes reads YAML 1.1, in which a file mode such as `0644` is octal.
fn options(duplicate_keys: DuplicateKeyPolicy) -> Options {
    serde_saphyr::options! { duplicate_keys: duplicate_keys, legacy_octal_numbers: true, coerce_quoted_scalars: true }
}

/// The content as text, without a byte order mark. Refuses UTF-16, which some editors on Windows
/// write.
fn text(content: &[u8]) -> Result<&str, String> {
    let is_utf_16 =
        matches!(content, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=u8::MAX, ..] | [1..=u8::MAX, 0, ..]);
    if is_utf_16 {
        return Err("the file is UTF-16 text. Hint: Save it as UTF-8".to_owned());
    }
    match std::str::from_utf8(content) {
        Ok(text) => Ok(text.strip_prefix('\u{feff}').unwrap_or(text)),
        Err(error) => {
            let before = content.get(..error.valid_up_to()).unwrap_or_default();
            let line = before.split(|byte| *byte == b'\n').count();
            Err(format!("line {line} is not UTF-8 text. Hint: Save the file as UTF-8"))
        }
    }
}

/// Formats a YAML error as one line. The line starts with the error's position in the YAML, if the
/// position is known.
fn error_text(error: &Error) -> String {
    let error = error.without_snippet();
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or_default();
    match error.location() {
        Some(place) => format!("line {}, column {}: {message}", place.line(), place.column()),
        None => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PATH: &str = "/var/lib/kubelet/config.yaml";

    fn why(content: &[u8]) -> String {
        parse::<Value>(PATH, content).unwrap_err().to_string()
    }

    #[test]
    fn yaml_error_gives_the_file_and_the_position_on_a_single_line() {
        let error = why(b"kind: KubeletConfiguration\nmaxPods: [250\n");
        assert!(error.starts_with("cannot parse /var/lib/kubelet/config.yaml. Cause: line "), "{error}");
        assert!(error.contains(", column ") && error.lines().count() == 1, "{error}");
    }

    #[test]
    fn error_names_the_encoding_of_a_file_that_is_not_utf_8() {
        let utf_16 = |first: &[u8], bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            first.iter().copied().chain("maxPods: 250\n".encode_utf16().flat_map(bytes)).collect()
        };
        for content in [
            utf_16(&[0xff, 0xfe], u16::to_le_bytes),
            utf_16(&[0xfe, 0xff], u16::to_be_bytes),
            utf_16(&[], u16::to_le_bytes),
            utf_16(&[], u16::to_be_bytes),
        ] {
            assert_eq!(
                why(&content),
                format!("cannot parse {PATH}. Cause: the file is UTF-16 text. Hint: Save it as UTF-8")
            );
        }
        assert_eq!(
            why(b"a: 1\nb: \xe4\n"),
            format!("cannot parse {PATH}. Cause: line 2 is not UTF-8 text. Hint: Save the file as UTF-8")
        );
    }

    #[test]
    fn last_value_is_used_if_a_yaml_key_appears_twice() {
        #[derive(Clone, serde::Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Settings {
            max_pods: u32,
        }
        let content = b"maxPods: 110\nport: 10250\nmaxPods: 250\n";
        let settings: Value = parse(PATH, content).unwrap();
        assert_eq!(settings, json!({"maxPods": 250, "port": 10250}));
        let settings: Settings = parse(PATH, content).unwrap();
        assert_eq!(settings.max_pods, 250);
    }

    /// The JSON is what `kubectl annotate --local -o json` of v1.33.4 has made of the YAML.
    #[test]
    fn scalars_mean_what_they_mean_to_kubernetes() {
        let text = include_str!("../../../tests/fixtures/v1.33/files/scalars.yaml");
        let json = include_str!("../../../tests/fixtures/v1.33/files/scalars.json");
        let real: Value = serde_json::from_str(json).unwrap();
        assert_eq!(read::<Value>(text).unwrap()["spec"], real["spec"]);
        assert_eq!(documents(text).unwrap()[0]["spec"], real["spec"]);
    }

    #[test]
    fn quoted_number_fills_a_numeric_field() {
        assert_eq!(read::<HashMap<String, u16>>("port: \"6443\"").unwrap()["port"], 6443);
    }

    #[test]
    fn byte_order_mark_and_windows_line_ends_are_ignored() {
        let read: Value = parse(PATH, b"\xef\xbb\xbfmaxPods: 250\r\nport: 10250\r\n").unwrap();
        assert_eq!(read, json!({"maxPods": 250, "port": 10250}));
    }
}
