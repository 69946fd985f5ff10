//! Types for the document fields that need validation. Each value is validated during parsing, so
//! that an error can give the value's line number.

use std::fmt;

use liftlock_core::plan::selector::Selector;
use liftlock_core::plan::{gates, pools};
use liftlock_proto::argv;
use liftlock_proto::maintenance::{RebootPolicy, WantedRuntime};
use liftlock_proto::plan::OnFailure;
use liftlock_proto::version::{KubernetesVersion, LenientVersion};
use schemars::JsonSchema;
use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// The maximum length of the name of a Kubernetes object
/// (<https://kubernetes.io/docs/concepts/overview/working-with-objects/names/#dns-subdomain-names>).
const LONGEST_NAME: usize = 253;

/// The error for an invalid value. Its message also says which values are expected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ValueError(pub(super) String);

/// The name of a document or a node: a DNS subdomain, as for objects in Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String", extend(
    "maxLength" = LONGEST_NAME,
    "pattern" = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$",
))]
pub struct ObjectName(pub(super) String);

/// The name of a gate that an operator may accept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "String", extend("enum" = gates::acceptable_names().collect::<Vec<_>>()))]
pub struct GateName(#[serde(deserialize_with = "known_gate")] String);

/// A kubeadm preflight check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "String", extend("pattern" = "^[A-Za-z0-9._-]+$"))]
pub struct PreflightCheck(#[serde(deserialize_with = "preflight_check")] String);

/// A duration in whole seconds, at least 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "u32", extend("minimum" = 1, "maximum" = u32::MAX))]
pub struct Seconds(#[serde(deserialize_with = "at_least_one")] u32);

/// A whole number, including 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "u32", extend("minimum" = 0, "maximum" = u32::MAX))]
pub struct Count(#[serde(deserialize_with = "any_number")] u32);

/// `true` or `false`, without quotes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "bool")]
pub struct Boolean(#[serde(deserialize_with = "true_or_false")] bool);

/// What to do after a node has failed, such as `halt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "String", extend("enum" = OnFailure::ALL))]
pub struct OnFailureName(OnFailure);

/// When a node reboots, such as `if-needed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "String", extend("enum" = RebootPolicy::ALL))]
pub struct RebootName(RebootPolicy);

/// The version of a container runtime.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "String", extend("pattern" = "^(latest|v?[0-9]+(\\.[0-9]+){0,2})$", "examples" = ["v2.1.4"]))]
pub struct RuntimeVersion(WantedRuntime);

/// The name of a pool of workers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "String", extend("maxLength" = 63, "pattern" = "^[a-z0-9-]+$"))]
pub struct PoolName(#[serde(deserialize_with = "pool_name")] String);

/// A label selector, as `kubectl -l` takes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(with = "String", extend("examples" = ["pool=gpu"]))]
pub struct SelectorText(#[serde(deserialize_with = "selector")] String);

/// Implements `From` in both directions between two types for the same value: the type in a
/// document, and the type in a stored policy.
///
/// The conversions validate nothing, because the value was validated before it was stored. A second
/// validation could even fail: a newer coordinator may have stored a gate name that this version
/// does not know.
macro_rules! unchecked {
    ($($Type:ident: $Value:ty),+) => {$(
        impl From<$Value> for $Type {
            fn from(value: $Value) -> Self {
                Self(value)
            }
        }

        impl From<$Type> for $Value {
            fn from($Type(value): $Type) -> Self {
                value
            }
        }
    )+};
}
pub(super) use unchecked;

unchecked!(GateName: String, PreflightCheck: String, PoolName: String, SelectorText: String);
unchecked!(Seconds: u32, Count: u32, Boolean: bool, OnFailureName: OnFailure);
unchecked!(RebootName: RebootPolicy, RuntimeVersion: WantedRuntime);

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<ObjectName> for String {
    fn from(ObjectName(name): ObjectName) -> Self {
        name
    }
}

impl TryFrom<String> for ObjectName {
    type Error = ValueError;

    fn try_from(text: String) -> Result<Self, ValueError> {
        let alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let label = |label: &str| {
            label.bytes().all(|byte| alphanumeric(byte) || byte == b'-')
                && label.bytes().next().is_some_and(alphanumeric)
                && label.bytes().last().is_some_and(alphanumeric)
        };
        if text.len() <= LONGEST_NAME && text.split('.').all(label) {
            return Ok(Self(text));
        }
        Err(ValueError(format!(
            "\"{text}\" is not a valid name. Hint: Use up to {LONGEST_NAME} lower-case letters, digits, \
             dashes and dots. The name, and each part between dots, must start and end with a letter or a \
             digit"
        )))
    }
}

/// Parses a version as people type it, such as `1.31.2` for `v1.31.2`.
pub(super) fn typed_version<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<KubernetesVersion, D::Error> {
    LenientVersion::deserialize(deserializer).map(|LenientVersion(version)| version)
}

/// Parses a node's name.
pub(super) fn object_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    ObjectName::deserialize(deserializer).map(Into::into)
}

fn known_gate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let text = String::deserialize(deserializer)?;
    if let Some(gate) = gates::acceptable_names().find(|gate| gate.eq_ignore_ascii_case(&text)) {
        return Ok(gate.to_owned());
    }
    let known: Vec<&str> = gates::acceptable_names().collect();
    let instead = gates::suggestion(&text, &known);
    Err(de::Error::custom(format!("\"{text}\" is not a gate that can be accepted: {instead}")))
}

fn preflight_check<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let text = String::deserialize(deserializer)?;
    if argv::preflight_check_name(&text) {
        return Ok(text);
    }
    Err(de::Error::custom(format!(
        "\"{text}\" is not the name of a kubeadm preflight check. Hint: Copy the name from kubeadm's \
         error, such as CoreDNSMigration"
    )))
}

fn pool_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    if pools::is_pool_name(&name) { Ok(name) } else { Err(de::Error::custom(pools::bad_pool_name(&name))) }
}

fn selector<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let text = String::deserialize(deserializer)?;
    text.parse::<Selector>().map_err(de::Error::custom)?;
    Ok(text)
}

fn at_least_one<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    deserializer.deserialize_any(WholeNumber { least: 1 })
}

fn any_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    deserializer.deserialize_any(WholeNumber { least: 0 })
}

/// Parses a whole number. Refuses a string such as `"5"`.
struct WholeNumber {
    least: u32,
}

impl Visitor<'_> for WholeNumber {
    type Value = u32;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a whole number from {} to {}", self.least, u32::MAX)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<u32, E> {
        let fits = u32::try_from(number).ok().filter(|&number| number >= self.least);
        fits.ok_or_else(|| E::invalid_value(de::Unexpected::Unsigned(number), &self))
    }
}

/// Parses a boolean. Refuses a string such as `"true"`.
fn true_or_false<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    struct TruthValue;

    impl Visitor<'_> for TruthValue {
        type Value = bool;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("true or false")
        }

        fn visit_bool<E: de::Error>(self, value: bool) -> Result<bool, E> {
            Ok(value)
        }
    }

    deserializer.deserialize_any(TruthValue)
}
