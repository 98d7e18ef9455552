//! The Merkle tree of one partition's replica (the paper, 4.7; rule 12, Merkle trees).
//!
//! Its shape is fixed by token, and it changes in the same step as the objects. A leaf is the sum of its
//! objects' digests, in no particular order, and a branch is the sum of its leaves. So a write changes a
//! leaf and the root by simple arithmetic, and nothing has to be read or sorted:
//!
//! ```text
//! root = sum of 64 branches      branch = sum of 64 leaves      leaf = sum of H(key, state)
//! ```
//!
//! The 12 bits of the token after those of the partition choose the leaf.

use std::fmt;

use crate::object::{ObjectDigest, ObjectKey, hash_with_name};
use crate::token::{PartitionCount, Token};

/// The number of branches under the root, and of leaves under each branch.
pub const FAN_OUT: usize = 64;
/// The number of leaves of a tree.
pub const LEAVES: usize = FAN_OUT * FAN_OUT;
const LEAF_BITS: u32 = LEAVES.trailing_zeros();

/// A sum of objects' digests modulo 2^128; zero if there are no objects. Equal sums mean equal objects, as
/// surely as equal digests do.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct TreeSum(u128);

impl TreeSum {
    /// What one object adds to the sum.
    pub fn of(key: &ObjectKey, digest: ObjectDigest) -> Self {
        let mut cut = [0; 16];
        cut.copy_from_slice(&hash_with_name(None, key, digest.as_bytes()).as_bytes()[..16]);
        Self(u128::from_be_bytes(cut))
    }

    /// A sum from its bits, as sent.
    pub const fn from_bits(bits: u128) -> Self {
        Self(bits)
    }

    pub const fn to_bits(self) -> u128 {
        self.0
    }

    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }

    /// The lower half, which is enough to distinguish two versions of one object.
    pub const fn short(self) -> u64 {
        self.0 as u64
    }
}

impl fmt::Display for TreeSum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for TreeSum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TreeSum({self})")
    }
}

/// A leaf of a partition's tree, counted from 0 in token order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeafIndex(u16);

impl LeafIndex {
    /// The leaf with this number; none if it is too large.
    pub const fn new(index: u16) -> Option<Self> {
        if (index as usize) < LEAVES { Some(Self(index)) } else { None }
    }

    /// The leaf of the objects with this token.
    pub fn of(partitions: PartitionCount, token: Token) -> Self {
        let (first, _) = partitions.range_of(partitions.partition_of(token));
        let within = token.get() - first.get();
        Self((within >> Self::shift(partitions)) as u16)
    }

    pub const fn get(self) -> u16 {
        self.0
    }

    /// The branch above this leaf.
    pub const fn branch(self) -> usize {
        self.0 as usize / FAN_OUT
    }

    /// The first and the last token of this leaf in the partition that begins at `first`.
    pub fn range(self, partitions: PartitionCount, first: Token) -> (Token, Token) {
        let shift = Self::shift(partitions);
        let from = first.get() + (u128::from(self.0) << shift);
        (Token::new(from), Token::new(from + ((1 << shift) - 1)))
    }

    fn shift(partitions: PartitionCount) -> u32 {
        128 - partitions.get().trailing_zeros() - LEAF_BITS
    }
}

/// A set of branches, as one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BranchSet(pub u64);

impl BranchSet {
    /// Adds a branch (0 to 63).
    pub const fn insert(&mut self, branch: usize) {
        self.0 |= 1 << branch;
    }

    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..FAN_OUT).filter(move |branch| self.0 >> branch & 1 == 1)
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// The tree of one partition's replica. Until something is added, it allocates nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    /// None until something is added.
    leaves: Option<Box<[TreeSum]>>,
    /// The sum of all leaves.
    root: TreeSum,
}

impl Tree {
    /// The tree of a replica without objects.
    pub const fn empty() -> Self {
        Self { leaves: None, root: TreeSum(0) }
    }

    /// Records that an object of this leaf was added, removed or changed.
    pub fn replace(&mut self, leaf: LeafIndex, old: TreeSum, new: TreeSum) {
        if old == new {
            return;
        }
        let leaves =
            self.leaves.get_or_insert_with(|| vec![TreeSum::default(); LEAVES].into_boxed_slice());
        let sum = &mut leaves[usize::from(leaf.0)];
        *sum = sum.minus(old).plus(new);
        self.root = self.root.minus(old).plus(new);
    }

    pub fn leaf(&self, leaf: LeafIndex) -> TreeSum {
        self.leaves.as_ref().map_or_else(TreeSum::default, |leaves| leaves[usize::from(leaf.0)])
    }

    /// The sums of all leaves, in order; none if nothing was ever added.
    pub fn leaves(&self) -> Option<&[TreeSum]> {
        self.leaves.as_deref()
    }

    /// The sums of one branch's leaves, in order.
    pub fn leaves_of(&self, branch: usize) -> [TreeSum; FAN_OUT] {
        let mut sums = [TreeSum::default(); FAN_OUT];
        if let Some(leaves) = &self.leaves {
            sums.copy_from_slice(&leaves[branch * FAN_OUT..(branch + 1) * FAN_OUT]);
        }
        sums
    }

    /// The sums of the branches, in order.
    pub fn branches(&self) -> [TreeSum; FAN_OUT] {
        std::array::from_fn(|branch| total(&self.leaves_of(branch)))
    }

    /// The sum of all objects.
    pub const fn root(&self) -> TreeSum {
        self.root
    }
}

fn total(sums: &[TreeSum]) -> TreeSum {
    sums.iter().fold(TreeSum::default(), |sum, &more| sum.plus(more))
}

#[cfg(test)]
mod tests;
