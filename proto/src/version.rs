//! Kubernetes versions.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::convert::as_text;

/// A released Kubernetes version: `v1.36.2`. Pre-releases cannot be parsed, because Liftlock does
/// not upgrade to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KubernetesVersion {
    /// The major release, which is always 1 so far.
    pub major: u16,
    /// The minor version. On an upgrade path, it increases by at most one from each stop to the
    /// next.
    pub minor: u16,
    /// The patch release.
    pub patch: u16,
}

/// A version that a person has typed. It is parsed leniently: `V1.31.2` and ` 1.31.2 ` both mean
/// `v1.31.2`. Versions that Liftlock stores or sends are parsed strictly, as [`KubernetesVersion`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct LenientVersion(pub KubernetesVersion);

/// The text is not a released Kubernetes version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{text}\" is not a Kubernetes version. Hint: Write it as v1.MINOR.PATCH, such as v1.36.2")]
pub struct VersionError {
    /// The text that is not a valid version.
    pub text: String,
}

impl KubernetesVersion {
    /// Creates a version from its three numbers.
    pub const fn new(major: u16, minor: u16, patch: u16) -> Self {
        Self { major, minor, patch }
    }

    /// The version without the leading `v`, as packages write it: `1.36.2`.
    pub fn bare(self) -> String {
        format!("{}.{}.{}", self.major, self.minor, self.patch)
    }

    /// The minor release: `v1.36`.
    pub fn minor_name(self) -> String {
        format!("v{}.{}", self.major, self.minor)
    }
}

impl fmt::Display for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("v{}.{}.{}", self.major, self.minor, self.patch))
    }
}

impl FromStr for KubernetesVersion {
    type Err = VersionError;

    fn from_str(text: &str) -> Result<Self, VersionError> {
        let error = || VersionError { text: text.to_owned() };
        let bare = text.strip_prefix('v').unwrap_or(text);
        let mut numbers = bare.split('.').map(|part| {
            let plain = !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
            let canonical = part == "0" || !part.starts_with('0');
            if plain && canonical { part.parse::<u16>().ok() } else { None }
        });
        let mut next = || numbers.next().flatten().ok_or_else(error);
        let version = Self::new(next()?, next()?, next()?);
        if numbers.next().is_some() || version.major != 1 {
            return Err(error());
        }
        Ok(version)
    }
}

as_text!(KubernetesVersion);

impl FromStr for LenientVersion {
    type Err = VersionError;

    fn from_str(text: &str) -> Result<Self, VersionError> {
        let plain = text.trim().to_ascii_lowercase();
        plain.parse().map(Self).map_err(|_| VersionError { text: text.to_owned() })
    }
}

impl TryFrom<String> for LenientVersion {
    type Error = VersionError;

    fn try_from(text: String) -> Result<Self, VersionError> {
        text.parse()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn version_is_parsed_with_and_without_a_leading_v() {
        assert_eq!("v1.20.2".parse(), Ok(KubernetesVersion::new(1, 20, 2)));
        assert_eq!("1.20.2".parse(), Ok(KubernetesVersion::new(1, 20, 2)));
    }

    #[test]
    fn invalid_versions_are_refused() {
        for text in [
            "",
            "v",
            "v1",
            "v1.20",
            "v1.20.2.1",
            "v1.20.x",
            "v1.20.2-rc.1",
            "v1.020.2",
            "v2.0.0",
            "v1.-1.2",
            "v1.70000.0",
            "latest",
            "V1.20.2",
            " v1.20.2",
        ] {
            assert!(text.parse::<KubernetesVersion>().is_err(), "{text:?} parsed");
        }
    }

    #[test]
    fn version_typed_by_a_user_may_have_surrounding_spaces_or_a_capital_v() {
        for text in ["v1.20.2", "V1.20.2", " v1.20.2 ", "\t1.20.2\n"] {
            assert_eq!(text.parse(), Ok(LenientVersion(KubernetesVersion::new(1, 20, 2))), "{text:?}");
        }
        for text in ["", " ", "VV1.20.2", "v 1.20.2", "V1.20.2-RC.1"] {
            let refused = VersionError { text: text.to_owned() };
            assert_eq!(text.parse::<LenientVersion>(), Err(refused), "the error shows what was typed");
        }
    }

    proptest! {
        #[test]
        fn printed_version_can_be_parsed_again(minor in 0..u16::MAX, patch in 0..u16::MAX) {
            let version = KubernetesVersion::new(1, minor, patch);
            prop_assert_eq!(version.to_string().parse(), Ok(version));
        }
    }
}
