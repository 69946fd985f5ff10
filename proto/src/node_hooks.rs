//! Hooks that a node's agent calls. A plan contains only the names of these hooks. The agent's own
//! configuration maps each name to a command.

use serde::{Deserialize, Serialize};

use crate::convert::same_variants;
use crate::step::UNKNOWN_STEP;
use crate::{named, same_fields};

/// The maximum length of a hook's name, in characters.
pub const MAX_NAME_LEN: u32 = 63;

/// The pattern of a hook's name.
pub const NAME_PATTERN: &str = "^[a-z0-9-]+$";

/// The error for an invalid hook name. It contains this name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a hook name. Hint: Write up to {MAX_NAME_LEN} lower-case letters, digits and dashes")]
pub struct InvalidHookName(String);

/// Checks the name of a hook.
///
/// # Errors
/// If the name is empty, longer than [`MAX_NAME_LEN`], or does not match [`NAME_PATTERN`].
pub fn check_name(name: &str) -> Result<(), InvalidHookName> {
    let fine = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let short = u32::try_from(name.len()).is_ok_and(|length| (1..=MAX_NAME_LEN).contains(&length));
    if short && name.bytes().all(fine) { Ok(()) } else { Err(InvalidHookName(name.to_owned())) }
}

/// The hooks that each node calls before and after its upgrade. The hooks in each list are called
/// in order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct NodeHooks {
    /// The hooks that are called before the node is changed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<NodeHook>,
    /// The hooks that are called after the upgrade, when the node accepts pods again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<NodeHook>,
}

/// A hook that each node's agent calls before or after the upgrade of its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeHook {
    /// The hook's name in the agent's configuration.
    pub name: String,
    /// The time limit for one call of the hook.
    pub timeout_seconds: u32,
}

named! {
    /// The moment at which a node calls its hooks: before or after its upgrade.
    pub enum NodeMoment {
        /// The hook runs before the node is changed.
        BeforeNode = "before-node",
        /// The hook runs after the upgrade, when the node accepts pods again.
        AfterNode = "after-node",
    }
}

same_variants! { NodeMoment { BeforeNode, AfterNode }, or UNKNOWN_STEP }

same_fields! {
    NodeHooks { before: list, after: list }
    NodeHook { name, timeout_seconds }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hook_name_must_consist_of_1_to_63_lowercase_letters_digits_or_dashes() {
        let longest = "x".repeat(63);
        assert!(["a", "load-balancer-out", "7", "-", &longest].iter().all(|name| check_name(name).is_ok()));
        let longer = "x".repeat(64);
        for name in ["", "A", "a_b", "a.b", "ä", "a b", "../a", &longer] {
            assert_eq!(check_name(name), Err(InvalidHookName(name.to_owned())), "{name}");
        }
    }
}
