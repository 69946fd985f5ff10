//! A binary tree whose leaves are nodes. Each branch knows the most free CPU and memory below it, so
//! a search skips the branches that cannot have a better node.
//!
//! The root is at position 1, the children of `at` are at `2 * at` and `2 * at + 1`, and the second
//! half of the positions are the leaves.

#![expect(clippy::indexing_slicing, reason = "all trees of a simulation have one leaf for each node")]

use std::cmp::Reverse;

/// The free resources of a node, or the most of each among several nodes. An amount is negative if
/// the node is overcommitted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Free {
    pub(super) cpu_m: i128,
    pub(super) memory_bytes: i128,
    /// The lowest number of a node with this much memory.
    pub(super) node: usize,
}

/// A value that sums up two branches.
pub(super) trait Summary: Copy + Default + PartialEq {
    fn with(self, other: Self) -> Self;
}

impl Summary for bool {
    fn with(self, other: Self) -> Self {
        self || other
    }
}

impl Summary for Option<Free> {
    fn with(self, other: Self) -> Self {
        let (Some(one), Some(two)) = (self, other) else { return self.or(other) };
        let is_first = (one.memory_bytes, Reverse(one.node)) > (two.memory_bytes, Reverse(two.node));
        Some(Free { cpu_m: one.cpu_m.max(two.cpu_m), ..if is_first { one } else { two } })
    }
}

pub(super) struct Tree<T>(Vec<T>);

impl<T: Summary> Tree<T> {
    pub(super) fn new(leaves: usize) -> Self {
        Self(vec![T::default(); 2 * leaves.max(1)])
    }

    pub(super) fn set(&mut self, leaf: usize, mut value: T) {
        let mut at = self.0.len() / 2 + leaf;
        while at > 0 && self.0[at] != value {
            self.0[at] = value;
            value = value.with(self.0[at ^ 1]);
            at /= 2;
        }
    }
}

impl Tree<Option<Free>> {
    /// The least `key` of the nodes in `among`; a node without a key does not count. `bound` gets a
    /// branch, and must not exceed the key of any node below it. The search starts with the most
    /// promising branches, and ends after `compared` nodes that have a key.
    pub(super) fn least<K: Ord + Copy>(
        &self,
        among: &Tree<bool>,
        mut compared: usize,
        bound: impl Fn(Free) -> Option<K>,
        key: impl Fn(Free) -> Option<K>,
    ) -> Option<K> {
        let branch = |at: usize| if among.0[at] { Some((bound(self.0[at]?)?, at)) } else { None };
        let (mut next, mut later, mut best) = (branch(1), Vec::new(), None::<K>);
        while compared > 0
            && let Some((at_least, at)) = next.take().or_else(|| later.pop())
        {
            if best.is_some_and(|best| best <= at_least) {
                continue;
            }
            if at < self.0.len() / 2 {
                next = match (branch(2 * at), branch(2 * at + 1)) {
                    (Some(one), Some(two)) => {
                        let (better, worse) = if one.0 <= two.0 { (one, two) } else { (two, one) };
                        later.push(worse);
                        Some(better)
                    }
                    (one, two) => one.or(two),
                };
            } else if let Some(found) = self.0[at].and_then(&key) {
                best = Some(best.map_or(found, |best| best.min(found)));
                compared -= 1;
            }
        }
        best
    }
}
