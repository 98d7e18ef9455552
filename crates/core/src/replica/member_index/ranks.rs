//! A sorted set's members in a tree that also finds them by position.

use std::ops::Range;

use bytes::Bytes;
use indexset::BTreeSet;

use crate::types::{Rank, Score, ScoreRange};

/// The most members in one node of the tree.
const NODE_CAPACITY: usize = 256;

#[derive(Clone, Debug)]
pub(super) struct Ranks {
    tree: BTreeSet<Rank>,
    /// The number of removals since the tree was built.
    removals: usize,
}

impl Ranks {
    pub(super) fn new() -> Self {
        Self { tree: BTreeSet::with_maximum_node_size(NODE_CAPACITY), removals: 0 }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Rank> {
        self.tree.iter()
    }

    pub(super) fn insert(&mut self, rank: Rank) -> bool {
        self.tree.insert(rank)
    }

    pub(super) fn remove(&mut self, rank: &Rank) -> bool {
        let was_present = self.tree.remove(rank);
        self.removals += 1;
        // The tree never merges nodes, so rising scores would leave many that are nearly empty.
        if self.removals > 2 * self.tree.len() + NODE_CAPACITY {
            for rank in std::mem::replace(self, Self::new()).tree {
                self.insert(rank);
            }
        }
        was_present
    }

    /// The ascending positions of the members in `range`.
    pub(super) fn positions(&self, range: &ScoreRange) -> Range<usize> {
        let below = |score: u64| self.tree.rank(&(Score(score), Bytes::new()));
        let (mut start, mut end) = (below(range.min.0), below(range.max.0.saturating_add(1)));
        match &range.after {
            Some(after) if range.is_descending => end = end.min(self.tree.rank(after)),
            Some(after) => {
                start = start.max(self.tree.rank(after) + usize::from(self.tree.contains(after)));
            }
            None => {}
        }
        start..end.max(start)
    }

    pub(super) fn get(&self, position: usize) -> &Rank {
        self.tree.get_index(position).expect("the position is within the set")
    }
}
