//! Streams the ranges of a partition that are empty on this node. They need no comparison, so their objects
//! are pulled page by page, in several concurrent streams.

use std::collections::VecDeque;

use crate::merkle::{LeafIndex, Tree, TreeSum};
use crate::protocol::message::{MAX_RANGES_PER_REQUEST, TokenRange};
use crate::token::{Partition, PartitionCount, Token};

/// The streams whose next page has yet to be requested. Each is a list of ascending ranges.
#[derive(Clone, Debug, Default)]
pub(super) struct Streams(VecDeque<Vec<TokenRange>>);

impl Streams {
    pub(super) fn for_partition(partitions: PartitionCount, partition: Partition) -> Self {
        Self([vec![partitions.range_of(partition)]].into())
    }

    /// Removes the leaves that are empty in `ours` from `differing`, and streams them. Two leaves share a
    /// range if no local object lies between them.
    pub(super) fn for_empty_leaves(
        partitions: PartitionCount,
        partition: Partition,
        ours: &Tree,
        differing: &mut Vec<LeafIndex>,
    ) -> Self {
        let start = partitions.range_of(partition).0;
        let mut occupied = ours.occupied().map(|(leaf, _)| leaf).peekable();
        let mut ranges: Vec<TokenRange> = Vec::new();
        for leaf in differing.extract_if(.., |leaf| ours.leaf(*leaf) == TreeSum::default()) {
            let skipped = std::iter::from_fn(|| occupied.next_if(|&other| other < leaf)).count();
            let (first, last) = leaf.range(partitions, start);
            match ranges.last_mut() {
                Some((_, end)) if skipped == 0 => *end = last,
                _ => ranges.push((first, last)),
            }
        }
        Self(ranges.chunks(MAX_RANGES_PER_REQUEST).map(<[_]>::to_vec).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Vec<TokenRange>> {
        self.0.pop_front()
    }

    /// Continues a stream at `next`, a token in its ranges. With `split`, the rest becomes two streams.
    pub(super) fn resume(&mut self, mut ranges: Vec<TokenRange>, next: Token, split: bool) {
        ranges.retain(|&(_, last)| last >= next);
        let Some((first, _)) = ranges.first_mut() else { return };
        *first = next.max(*first);
        match &mut ranges[..] {
            _ if !split => {}
            [(first, last)] if first.get() < last.get() => {
                let middle = u128::midpoint(first.get(), last.get());
                self.0.push_back(vec![(Token::new(middle + 1), *last)]);
                *last = Token::new(middle);
            }
            [_] => {}
            _ => self.0.push_back(ranges.split_off(ranges.len() / 2)),
        }
        self.0.push_back(ranges);
    }
}

/// Whether a token is in one of these ascending ranges.
pub(super) fn contains(ranges: &[TokenRange], token: Token) -> bool {
    let index = ranges.partition_point(|&(_, last)| last < token);
    ranges.get(index).is_some_and(|&(first, _)| first <= token)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u128, last: u128) -> TokenRange {
        (Token::new(first), Token::new(last))
    }

    #[test]
    fn ranges_end_at_occupied_leaves() {
        let leaf = |index| LeafIndex::new(index).expect("a leaf");
        let (partitions, mut ours) =
            (PartitionCount::new(1).expect("a power of two"), Tree::empty());
        for index in [5, 20] {
            ours.replace(leaf(index), TreeSum::default(), TreeSum::from_bits(1));
        }
        let mut differing = [1, 3, 5, 6, 19, 21].map(leaf).to_vec();
        let mut streams =
            Streams::for_empty_leaves(partitions, Partition::new(0), &ours, &mut differing);
        let span = |first, last| {
            (
                leaf(first).range(partitions, Token::new(0)).0,
                leaf(last).range(partitions, Token::new(0)).1,
            )
        };
        assert_eq!(streams.pop(), Some(vec![span(1, 3), span(6, 19), span(21, 21)]));
        assert_eq!(differing, [leaf(5)]);
    }

    #[test]
    fn split_covers_each_token_once() {
        for ranges in
            [vec![range(0, 9)], vec![range(0, 2), range(4, 6), range(8, 9)], vec![range(5, 5)]]
        {
            let mut streams = Streams::default();
            streams.resume(ranges.clone(), Token::new(5), true);
            for token in (0..12).map(Token::new) {
                let count = streams.0.iter().filter(|stream| contains(stream, token)).count();
                assert_eq!(
                    count,
                    usize::from(token.get() >= 5 && contains(&ranges, token)),
                    "{token} of {ranges:?}"
                );
            }
        }
    }
}
