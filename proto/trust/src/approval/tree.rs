//! A Merkle tree of SHA-256 hashes. The root hash depends on every leaf. A few hashes are enough to
//! prove that a leaf is part of the tree with that root.

use sha2::{Digest, Sha256};

/// A SHA-256 hash.
pub type Hash = [u8; 32];

/// A Merkle tree: the hashes of the leaves, and all inner hashes up to the root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tree {
    /// The levels of the tree. The first level has the hashes of the leaves. The last level has
    /// only the root.
    levels: Vec<Vec<Hash>>,
}

impl Tree {
    /// Builds a Merkle tree from `leaves`.
    pub fn of(leaves: impl Iterator<Item = Vec<u8>>) -> Self {
        let mut levels: Vec<Vec<Hash>> = vec![leaves.map(|content| leaf(&content)).collect()];
        while let Some(level) = levels.last().filter(|level| level.len() > 1) {
            let above = |pair: &[Hash]| pair.iter().copied().reduce(|one, other| parent(&one, &other));
            levels.push(level.chunks(2).filter_map(above).collect());
        }
        Self { levels }
    }

    /// The root hash. If the tree is empty, this hash is all zeros and matches no leaf.
    pub fn root(&self) -> Hash {
        self.levels.last().and_then(|level| level.first()).copied().unwrap_or_default()
    }

    /// Returns the Merkle proof of the leaf with this index: the hash of the sibling at each level,
    /// from the leaf up to the root.
    pub fn proof(&self, index: usize) -> Vec<Vec<u8>> {
        let neighbour =
            |(height, level): (usize, &Vec<Hash>)| Some(level.get((index >> height) ^ 1)?.to_vec());
        self.levels.iter().enumerate().filter_map(neighbour).collect()
    }
}

/// Computes the root hash from the content of a leaf and its Merkle proof.
pub(super) fn root_from(content: &[u8], proof: &[Vec<u8>]) -> Hash {
    proof.iter().fold(leaf(content), |below, neighbour| parent(&below, neighbour))
}

/// Hashes a leaf. The hashed data starts with the byte 0, whereas [`parent`] uses 1. So an inner
/// node of the tree cannot be passed off as a leaf.
fn leaf(content: &[u8]) -> Hash {
    Sha256::new().chain_update([0]).chain_update(content).finalize().into()
}

/// Hashes two children into their parent node. The children are sorted first, so a proof need not
/// say which of them is the left one.
fn parent(one: &[u8], other: &[u8]) -> Hash {
    Sha256::new()
        .chain_update([1])
        .chain_update(one.min(other))
        .chain_update(one.max(other))
        .finalize()
        .into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn merkle_proof_is_valid_only_for_its_own_leaf(count in 1_usize..70, other: Vec<u8>) {
            let content = |index: usize| format!("leaf {index}").into_bytes();
            let tree = Tree::of((0..count).map(content));
            for index in 0..count {
                let proof = tree.proof(index);
                prop_assert!(proof.len() <= 7);
                prop_assert_eq!(root_from(&content(index), &proof), tree.root());
                prop_assert_ne!(root_from(&other, &proof), tree.root());
                prop_assert_ne!(root_from(&content(index + 1), &proof), tree.root());
            }
        }
    }
}
