//! The Merkle tree of one partition replica (section 4.7 of the paper; safety rule 12).
//!
//! The tree has a fixed shape, determined by token ranges, and is updated in the same step as the objects. A
//! leaf is the order-independent sum of its objects' digests, and a branch is the sum of its leaves. So a
//! write updates a leaf and the root arithmetically, without reading or sorting anything:
//!
//! ```text
//! root = sum of 64 branches      branch = sum of 64 leaves      leaf = sum of H(key, state)
//! ```
//!
//! The leaf is selected by the 12 token bits that follow the partition bits.

use std::fmt;

use crate::object::{ObjectDigest, ObjectKey, hash_with_name};
use crate::token::{PartitionCount, Token};

/// The number of branches under the root, and of leaves under each branch.
pub const FAN_OUT: usize = 64;
/// The number of leaves of a tree.
pub const LEAVES: usize = FAN_OUT * FAN_OUT;
const LEAF_BITS: u32 = LEAVES.trailing_zeros();

/// A sum of object digests modulo 2^128, or zero if there are no objects. Equal sums imply equal objects with
/// the same confidence as equal digests.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct TreeSum(u128);

impl TreeSum {
    /// One object's contribution to the sum.
    pub fn for_object(key: &ObjectKey, digest: ObjectDigest) -> Self {
        let mut truncated = [0; 16];
        truncated.copy_from_slice(&hash_with_name(None, key, digest.as_bytes()).as_bytes()[..16]);
        Self(u128::from_be_bytes(truncated))
    }

    /// Creates a sum from its wire representation.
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
    pub const fn low_bits(self) -> u64 {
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
    /// Returns `None` if `index` is out of range.
    pub const fn new(index: u16) -> Option<Self> {
        if (index as usize) < LEAVES { Some(Self(index)) } else { None }
    }

    /// The leaf that covers this token.
    pub fn for_token(partitions: PartitionCount, token: Token) -> Self {
        let (first, _) = partitions.range_of(partitions.partition_of(token));
        let offset = token.get() - first.get();
        Self((offset >> Self::shift(partitions)) as u16)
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
        let start = first.get() + (u128::from(self.0) << shift);
        (Token::new(start), Token::new(start + ((1 << shift) - 1)))
    }

    fn shift(partitions: PartitionCount) -> u32 {
        128 - partitions.get().trailing_zeros() - LEAF_BITS
    }
}

/// A bitset of branches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BranchSet(pub u64);

impl BranchSet {
    /// Adds a branch (0 to 63).
    pub const fn insert(&mut self, branch: usize) {
        self.0 |= 1 << branch;
    }

    /// Removes and returns up to `count` branches.
    #[must_use]
    pub fn take_first(&mut self, count: usize) -> Self {
        let mut first = Self::default();
        self.iter().take(count).for_each(|branch| first.insert(branch));
        self.0 &= !first.0;
        first
    }

    pub fn iter(self) -> impl Iterator<Item = usize> {
        (0..FAN_OUT).filter(move |branch| self.0 >> branch & 1 == 1)
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// Up to this many leaves are stored sparsely. Small replicas are common, since a node may own a thousand
/// partitions.
const MAX_SPARSE: usize = LEAVES / 4;

/// The sums of a tree's leaves.
#[derive(Clone, Debug)]
enum Leaves {
    /// The leaves that have ever held objects, with their sums, sorted by index.
    Sparse(Vec<(u16, TreeSum)>),
    Dense(Box<[TreeSum]>),
}

fn position(leaves: &[(u16, TreeSum)], leaf: u16) -> Result<usize, usize> {
    leaves.binary_search_by_key(&leaf, |&(index, _)| index)
}

impl Leaves {
    fn get_mut(&mut self, leaf: u16) -> &mut TreeSum {
        if let Self::Sparse(leaves) = self
            && leaves.len() == MAX_SPARSE
        {
            let mut dense = vec![TreeSum::default(); LEAVES].into_boxed_slice();
            for &mut (index, sum) in leaves {
                dense[usize::from(index)] = sum;
            }
            *self = Self::Dense(dense);
        }
        match self {
            Self::Dense(sums) => &mut sums[usize::from(leaf)],
            Self::Sparse(leaves) => {
                let index = position(leaves, leaf).unwrap_or_else(|index| {
                    leaves.insert(index, (leaf, TreeSum::default()));
                    index
                });
                &mut leaves[index].1
            }
        }
    }
}

/// The Merkle tree of one partition replica. An empty tree does not allocate.
#[derive(Clone, Debug)]
pub struct Tree {
    leaves: Leaves,
    /// The sum of all leaves.
    root: TreeSum,
}

impl Default for Tree {
    fn default() -> Self {
        Self::empty()
    }
}

impl PartialEq for Tree {
    fn eq(&self, other: &Self) -> bool {
        self.occupied().eq(other.occupied())
    }
}

impl Eq for Tree {}

impl Tree {
    /// The tree of a replica without objects.
    pub const fn empty() -> Self {
        Self { leaves: Leaves::Sparse(Vec::new()), root: TreeSum(0) }
    }

    /// Records that an object of this leaf was added, removed or changed.
    pub fn replace(&mut self, leaf: LeafIndex, old: TreeSum, new: TreeSum) {
        if old == new {
            return;
        }
        let sum = self.leaves.get_mut(leaf.0);
        *sum = sum.minus(old).plus(new);
        self.root = self.root.minus(old).plus(new);
    }

    pub fn leaf(&self, leaf: LeafIndex) -> TreeSum {
        match &self.leaves {
            Leaves::Dense(sums) => sums[usize::from(leaf.0)],
            Leaves::Sparse(leaves) => {
                position(leaves, leaf.0).map_or(TreeSum(0), |index| leaves[index].1)
            }
        }
    }

    /// The leaves that have objects, in order, with their sums.
    pub fn occupied(&self) -> impl Iterator<Item = (LeafIndex, TreeSum)> {
        let (dense, sparse): (&[_], &[_]) = match &self.leaves {
            Leaves::Dense(sums) => (sums, &[]),
            Leaves::Sparse(leaves) => (&[], leaves),
        };
        let leaves =
            dense.iter().zip(0..).map(|(&sum, index)| (index, sum)).chain(sparse.iter().copied());
        leaves
            .filter(|(_, sum)| *sum != TreeSum::default())
            .map(|(index, sum)| (LeafIndex(index), sum))
    }

    /// The sums of all leaves, in order. Empty if there are no objects.
    pub fn leaves(&self) -> Vec<TreeSum> {
        let mut sums = Vec::new();
        for (leaf, sum) in self.occupied() {
            sums.resize(LEAVES, TreeSum::default());
            sums[usize::from(leaf.0)] = sum;
        }
        sums
    }

    /// The sums of one branch's leaves, in order.
    pub fn leaves_of(&self, branch: usize) -> [TreeSum; FAN_OUT] {
        let (first, mut result) = (branch * FAN_OUT, [TreeSum::default(); FAN_OUT]);
        match &self.leaves {
            Leaves::Dense(sums) => result.copy_from_slice(&sums[first..first + FAN_OUT]),
            Leaves::Sparse(leaves) => {
                let start =
                    |leaf: usize| leaves.partition_point(|&(index, _)| usize::from(index) < leaf);
                for &(index, sum) in &leaves[start(first)..start(first + FAN_OUT)] {
                    result[usize::from(index) - first] = sum;
                }
            }
        }
        result
    }

    /// The sums of the branches, in order.
    pub fn branches(&self) -> [TreeSum; FAN_OUT] {
        let mut sums = [TreeSum::default(); FAN_OUT];
        self.occupied().for_each(|(leaf, sum)| sums[leaf.branch()] = sums[leaf.branch()].plus(sum));
        sums
    }

    /// The sum of all objects.
    pub const fn root(&self) -> TreeSum {
        self.root
    }
}

#[cfg(test)]
mod tests;
