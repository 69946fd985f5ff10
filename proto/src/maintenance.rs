//! The settings for the work on a node beneath Kubernetes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::convert::{as_text, same_variants};
use crate::name::NodeName;
use crate::plan::{PlanKind, Policy};
use crate::{named, same_fields};

named! {
    /// When a node reboots during its lease.
    #[derive(Default)]
    pub enum RebootPolicy {
        /// The node does not reboot.
        #[default]
        Never = "never",
        /// The node reboots if its system asks for it.
        IfNeeded = "if-needed",
        /// The node reboots.
        Always = "always",
    }
}

/// The container runtime that a node shall have.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum WantedRuntime {
    /// The one that it has. The text for this is empty.
    #[default]
    Present,
    /// The newest that its repositories offer.
    Latest,
    /// A release whose version starts with these numbers, unless the node has a later one.
    Release(Vec<u32>),
}

/// The numbers at the start of a runtime's or a package's version: 2, 1, 9 for `1:2.1.9+ds1-5`.
pub fn release_numbers(version: &str) -> Vec<u32> {
    let version = version.split_once(':').map_or(version, |(_epoch, rest)| rest).trim_start_matches('v');
    let release = version.split(|letter: char| !letter.is_ascii_digit() && letter != '.').next();
    release.unwrap_or_default().split('.').map_while(|number| number.parse().ok()).collect()
}

impl WantedRuntime {
    /// Whether a runtime of this version is certain to need no upgrade.
    pub fn is_met_by(&self, version: &str) -> bool {
        match self {
            Self::Present => true,
            Self::Latest => false,
            Self::Release(numbers) => release_numbers(version) >= *numbers,
        }
    }

    /// Whether a package of this version may be installed.
    pub fn admits(&self, version: &str) -> bool {
        match self {
            Self::Present => false,
            Self::Latest => true,
            Self::Release(numbers) => release_numbers(version).starts_with(numbers),
        }
    }
}

impl FromStr for WantedRuntime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let clean = text.trim().to_ascii_lowercase();
        let numbers: Result<Vec<u32>, _> = clean.trim_start_matches('v').split('.').map(str::parse).collect();
        match (clean.as_str(), numbers) {
            ("", _) => Ok(Self::Present),
            ("latest", _) => Ok(Self::Latest),
            (_, Ok(numbers)) if numbers.len() <= 3 => Ok(Self::Release(numbers)),
            _ => Err(format!("{text:?} is not a version of a runtime, such as 2.1, 2.1.4 or latest")),
        }
    }
}

impl fmt::Display for WantedRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Present => Ok(()),
            Self::Latest => f.write_str("latest"),
            Self::Release(numbers) => {
                f.write_str(&numbers.iter().map(u32::to_string).collect::<Vec<_>>().join("."))
            }
        }
    }
}

/// The settings that only a plan without a new version of Kubernetes has.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Maintenance {
    /// The plan has only these nodes. Empty for all.
    pub nodes: Vec<NodeName>,
    /// The plan has only the nodes with these labels.
    pub selector: Option<String>,
    /// Whether the control planes get new certificates.
    pub renew_certificates: bool,
    /// Hashes cover this number, which coordinators of 0.2.0 set in place of [`Policy::generation`].
    pub number: u64,
}

impl Policy {
    /// Whether the nodes get a new runtime, updates or a reboot.
    pub fn changes_systems(&self) -> bool {
        self.runtime != WantedRuntime::Present || self.system_updates || self.reboot != RebootPolicy::Never
    }

    /// This policy with the runtime, updates and reboots of another.
    #[must_use]
    pub fn changing_systems_like(self, other: &Self) -> Self {
        Self {
            runtime: other.runtime.clone(),
            system_updates: other.system_updates,
            reboot: other.reboot,
            ..self
        }
    }

    /// Whether the plan renews the certificates without an upgrade.
    pub fn renews_certificates(&self) -> bool {
        matches!(self.kind, PlanKind::Maintenance(Maintenance { renew_certificates: true, .. }))
    }
}

as_text!(WantedRuntime);
same_variants! { RebootPolicy { Never, IfNeeded, Always } }
same_fields! { Maintenance { nodes: list, selector, renew_certificates, number } }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_admits_its_own_builds_and_is_met_by_later_ones() {
        let wanted: WantedRuntime = " V2.1".parse().unwrap();
        for (version, is_met, is_admitted) in [
            ("1.7.24~ds1-6+deb13u1", false, false),
            ("1:2.1.9+ds1-5", true, true),
            ("v2.1.0", true, true),
            ("2.10.0-1.el9", true, false),
            ("", false, false),
        ] {
            assert_eq!(
                (wanted.is_met_by(version), wanted.admits(version)),
                (is_met, is_admitted),
                "{version}"
            );
        }
        for wrong in ["2.x", "2.", "--yes", "1.2.3.4", "containerd=2"] {
            assert!(wrong.parse::<WantedRuntime>().is_err(), "{wrong}");
        }
    }
}
