//! The arguments that name a plan or a node.

use std::str::FromStr;

use liftlock_proto::name::{NameError, NodeName, PlanId};

/// The argument of `liftlock status` and `liftlock history`: a plan, a node, or nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanOrNode {
    /// The user named neither a plan nor a node. In this case, `status` shows the newest rollout,
    /// and `history` shows the events of all plans.
    Neither,
    /// A plan.
    Plan(PlanId),
    /// A node.
    Node(NodeName),
}

impl PlanOrNode {
    /// Returns the plan's id, or an empty string if the argument is not a plan.
    pub fn plan(&self) -> String {
        if let Self::Plan(id) = self { id.to_string() } else { String::new() }
    }

    /// Returns the node's name, or an empty string if the argument is not a node.
    pub fn node(&self) -> String {
        if let Self::Node(name) = self { name.to_string() } else { String::new() }
    }
}

impl FromStr for PlanOrNode {
    type Err = NameError;

    /// Parses a plan's id or a node's name. A text that consists of `p-` and 12 hexadecimal digits
    /// is a plan's id. An empty text is [`Self::Neither`]. Every other text is a node's name.
    fn from_str(text: &str) -> Result<Self, NameError> {
        if text.is_empty() {
            return Ok(Self::Neither);
        }
        text.parse().map(Self::Plan).or_else(|_| text.parse().map(Self::Node))
    }
}

/// Parses the command-line argument `PLAN`. An empty text is returned unchanged; it stands for the
/// plan of the newest rollout.
pub fn plan(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let id: Result<PlanId, NameError> = text.parse();
    id.map(String::from).map_err(|error| {
        format!("{error}. Hint: `liftlock history` shows the plans, and `liftlock nodes` shows the nodes")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_an_invalid_plan_id_suggests_other_commands() {
        assert_eq!(plan(""), Ok(String::new()));
        assert_eq!(plan("p-0123456789ab").as_deref(), Ok("p-0123456789ab"));
        let refused = plan("nodes").unwrap_err();
        assert!(refused.contains("`liftlock history`") && refused.contains("`liftlock nodes`"), "{refused}");
    }

    #[test]
    fn argument_is_parsed_as_a_plan_id_or_a_node_name() {
        let about = |text: &str| text.parse::<PlanOrNode>().unwrap();
        assert_eq!(about(""), PlanOrNode::Neither);
        assert_eq!(
            (about("p-0123456789ab").plan().as_str(), about("w1").plan().as_str()),
            ("p-0123456789ab", "")
        );
        assert_eq!(
            (about("p-workers-1").node().as_str(), about("w1").node().as_str()),
            ("p-workers-1", "w1")
        );
        assert!("No_Name".parse::<PlanOrNode>().is_err());
    }
}
