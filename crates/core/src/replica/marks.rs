//! Garbage marks: token ranges that need a visit, each with a due time (rule 25, garbage).
//!
//! Writes and the scrub set marks. A *pass* takes the marks that are due, reads their rows, and re-marks rows
//! that aren't ready yet. Keys are marked by Merkle leaf to bound memory. Members are marked individually,
//! since a whole collection lies in one leaf.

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

/// Maximum number of exact spans per partition. Beyond it, whole leaves are marked.
const MAX_SPANS: usize = 4096;

/// Maximum number of ranges read per step.
const RANGES_PER_STEP: usize = 512;

/// The first and the last token of a range.
type Span = (Token, Token);

/// The kind of work that a mark schedules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GcTask {
    /// Free the bytes of expired values and deleted members. Runs on every replica.
    Expire,
    /// Find candidates for a collection round. Runs on the first owner.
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

/// The marks of one partition for one task.
#[derive(Clone, Debug, Default)]
pub(super) struct GcMarks {
    leaves: BTreeMap<LeafIndex, WallTime>,
    spans: BTreeMap<Span, WallTime>,
    earliest: Option<WallTime>,
    /// The ranges that the current pass has yet to read.
    pass: VecDeque<KeyRange>,
}

impl GcMarks {
    fn add_leaf(&mut self, leaf: LeafIndex, due: WallTime) {
        self.leaves
            .entry(leaf)
            .and_modify(|existing| *existing = due.min(*existing))
            .or_insert(due);
        self.earliest = Some(self.earliest.map_or(due, |existing| existing.min(due)));
    }

    fn add_span(&mut self, span: Span, due: WallTime) {
        self.spans.entry(span).and_modify(|existing| *existing = due.min(*existing)).or_insert(due);
        self.earliest = Some(self.earliest.map_or(due, |existing| existing.min(due)));
    }

    /// The earliest due time. A pass in progress is due immediately.
    pub(super) fn first_due(&self) -> Option<WallTime> {
        if self.pass.is_empty() { self.earliest } else { Some(WallTime::default()) }
    }

    fn start_pass(&mut self, partitions: PartitionCount, partition: Partition, cutoff: WallTime) {
        if !self.pass.is_empty() || self.earliest.is_none_or(|earliest| earliest > cutoff) {
            return;
        }
        let first = partitions.range_of(partition).0;
        let leaves = self.leaves.extract_if(.., |_, due| *due <= cutoff);
        let mut spans: Vec<Span> = leaves.map(|(leaf, _)| leaf.range(partitions, first)).collect();
        spans.extend(self.spans.extract_if(.., |_, due| *due <= cutoff).map(|(span, _)| span));
        spans.sort_unstable();
        spans.dedup_by(|next, span| {
            let is_contiguous = next.0.get() <= span.1.get().saturating_add(1);
            if is_contiguous {
                span.1 = span.1.max(next.1);
            }
            is_contiguous
        });
        self.pass = spans.into_iter().map(|(first, last)| StoreKey::range(first, last)).collect();
        self.earliest = self.leaves.values().chain(self.spans.values()).min().copied();
    }
}

impl Replica {
    pub(super) fn add_mark(
        &mut self,
        task: GcTask,
        key: &ObjectKey,
        extent: Extent,
        due: WallTime,
    ) {
        self.mark_token(task, key.token(), extent, due);
    }

    pub(super) fn mark_token(&mut self, task: GcTask, token: Token, extent: Extent, due: WallTime) {
        let Some((partition, leaf)) = self.trees.locate_token(token) else { return };
        let marks = self.marks.entry((task, partition)).or_default();
        let span = if extent == Extent::Members { token.member_range() } else { (token, token) };
        if extent == Extent::Leaf || marks.spans.len() >= MAX_SPANS {
            marks.add_leaf(leaf, due);
        } else {
            marks.add_span(span, due);
        }
    }

    /// Replaces a partition's marks with a single one that covers the whole partition.
    pub(super) fn mark_partition(&mut self, task: GcTask, partition: Partition, due: WallTime) {
        let Some(partitions) = self.trees.partitions else { return };
        let mut marks = GcMarks::default();
        marks.add_span(partitions.range_of(partition), due);
        self.marks.insert((task, partition), marks);
    }

    /// Collapses marks that another node is responsible for, to save memory. If this node takes over, it
    /// reads the whole partition.
    pub fn collapse_marks(&mut self, task: GcTask, partition: Partition) {
        if let Some(due) = self.first_due(task, partition) {
            self.mark_partition(task, partition, due);
        }
    }

    pub fn first_due(&self, task: GcTask, partition: Partition) -> Option<WallTime> {
        self.marks.get(&(task, partition))?.first_due()
    }

    /// Begins a pass over the marks of a partition that are due by `cutoff`, unless one is in progress.
    pub fn start_pass(&mut self, task: GcTask, partition: Partition, cutoff: WallTime) {
        if let Some((partitions, marks)) =
            self.trees.partitions.zip(self.marks.get_mut(&(task, partition)))
        {
            marks.start_pass(partitions, partition, cutoff);
        }
    }

    /// The partitions with a pass in progress.
    pub fn active_passes(&self, task: GcTask) -> impl Iterator<Item = Partition> {
        let entries =
            self.marks.range((task, Partition::new(0))..=(task, Partition::new(u32::MAX)));
        entries.filter(|(_, marks)| !marks.pass.is_empty()).map(|((_, partition), _)| *partition)
    }

    /// The page that the next step of these passes will read; `None` if they are finished.
    pub fn next_marked_page(&self, task: GcTask, partitions: &[Partition]) -> Option<NextPage> {
        let marks = partitions.iter().filter_map(|&partition| self.marks.get(&(task, partition)));
        let mut ranges = marks.flat_map(|marks| &marks.pass).take(RANGES_PER_STEP).cloned();
        Some(NextPage {
            range: ranges.next()?,
            extra_ranges: ranges.collect(),
            limit: self.limits.marked_rows,
        })
    }

    /// Runs one step of these passes, stopping early if `visit` breaks. Returns the number of bytes read.
    pub(super) fn visit_marked(
        &mut self,
        task: GcTask,
        partitions: &[Partition],
        store: &dyn ReadStore,
        mut visit: impl FnMut(&mut Self, ObjectKey, EncodedState) -> ControlFlow<()>,
    ) -> u64 {
        let (mut ranges, mut rows, mut bytes) = (0, 0, 0);
        for &partition in partitions {
            while ranges < RANGES_PER_STEP
                && rows < self.limits.marked_rows
                && bytes < PAGE_BYTES
                && let Some(range) =
                    self.marks.get_mut(&(task, partition)).and_then(|marks| marks.pass.pop_front())
            {
                ranges += 1;
                // If the range can't be read, the next scrub marks it again.
                let (limit, max_bytes) = (self.limits.marked_rows - rows, PAGE_BYTES - bytes);
                let Ok(page) = self.read_page_bounded(&range, limit, max_bytes, store) else {
                    continue;
                };
                rows += page.rows.len();
                bytes += page.rows.iter().map(Row::bytes).sum::<u64>() as usize;
                let mut readable =
                    page.rows.into_iter().filter_map(|row| Some((row.store_key, row.object.ok()?)));
                let stopped_at = readable.find_map(|(store_key, (key, state))| {
                    (self.lifecycles.check(&key).is_ok() && visit(self, key, state).is_break())
                        .then_some(store_key)
                });
                if let Some(last) = stopped_at.as_ref().or(page.resume_after.as_ref()) {
                    let marks = self.marks.entry((task, partition)).or_default();
                    marks.pass.push_front(range.after(last.as_bytes()));
                }
                if stopped_at.is_some() {
                    return bytes as u64;
                }
            }
        }
        bytes as u64
    }
}
