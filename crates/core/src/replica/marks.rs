//! Where the garbage is: token ranges that need a visit, and from when on (rule 25, garbage).
//!
//! Writes and the scrub set marks. A *pass* takes the marks that are due, reads their rows, and marks again what must wait.
//! Keys are marked by Merkle leaf, which bounds the memory. Members are marked one by one, since a whole collection lies in
//! one leaf.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use super::rows::Row;
use super::{Replica, StoreKey};
use crate::encoded::EncodedState;
use crate::merkle::LeafIndex;
use crate::object::ObjectKey;
use crate::protocol::store::{KeyRange, NextPage, PAGE_BYTES, ReadStore};
use crate::time::WallTime;
use crate::token::{Partition, PartitionCount, Token};

/// The most exact marks of a partition. Further ones mark their whole leaf.
const MAX_SPANS: usize = 4096;

/// The most ranges that one step reads.
const RANGES_PER_STEP: usize = 512;

/// The first and the last token of a range.
type Span = (Token, Token);

/// What a mark asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Chore {
    /// Free the bytes of expired values and deleted members. Every replica does that.
    Expire,
    /// Search for the candidates of a collection round. The first owner does that.
    Collect,
}

/// The rows that a mark covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    Leaf,
    Row,
    /// All members of the object.
    Members,
}

/// The marks of one partition for one chore.
#[derive(Clone, Debug, Default)]
pub(super) struct Marks {
    leaves: BTreeMap<LeafIndex, WallTime>,
    spans: BTreeMap<Span, WallTime>,
    earliest: Option<WallTime>,
    /// What the present pass has yet to read.
    pass: VecDeque<KeyRange>,
}

impl Marks {
    fn add_leaf(&mut self, leaf: LeafIndex, due: WallTime) {
        self.leaves.entry(leaf).and_modify(|known| *known = due.min(*known)).or_insert(due);
        self.earliest = Some(self.earliest.map_or(due, |known| known.min(due)));
    }

    fn add_span(&mut self, span: Span, due: WallTime) {
        self.spans.entry(span).and_modify(|known| *known = due.min(*known)).or_insert(due);
        self.earliest = Some(self.earliest.map_or(due, |known| known.min(due)));
    }

    /// When the first visit is due, including those of the present pass.
    pub(super) fn first_due(&self) -> Option<WallTime> {
        if self.pass.is_empty() { self.earliest } else { Some(WallTime::default()) }
    }

    fn begin_pass(
        &mut self,
        (partitions, partition): (PartitionCount, Partition),
        cutoff: WallTime,
    ) {
        if !self.pass.is_empty() || self.earliest.is_none_or(|earliest| earliest > cutoff) {
            return;
        }
        let first = partitions.range_of(partition).0;
        let leaves = self.leaves.extract_if(.., |_, due| *due <= cutoff);
        let mut due: Vec<Span> = leaves.map(|(leaf, _)| leaf.range(partitions, first)).collect();
        due.extend(self.spans.extract_if(.., |_, due| *due <= cutoff).map(|(span, _)| span));
        due.sort_unstable();
        due.dedup_by(|next, span| {
            let touches = next.0.get() <= span.1.get().saturating_add(1);
            if touches {
                span.1 = span.1.max(next.1);
            }
            touches
        });
        self.pass = due.into_iter().map(|(first, last)| StoreKey::range(first, last)).collect();
        self.earliest = self.leaves.values().chain(self.spans.values()).min().copied();
    }
}

impl Replica {
    pub(super) fn add_mark(
        &mut self,
        chore: Chore,
        (key, extent): (&ObjectKey, Extent),
        due: WallTime,
    ) {
        self.mark_token(chore, (key.token(), extent), due);
    }

    pub(super) fn mark_token(
        &mut self,
        chore: Chore,
        (token, extent): (Token, Extent),
        due: WallTime,
    ) {
        let Some((partition, leaf)) = self.trees.place_at(token) else { return };
        let marks = self.marks.entry((chore, partition)).or_default();
        let span = if extent == Extent::Members { token.members() } else { (token, token) };
        if extent == Extent::Leaf || marks.spans.len() >= MAX_SPANS {
            marks.add_leaf(leaf, due);
        } else {
            marks.add_span(span, due);
        }
    }

    /// Replaces the marks of a partition by one for all of it.
    pub(super) fn mark_partition(&mut self, chore: Chore, partition: Partition, due: WallTime) {
        let Some(partitions) = self.trees.partitions else { return };
        let mut marks = Marks::default();
        marks.add_span(partitions.range_of(partition), due);
        self.marks.insert((chore, partition), marks);
    }

    /// Saves the memory of marks that another node works off. If this node takes over, it reads the whole partition.
    pub fn shelve_marks(&mut self, chore: Chore, partition: Partition) {
        if let Some(due) = self.first_due(chore, partition) {
            self.mark_partition(chore, partition, due);
        }
    }

    pub fn first_due(&self, chore: Chore, partition: Partition) -> Option<WallTime> {
        self.marks.get(&(chore, partition))?.first_due()
    }

    /// Begins a pass over the marks of a partition that are due by `cutoff`, unless one is in progress.
    pub fn begin_pass(&mut self, chore: Chore, partition: Partition, cutoff: WallTime) {
        if let Some((partitions, marks)) =
            self.trees.partitions.zip(self.marks.get_mut(&(chore, partition)))
        {
            marks.begin_pass((partitions, partition), cutoff);
        }
    }

    /// The partitions with a pass in progress.
    pub fn passes(&self, chore: Chore) -> impl Iterator<Item = Partition> {
        let all = self.marks.range((chore, Partition::new(0))..=(chore, Partition::new(u32::MAX)));
        all.filter(|(_, marks)| !marks.pass.is_empty()).map(|((_, partition), _)| *partition)
    }

    /// What the next step of these passes reads; none if they have ended.
    pub fn next_to_visit(&self, chore: Chore, partitions: &[Partition]) -> Option<NextPage> {
        let marks = partitions.iter().filter_map(|&partition| self.marks.get(&(chore, partition)));
        let mut ranges = marks.flat_map(|marks| &marks.pass).take(RANGES_PER_STEP).cloned();
        Some(NextPage {
            range: ranges.next()?,
            following: ranges.collect(),
            limit: self.limits.marked_rows,
        })
    }

    /// Takes one step of these passes, which ends early if `visit` breaks. Returns how many bytes it has read.
    pub(super) fn visit_marked(
        &mut self,
        (chore, partitions): (Chore, &[Partition]),
        store: &dyn ReadStore,
        mut visit: impl FnMut(&mut Self, ObjectKey, EncodedState) -> ControlFlow<()>,
    ) -> u64 {
        let (mut ranges, mut rows, mut bytes) = (0, 0, 0);
        for &partition in partitions {
            while ranges < RANGES_PER_STEP
                && rows < self.limits.marked_rows
                && bytes < PAGE_BYTES
                && let Some(range) =
                    self.marks.get_mut(&(chore, partition)).and_then(|it| it.pass.pop_front())
            {
                ranges += 1;
                // If the range can't be read, the next scrub marks it again.
                let room = (self.limits.marked_rows - rows, PAGE_BYTES - bytes);
                let Ok(page) = self.page_within(&range, room, store) else { continue };
                rows += page.rows.len();
                bytes += page.rows.iter().map(Row::bytes).sum::<u64>() as usize;
                let mut readable =
                    page.rows.into_iter().filter_map(|row| Some((row.at, row.object.ok()?)));
                let stop = readable.find_map(|(at, (key, state))| {
                    (self.lifecycles.check(&key).is_ok() && visit(self, key, state).is_break())
                        .then_some(at)
                });
                if let Some(last) = stop.as_ref().or(page.more_after.as_ref()) {
                    let marks = self.marks.entry((chore, partition)).or_default();
                    marks.pass.push_front(range.after(last.as_bytes()));
                }
                if stop.is_some() {
                    return bytes as u64;
                }
            }
        }
        bytes as u64
    }
}
