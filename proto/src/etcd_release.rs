//! Releases of etcd.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::convert::as_text;

/// A release of etcd: `3.5.32`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EtcdRelease {
    /// The major release, which is always 3 so far.
    pub major: u16,
    /// The minor version. etcd refuses data that was written by a higher minor version of etcd.
    pub minor: u16,
    /// The patch release.
    pub patch: u16,
}

/// The error for a text that is not a valid etcd version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{text}\" is not a release of etcd. Hint: Write it as 3.MINOR.PATCH, such as 3.5.32")]
pub struct EtcdReleaseError {
    text: String,
}

impl EtcdRelease {
    /// Creates a release from its three numbers.
    pub const fn new(major: u16, minor: u16, patch: u16) -> Self {
        Self { major, minor, patch }
    }

    /// The tag of this release's image in the Kubernetes registry: `3.5.32-0`.
    pub fn image_tag(self) -> String {
        format!("{self}-0")
    }

    /// Returns whether both releases have the same minor version. If so, each release can read the
    /// data of the other.
    pub fn has_same_minor(self, other: Self) -> bool {
        (self.major, self.minor) == (other.major, other.minor)
    }
}

impl fmt::Display for EtcdRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// Reads a version or an image tag. Text after the three numbers is ignored, because it names a
/// build of the same release.
impl FromStr for EtcdRelease {
    type Err = EtcdReleaseError;

    fn from_str(text: &str) -> Result<Self, EtcdReleaseError> {
        let mut numbers = text.strip_prefix('v').unwrap_or(text).split(['.', '-', '+', '_']).map(str::parse);
        let mut next = || numbers.next()?.ok();
        let numbers = (next(), next(), next());
        let (Some(major), Some(minor), Some(patch)) = numbers else {
            return Err(EtcdReleaseError { text: text.to_owned() });
        };
        Ok(Self { major, minor, patch })
    }
}

as_text!(EtcdRelease);

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn etcd_release_is_parsed_from_versions_and_image_tags() {
        for text in ["3.5.32", "3.5.32-0", "v3.5.32", "3.5.32-1-mirrored"] {
            assert_eq!(text.parse(), Ok(EtcdRelease::new(3, 5, 32)), "{text}");
        }
        for text in ["", "3.5", "latest", "3.5.x", "3..5"] {
            assert!(text.parse::<EtcdRelease>().is_err(), "{text}");
        }
        assert_eq!(EtcdRelease::new(3, 5, 32).image_tag(), "3.5.32-0");
    }

    #[test]
    fn etcd_versions_are_compared_numerically() {
        assert!(EtcdRelease::new(3, 5, 26) > EtcdRelease::new(3, 5, 9));
        assert!(EtcdRelease::new(3, 6, 0) > EtcdRelease::new(3, 5, 26));
    }
}
