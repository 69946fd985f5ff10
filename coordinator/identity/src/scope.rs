//! Scopes. A scope limits what the owner of a join token or certificate may do. For an operator,
//! the scope is a list of rights. For an agent, it is the role of the agent's node. A certificate
//! stores the scope as its organisational unit (OU).

use std::collections::BTreeSet;
use std::fmt;

use liftlock_proto::named;
use serde::{Deserialize, Serialize};

named! {
    /// A permission that an operator can have. Read access needs no permission: every operator has
    /// it.
    #[derive(PartialOrd, Ord)]
    pub enum Right {
        /// The right to upgrade nodes in place, and to start other work on nodes.
        Rollouts = "rollouts",
        /// The right to add machines to the cluster, and to remove nodes from it.
        Membership = "membership",
        /// The right to create, list and revoke join tokens.
        Tokens = "tokens",
    }
}

named! {
    /// The role of a node. The coordinator accepts facts about the cluster only from control planes.
    pub enum NodeRole {
        /// The node runs an API server.
        ControlPlane = "control-plane",
        /// The node runs no API server.
        Worker = "worker",
    }
}

/// Limits what the owner of a join token or certificate may do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    /// No scope was given. An operator without a scope has all rights. For an agent, a missing
    /// scope means that the role of its node is not known yet.
    #[default]
    Unset,
    /// The certificate belongs to an operator who has only these rights.
    Rights(BTreeSet<Right>),
    /// The certificate belongs to a node with this role.
    Node(NodeRole),
}

impl Scope {
    /// Reads a scope such as `worker` or `rollouts,tokens`.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::Unset);
        }
        let rights = |_| text.split(',').map(str::parse).collect::<Result<_, _>>().map(Self::Rights);
        text.parse().map(Self::Node).or_else(rights)
    }

    /// The rights of an operator with this scope.
    pub fn rights(&self) -> BTreeSet<Right> {
        match self {
            Self::Unset => Right::ALL.into(),
            Self::Rights(rights) => rights.clone(),
            Self::Node(_) => BTreeSet::new(),
        }
    }

    /// The node role that this scope specifies; `None` if it specifies none.
    pub fn node_role(&self) -> Option<NodeRole> {
        match self {
            Self::Node(role) => Some(*role),
            Self::Unset | Self::Rights(_) => None,
        }
    }
}

/// Formats the scope as text. [`Scope::parse`] can read it back.
impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unset => Ok(()),
            Self::Rights(rights) => {
                f.write_str(&rights.iter().map(|right| right.name()).collect::<Vec<_>>().join(","))
            }
            Self::Node(role) => write!(f, "{role}"),
        }
    }
}
