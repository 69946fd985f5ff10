//! Formats lists (`w1, w2`) and counts (`3 nodes`) for use in messages.

use std::collections::BTreeMap;
use std::fmt::Display;

use liftlock_proto::message::with_note;
use liftlock_proto::name::NodeName;

/// People see a list in full if it has at most this many items.
pub const LONGEST_LIST: usize = 50;

/// How many items stand for a longer list.
pub const EXAMPLES: usize = 10;

/// A number with its noun: `1 node`, `3 nodes`.
pub fn counted(count: impl Display, what: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {what}{ending}")
}

/// The items, separated by commas.
pub fn listed(items: impl IntoIterator<Item = impl Display>) -> String {
    listed_if_any(items).unwrap_or_default()
}

/// The items, separated by commas, or `none`.
pub(super) fn listed_or_none(items: impl IntoIterator<Item = impl Display>) -> String {
    listed_if_any(items).unwrap_or_else(|| "none".to_owned())
}

/// The items, separated by commas; `None` if there are no items. Like the other lists of this
/// module, a long one ends early: `w1, w2 and 4998 more`.
pub fn listed_if_any(items: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let mut items = items.into_iter().fuse();
    let mut first: Vec<String> = items.by_ref().take(LONGEST_LIST).map(|item| item.to_string()).collect();
    let all = first.len() + items.count();
    if all > LONGEST_LIST {
        first.truncate(EXAMPLES);
        return Some(format!("{} and {} more", first.join(", "), all - EXAMPLES));
    }
    (all > 0).then(|| first.join(", "))
}

/// A message that applies to one or several nodes. The text in the field `message` mentions only
/// the first of these nodes.
#[derive(Debug)]
pub(super) struct Joined<T> {
    /// The nodes to which this message applies, in order. Empty if the message is not about a
    /// particular node.
    pub(super) nodes: Vec<NodeName>,
    /// The text of the message, as worded for the first node in `nodes`.
    pub(super) message: String,
    /// The kind of the message.
    pub(super) kind: T,
}

impl<T> Joined<T> {
    /// Adds a note that names the other affected nodes, if there are any. `message` is about the
    /// first node.
    pub(super) fn with_others(&self, message: &str) -> String {
        match listed_if_any(self.nodes.iter().skip(1)) {
            Some(others) => with_note(message, &format!("The same applies to {others}")),
            None => message.to_owned(),
        }
    }
}

/// Merges messages of the same kind if they differ only in the node name.
pub(super) fn joined<T: Ord + Clone>(
    messages: impl IntoIterator<Item = (Option<NodeName>, String, T)>,
) -> Vec<Joined<T>> {
    let mut joined: Vec<Joined<T>> = Vec::new();
    let mut places: BTreeMap<(String, T), usize> = BTreeMap::new();
    for (node, message, kind) in messages {
        if let Some(node) = &node {
            let alike = (without_name(&message, node), kind.clone());
            let place = *places.entry(alike).or_insert(joined.len());
            if let Some(earlier) = joined.get_mut(place) {
                earlier.nodes.push(node.clone());
                continue;
            }
        }
        joined.push(Joined { nodes: node.into_iter().collect(), message, kind });
    }
    joined
}

/// The message with a placeholder for the node's name. A name inside a longer word stays, because
/// it is there by chance.
fn without_name(message: &str, node: &NodeName) -> String {
    let name = node.as_str();
    let mut text = message.to_owned();
    for (start, _) in message.rmatch_indices(name) {
        let end = start + name.len();
        if !message[..start].ends_with(char::is_alphanumeric)
            && !message[end..].starts_with(char::is_alphanumeric)
        {
            text.replace_range(start..end, "\0");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::name;

    #[test]
    fn only_a_long_list_ends_with_a_count() {
        assert!(listed(1..=50).ends_with(", 49, 50"));
        assert_eq!(listed(1..=5000), "1, 2, 3, 4, 5, 6, 7, 8, 9, 10 and 4990 more");
    }

    #[test]
    fn counted_noun_is_plural_unless_the_count_is_1() {
        assert_eq!([0, 1, 2].map(|count| counted(count, "step")), ["0 steps", "1 step", "2 steps"]);
    }

    #[test]
    fn node_name_inside_a_word_does_not_keep_messages_apart() {
        let about = |node: &str| (Some(name(node)), format!("/srv/udw2q/{node} is missing"), 0);
        assert_eq!(joined(["w1", "w2"].map(about)).len(), 1);
    }

    #[test]
    fn messages_that_differ_only_in_the_node_name_are_merged_into_one() {
        let about =
            |node: &str, why: &str| (Some(name(node)), format!("{node} is ill, see {node}: {why}"), 0);
        let cluster = || (None, "etcd is ill".to_owned(), 0);
        let merged = joined([
            about("w1", "no disk"),
            cluster(),
            about("w10", "no disk"),
            about("w2", "fire"),
            cluster(),
        ]);
        let messages: Vec<String> = merged.iter().map(|one| one.with_others(&one.message)).collect();
        let expected = [
            "w1 is ill, see w1: no disk. Note: The same applies to w10",
            "etcd is ill",
            "w2 is ill, see w2: fire",
            "etcd is ill",
        ];
        assert_eq!(messages, expected);
    }
}
