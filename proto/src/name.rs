//! Names and numbers that the coordinator and the agents use.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::convert::as_text;

/// The name of a Kubernetes Node: a DNS-1123 subdomain. It is safe to use as a file name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeName(Arc<str>);

/// The id of a plan: `p-` and the first 12 hexadecimal digits of its hash. It can safely be the
/// name of a file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PlanId(Arc<str>);

/// The number of a lease. Each lease has a higher number than every earlier lease, even across
/// restarts of the coordinator. 0 means that there is no lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FencingToken(pub u64);

/// The text is not a valid name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{text}\" is not {what}. Hint: {advice}")]
pub struct NameError {
    /// The text that is not a valid name.
    pub text: String,
    /// The kind of name that was expected.
    pub what: &'static str,
    /// How to write a valid name.
    pub advice: &'static str,
}

impl NodeName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for NodeName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let label = |label: &str| {
            let edge = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
            let bytes = label.as_bytes();
            edge(bytes.first())
                && edge(bytes.last())
                && bytes.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-')
        };
        if text.len() <= 253 && text.split('.').all(label) {
            Ok(Self(text.into()))
        } else {
            Err(NameError {
                text: text.to_owned(),
                what: "a valid node name",
                advice: "Use lower-case letters, digits, '-' and '.', at most 253 characters",
            })
        }
    }
}

impl PlanId {
    /// The id of the plan with this hash (lower-case hexadecimal SHA-256).
    pub fn of_hash(hash: &str) -> Result<Self, NameError> {
        format!("p-{}", hash.get(..12).unwrap_or(hash)).parse()
    }

    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for PlanId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let digits = text.strip_prefix("p-").unwrap_or_default();
        if digits.len() == 12 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
            Ok(Self(text.into()))
        } else {
            Err(NameError {
                text: text.to_owned(),
                what: "a plan's id",
                advice: "An id looks like p-0123456789ab",
            })
        }
    }
}

as_text!(NodeName, PlanId);

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Display for PlanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_names_that_look_like_file_paths_are_refused() {
        for text in ["", ".", "..", "a/b", "../a", "a..b", "A", "a_b", "-a", "a-", "a\0b", "a b"] {
            assert!(text.parse::<NodeName>().is_err(), "{text:?} parsed");
        }
        assert!("cp1".parse::<NodeName>().is_ok());
        assert!("ip-10-0-0-1.eu-west-1.compute.internal".parse::<NodeName>().is_ok());
    }

    /// A valid id consists of `p-` and 12 lower-case hexadecimal digits.
    #[test]
    fn malformed_plan_ids_are_refused() {
        assert!("p-0123456789ab".parse::<PlanId>().is_ok());
        for text in ["", "p-", "p-0123", "p-0123456789aB", "../0123456789ab", "p-0123456789abc"] {
            assert!(text.parse::<PlanId>().is_err(), "{text:?} parsed");
        }
    }
}
