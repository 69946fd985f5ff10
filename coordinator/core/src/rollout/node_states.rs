//! The states of all nodes of a rollout.
//!
//! Every event makes a new rollout, and most questions are about the few nodes that are at work or
//! have failed. So the states are kept in blocks. A copy shares the blocks that have not changed,
//! and a search skips the blocks that have no state of the wanted kind.

use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use super::NodeState;

/// The number of states in a block: about the square root of the largest cluster's size.
const BLOCK: usize = 64;

/// The variants of [`NodeState`], without their fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "`NodeState` explains them")]
pub enum Kind {
    Pending,
    Prepared,
    Unprepared,
    Leased,
    Raised,
    Failed,
    ToRetry,
    ToRollBack,
    RolledBack,
    Gone,
}

impl Kind {
    /// The nodes that are neither upgraded nor gone.
    pub const NOT_DONE: &[Self] = &[
        Self::Pending,
        Self::Prepared,
        Self::Unprepared,
        Self::Leased,
        Self::Failed,
        Self::ToRetry,
        Self::ToRollBack,
        Self::RolledBack,
    ];
    /// The nodes that have had a lease.
    pub(super) const STARTED: &[Self] =
        &[Self::Leased, Self::Raised, Self::Failed, Self::ToRetry, Self::ToRollBack, Self::RolledBack];
    /// The nodes that may have changes which are not rolled back.
    pub(super) const CHANGED: &[Self] =
        &[Self::Leased, Self::Raised, Self::Failed, Self::ToRetry, Self::ToRollBack];
    /// The nodes that might be unavailable because of the rollout.
    pub(super) const UNAVAILABLE: &[Self] = &[Self::Leased, Self::Failed, Self::ToRetry];
    /// The nodes that wait for a lease to be upgraded.
    pub(super) const WAITING: &[Self] = &[Self::Prepared, Self::ToRetry];

    pub(super) fn of(state: &NodeState) -> Self {
        match state {
            NodeState::Pending => Self::Pending,
            NodeState::Prepared => Self::Prepared,
            NodeState::Unprepared { .. } => Self::Unprepared,
            NodeState::Leased { .. } => Self::Leased,
            NodeState::Raised { .. } => Self::Raised,
            NodeState::Failed { .. } => Self::Failed,
            NodeState::ToRetry { .. } => Self::ToRetry,
            NodeState::ToRollBack { .. } => Self::ToRollBack,
            NodeState::RolledBack { .. } => Self::RolledBack,
            NodeState::Gone => Self::Gone,
        }
    }

    fn bit(self) -> u16 {
        1 << self as u16
    }
}

fn bits(kinds: &[Kind]) -> u16 {
    kinds.iter().fold(0, |bits, kind| bits | kind.bit())
}

/// A list of states, in the order of the plan's nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<NodeState>", into = "Vec<NodeState>")]
pub struct NodeStates(Vec<Arc<Block>>);

#[derive(Debug, Clone, Eq)]
struct Block {
    states: Vec<Arc<NodeState>>,
    /// The bits of the kinds in `states`. The first search after a change computes them.
    kinds: OnceLock<u16>,
}

impl Block {
    fn kinds(&self) -> u16 {
        *self.kinds.get_or_init(|| self.states.iter().fold(0, |bits, state| bits | Kind::of(state).bit()))
    }
}

impl PartialEq for Block {
    fn eq(&self, other: &Self) -> bool {
        self.states == other.states
    }
}

impl NodeStates {
    /// All states.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &NodeState> {
        self.0.iter().flat_map(|block| &block.states).map(Arc::as_ref)
    }

    /// The state at this position, counted from 0.
    pub fn get(&self, position: usize) -> Option<&NodeState> {
        Some(self.0.get(position / BLOCK)?.states.get(position % BLOCK)?)
    }

    /// The state at this position. A change to it does not affect copies of the list.
    pub fn get_mut(&mut self, position: usize) -> Option<&mut NodeState> {
        let block = Arc::make_mut(self.0.get_mut(position / BLOCK)?);
        block.kinds.take();
        block.states.get_mut(position % BLOCK).map(Arc::make_mut)
    }

    /// Whether some state is of one of these kinds.
    pub fn any(&self, kinds: &[Kind]) -> bool {
        let wanted = bits(kinds);
        self.0.iter().any(|block| block.kinds() & wanted != 0)
    }

    /// Whether every state is of one of these kinds.
    pub fn all(&self, kinds: &[Kind]) -> bool {
        let others = !bits(kinds);
        self.0.iter().all(|block| block.kinds() & others == 0)
    }

    /// The states of these kinds with their positions, in order.
    pub(super) fn of_kinds(&self, kinds: &[Kind]) -> impl Iterator<Item = (usize, &NodeState)> + use<'_> {
        let wanted = bits(kinds);
        let blocks = self.blocks().filter(move |(_, block)| block.kinds() & wanted != 0);
        let states = blocks.flat_map(|(first, block)| (first..).zip(block.states.iter().map(Arc::as_ref)));
        states.filter(move |(_, state)| Kind::of(state).bit() & wanted != 0)
    }

    /// The positions whose states differ from those in `earlier`, a list of the same length.
    pub fn changed_since(&self, earlier: &Self) -> impl Iterator<Item = usize> {
        let blocks = self.blocks().zip(&earlier.0).filter(|((_, now), before)| !Arc::ptr_eq(now, before));
        let pairs =
            blocks.flat_map(|((first, now), before)| (first..).zip(now.states.iter().zip(&before.states)));
        pairs.filter(|(_, (now, before))| now != before).map(|(position, _)| position)
    }

    /// Each block with the position of its first state.
    fn blocks(&self) -> impl Iterator<Item = (usize, &Arc<Block>)> {
        self.0.iter().enumerate().map(|(number, block)| (number * BLOCK, block))
    }
}

impl FromIterator<NodeState> for NodeStates {
    fn from_iter<I: IntoIterator<Item = NodeState>>(states: I) -> Self {
        let states: Vec<Arc<NodeState>> = states.into_iter().map(Arc::new).collect();
        let block = |states: &[_]| Arc::new(Block { states: states.to_vec(), kinds: OnceLock::new() });
        Self(states.chunks(BLOCK).map(block).collect())
    }
}

impl From<Vec<NodeState>> for NodeStates {
    fn from(states: Vec<NodeState>) -> Self {
        states.into_iter().collect()
    }
}

impl From<NodeStates> for Vec<NodeState> {
    fn from(states: NodeStates) -> Self {
        states.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    impl std::ops::Index<usize> for NodeStates {
        type Output = NodeState;

        fn index(&self, position: usize) -> &NodeState {
            self.get(position).unwrap()
        }
    }

    proptest! {
        #[test]
        fn blocks_answer_like_a_plain_list(
            length in 1..4 * BLOCK,
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<bool>()), 0..12),
        ) {
            let mut plain = vec![NodeState::Pending; length];
            let first = NodeStates::from(plain.clone());
            let mut states = first.clone();
            for (at, is_gone) in changes {
                let at = at.index(length);
                plain[at] = if is_gone { NodeState::Gone } else { NodeState::Pending };
                *states.get_mut(at).unwrap() = plain[at].clone();
                let gone: Vec<usize> = (0..length).filter(|at| plain[*at] == NodeState::Gone).collect();
                prop_assert!(states.iter().eq(&plain));
                prop_assert!(states.of_kinds(&[Kind::Gone]).map(|(at, _)| at).eq(gone.clone()));
                prop_assert_eq!(states.any(&[Kind::Gone]), !gone.is_empty());
                prop_assert_eq!(states.all(&[Kind::Pending]), gone.is_empty());
                prop_assert_eq!(states == first, gone.is_empty());
                prop_assert!(states.changed_since(&first).eq(gone));
            }
        }
    }
}
