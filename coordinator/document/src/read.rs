//! Parses `UpgradePlan` documents. An error shows the line and column, the field, the field's value
//! and the expected values.

use liftlock_proto::printable;
use liftlock_proto::text_file::{self, NotText};
use serde::Deserialize as _;
use serde_path_to_error::{Deserializer, Track};
use serde_saphyr::{Error, Location, Options, SnippetMode};

use super::UpgradePlan;
use super::schema::allowed;

/// The maximum length of a value in an error message, in characters.
const SHOWN: usize = 60;

/// The number of characters that are kept from the start of a long error message. The start
/// names the invalid value.
const HEAD: usize = 200;
/// The number of characters that are kept from the end of a long error message. The end lists the
/// expected values.
const TAIL: usize = 1200;

/// An error in the text of a document. Lines and columns are counted from 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}{what}", .place.map_or_default(|(line, column)| format!("line {line}, column {column}: ")))]
pub struct DocumentError {
    /// Line and column, if they are known.
    pub place: Option<(u64, u64)>,
    /// The description of the error. It names the field, its value and the expected values.
    pub what: String,
}

/// Parses the content of a file. The encoding must be UTF-8, or UTF-16 with a byte order mark. Some
/// editors on Windows write UTF-16.
///
/// # Errors
///
/// If the content is not text or not a valid document.
pub fn parse_file(content: &[u8]) -> Result<UpgradePlan, DocumentError> {
    parse(&text_file::decode(content)?)
}

/// Parses a document in YAML or JSON.
///
/// # Errors
/// The first error in the document.
pub fn parse(text: &str) -> Result<UpgradePlan, DocumentError> {
    let mut track = Track::new();
    let read = serde_saphyr::with_deserializer_from_str_with_options(text, options(), |document| {
        UpgradePlan::deserialize(Deserializer::new(document, &mut track))
    });
    read.map_err(|error| DocumentError::of(text, &error, &track.path().to_string()))
}

/// The options of the YAML parser. Types are strict: a string is never a number, and `yes` is not
/// `true`. The size limits are high enough for a document that includes the status of a rollout in
/// a large cluster.
fn options() -> Options {
    serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_nodes: 10_000_000, max_events: 20_000_000 },
        no_schema: true,
        strict_booleans: true,
        with_snippet: false,
    }
}

impl DocumentError {
    fn of(text: &str, error: &Error, path: &str) -> Self {
        let error = error.without_snippet();
        let location = error.location();
        let field = if path == "." { "" } else { path };
        Self {
            place: location.map(|place| (place.line(), place.column())),
            what: shown(&describe_error(
                error,
                field,
                location.and_then(|place| value_at(text, place, field)),
            )),
        }
    }
}

impl From<NotText> for DocumentError {
    fn from(NotText { line, column, encoding }: NotText) -> Self {
        Self { place: Some((line, column)), what: format!("this is not {encoding} text") }
    }
}

/// Puts a message on one line and shortens it.
fn shown(what: &str) -> String {
    let what = printable::line(what);
    let length = what.chars().count();
    if length <= HEAD + TAIL {
        return what.into_owned();
    }
    let head: String = what.chars().take(HEAD).collect();
    let tail: String = what.chars().skip(length - TAIL).collect();
    format!("{head}…{tail}")
}

fn describe_error(error: &Error, field: &str, value: Option<String>) -> String {
    let of_document = if field.is_empty() { "the UpgradePlan" } else { field };
    match error {
        // The error occurred in the value that a YAML alias refers to. Describe that inner error.
        Error::AliasError { error, .. } => describe_error(error, field, value),
        Error::SerdeUnknownField { field: unknown, expected, .. } => {
            let parent = field.strip_suffix(unknown.as_str()).unwrap_or(field);
            format!("{parent}{unknown}: unknown field; known fields: {}", expected.join(", "))
        }
        Error::SerdeMissingField { field: missing, .. } => {
            let missing = if field.is_empty() { (*missing).to_owned() } else { format!("{field}.{missing}") };
            match allowed(&missing) {
                Some(allowed) => format!("{missing} is missing; expected {allowed}"),
                None => format!("{missing} is missing"),
            }
        }
        Error::DuplicateMappingKey { key, .. } => {
            let parent = field.strip_suffix('?').unwrap_or_default();
            let key = key.as_deref().unwrap_or("a field");
            format!("{parent}{key} is given twice")
        }
        // Liftlock's own validation has refused the value, and `msg` is its message.
        Error::Message { msg, .. } if !field.is_empty() => format!("{field}: {msg}"),
        Error::MultipleDocuments { .. } => {
            "a second YAML document starts at this line. Hint: Put each UpgradePlan into a file of its own"
                .to_owned()
        }
        Error::Eof { .. } => "found no UpgradePlan".to_owned(),
        Error::Budget { .. }
        | Error::AliasReplayLimitExceeded { .. }
        | Error::AliasExpansionLimitExceeded { .. }
        | Error::AliasReplayStackDepthExceeded { .. } => {
            "the UpgradePlan is too large. Hint: Use fewer nested lists, mappings and aliases".to_owned()
        }
        error if is_of_a_value(error) => {
            let allowed = allowed(field).map_or_default(|allowed| format!("; expected {allowed}"));
            match value {
                Some(value) => format!("{of_document}: {value} is invalid{allowed}"),
                None => format!("{of_document} has no value{allowed}"),
            }
        }
        error => {
            let detail =
                error.render_with_options(serde_saphyr::render_options! { snippets: SnippetMode::Off });
            let detail = detail.split(" at line ").next().unwrap_or_default();
            format!("this is not valid YAML. Cause: {detail}")
        }
    }
}

/// Returns whether the parser's error is about a field's value, for example a value of the wrong
/// type.
fn is_of_a_value(error: &Error) -> bool {
    matches!(
        error,
        Error::Unexpected { .. }
            | Error::SerdeInvalidType { .. }
            | Error::SerdeInvalidValue { .. }
            | Error::SerdeUnknownVariant { .. }
            | Error::InvalidScalar { .. }
            | Error::NonFiniteFloat { .. }
            | Error::InvalidBinaryBase64 { .. }
            | Error::BinaryNotUtf8 { .. }
            | Error::TaggedScalarCannotDeserializeIntoString { .. }
            | Error::TaggedEnumMismatch { .. }
            | Error::UnexpectedValueForUnit { .. }
            | Error::InvalidBooleanStrict { .. }
            | Error::NullIntoString { .. }
            | Error::QuotingRequired { .. }
            | Error::ExternallyTaggedEnumExpectedScalarOrMapping { .. }
            | Error::ExpectedStringKeyForExternallyTaggedEnum { .. }
            | Error::UnexpectedValueForUnitEnumVariant { .. }
    )
}

/// Returns the text of a field's value for an error message. If the value spans several lines,
/// returns only its first line.
fn value_at(text: &str, place: Location, field: &str) -> Option<String> {
    let line = text.lines().nth(usize::try_from(place.line()).ok()?.checked_sub(1)?)?;
    let rest: String = line.chars().skip(usize::try_from(place.column()).ok()?.checked_sub(1)?).collect();
    let name = field.rsplit('.').next().unwrap_or_default();
    let value = rest.strip_prefix(name).unwrap_or(&rest);
    let value = value.strip_prefix(':').unwrap_or(value);
    let value = value.split(" #").next().unwrap_or_default().trim();
    let value = match value.chars().next()? {
        '[' | '{' | '"' | '\'' => value,
        // If the value is inside `[…]` or `{…}`, it ends at the next comma or closing bracket.
        _ => value.split([',', ']', '}']).next().unwrap_or_default(),
    };
    let mut shown: String = value.chars().take(SHOWN).collect();
    if shown.len() < value.len() {
        shown.push('…');
    }
    Some(shown)
}
