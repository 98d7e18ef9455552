//! Garbage marks: token ranges that need a visit, each with a due time (rule 25, garbage).
//!
//! Writes and the scrub set marks. A *pass* takes the marks that are due, reads their rows, and re-marks rows
//! that aren't ready yet. Keys are marked by Merkle leaf to bound memory. Members are marked individually,
//! since a whole collection lies in one leaf.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::StoreKey;
use super::limits::ReplicaLimits;
use super::rows::{Row, Rows};
use crate::encoded::EncodedState;
use crate::merkle::LeafIndex;
use crate::object::ObjectKey;
use crate::protocol::store::{Due, KeyRange, PAGE_BYTES, ReadPriority, RowSummary, Warmup};
use crate::time::{Stamp, WallTime};
use crate::token::{Partition, PartitionCount, Token};

/// Maximum number of exact spans per partition. Beyond it, whole leaves are marked.
const MAX_SPANS: usize = 4096;

/// Maximum number of ranges read per step.
const RANGES_PER_STEP: usize = 512;

/// The first and the last token of a range.
type Span = (Token, Token);

/// The rows that a mark covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    Leaf,
    Row,
    /// All members of the object.
    Members,
}

/// The marks of one partition.
#[derive(Clone, Debug, Default)]
struct PartitionMarks {
    leaves: BTreeMap<LeafIndex, WallTime>,
    spans: BTreeMap<Span, WallTime>,
    earliest: Option<WallTime>,
    /// The ranges that the current pass has yet to read.
    pass: VecDeque<KeyRange>,
}

impl PartitionMarks {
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
    fn first_due(&self) -> Option<WallTime> {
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

/// The marks of a shard's partitions, for either expiry or collection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Marks {
    /// `None` until the node has a ring.
    partitions: Option<PartitionCount>,
    /// Has an entry for each partition that this node is a replica of.
    by_partition: BTreeMap<Partition, PartitionMarks>,
}

impl Marks {
    pub(super) fn set_owned(&mut self, partitions: PartitionCount, owned: &BTreeSet<Partition>) {
        self.partitions = Some(partitions);
        self.by_partition.retain(|partition, _| owned.contains(partition));
        for &partition in owned {
            self.by_partition.entry(partition).or_default();
        }
    }

    /// Marks the rows at a token. Does nothing unless this node replicates the token's partition.
    pub(super) fn add(&mut self, token: Token, extent: Extent, due: WallTime) {
        let Some(partitions) = self.partitions else { return };
        let Some(marks) = self.by_partition.get_mut(&partitions.partition_of(token)) else {
            return;
        };
        let span = if extent == Extent::Members { token.member_range() } else { (token, token) };
        if extent == Extent::Leaf || marks.spans.len() >= MAX_SPANS {
            marks.add_leaf(LeafIndex::for_token(partitions, token), due);
        } else {
            marks.add_span(span, due);
        }
    }

    /// Replaces a partition's marks with a single one that covers the whole partition.
    pub(super) fn cover(&mut self, partition: Partition, due: WallTime) {
        if let Some((partitions, marks)) =
            self.partitions.zip(self.by_partition.get_mut(&partition))
        {
            *marks = PartitionMarks::default();
            marks.add_span(partitions.range_of(partition), due);
        }
    }

    pub(super) fn first_due(&self, partition: Partition) -> Option<WallTime> {
        self.by_partition.get(&partition)?.first_due()
    }

    /// Whether a partition has a pass in progress, or a mark that is due by `cutoff`.
    pub(crate) fn is_due(&self, partition: Partition, cutoff: WallTime) -> bool {
        self.first_due(partition).is_some_and(|due| due <= cutoff)
    }

    pub(super) fn start_pass(&mut self, partition: Partition, cutoff: WallTime) {
        if let Some((partitions, marks)) =
            self.partitions.zip(self.by_partition.get_mut(&partition))
        {
            marks.start_pass(partitions, partition, cutoff);
        }
    }

    /// The partitions with a pass in progress.
    pub(crate) fn active_passes(&self) -> impl Iterator<Item = Partition> {
        let active = self.by_partition.iter().filter(|(_, marks)| !marks.pass.is_empty());
        active.map(|(&partition, _)| partition)
    }

    /// The reads of the next step of these passes at time `now`; `None` if they are finished.
    pub(crate) fn warmup(
        &self,
        partitions: &[Partition],
        limits: &ReplicaLimits,
        now: WallTime,
    ) -> Option<Warmup> {
        let marks = partitions.iter().filter_map(|partition| self.by_partition.get(partition));
        let ranges: Vec<_> =
            marks.flat_map(|marks| &marks.pass).take(RANGES_PER_STEP).cloned().collect();
        let max_rows = limits.marked_rows;
        (!ranges.is_empty()).then(|| {
            Rows::warmup(ReadPriority::Cleanup, move |rows| {
                let wants_due = wants_due(rows, now);
                ranges.iter().try_fold((max_rows, PAGE_BYTES), |(limit, bytes), range| {
                    let page = rows.read_filtered(range, limit, bytes, &wants_due).ok()?;
                    let limit = limit.checked_sub(page.len()).filter(|limit| *limit > 0)?;
                    Some((limit, bytes.checked_sub(page.bytes() as usize)?))
                })
            })
        })
    }

    fn pass_mut(&mut self, partition: Partition) -> Option<&mut VecDeque<KeyRange>> {
        Some(&mut self.by_partition.get_mut(&partition)?.pass)
    }

    pub(super) fn check_invariants(&self) {
        for marks in self.by_partition.values() {
            let earliest = marks.leaves.values().chain(marks.spans.values()).min().copied();
            assert_eq!(
                marks.earliest, earliest,
                "the cached due time is that of the earliest mark"
            );
        }
    }
}

/// Skips the neighbours of a marked row that have nothing due at `now`.
fn wants_due(rows: &Rows<'_>, now: WallTime) -> impl Fn(&Bytes, Option<&RowSummary>) -> bool {
    let last_floor = RefCell::new(None);
    move |key, summary| match summary.map(RowSummary::due) {
        None => true,
        Some(Due::Never) => false,
        Some(Due::Expiry(at) | Due::Collection(at)) => at <= now,
        Some(Due::Floor(since)) => ObjectKey::from_store_key(StoreKey::from_bytes(key.clone()))
            .is_none_or(|member| since <= floor(rows, &member, &mut last_floor.borrow_mut())),
    }
}

/// The floor of a member's head. `last` caches the previous lookup.
fn floor(rows: &Rows<'_>, member: &ObjectKey, last: &mut Option<(ObjectKey, Stamp)>) -> Stamp {
    match last {
        Some((head, floor)) if member.is_member_of(head) => *floor,
        _ => last.insert((member.head(), rows.floor_of(member))).1,
    }
}

/// A cursor over the marked rows visited in one step, which may span several partitions. It borrows neither
/// the marks nor the rows, so the caller can modify both while iterating.
pub(super) struct PassStep<'a> {
    /// The remaining partitions, starting with the current one.
    partitions: &'a [Partition],
    ranges_left: usize,
    rows_left: usize,
    bytes: usize,
    page: Option<MarkedPage>,
    now: WallTime,
    /// The rows that were skipped because they are due later.
    pub(super) skipped: Vec<(Token, Due)>,
}

/// The rows left to visit in the current page.
struct MarkedPage {
    range: KeyRange,
    rows: std::vec::IntoIter<Row>,
    resume_after: Option<StoreKey>,
    last_visited: Option<StoreKey>,
}

impl<'a> PassStep<'a> {
    pub(super) const fn new(
        partitions: &'a [Partition],
        limits: &ReplicaLimits,
        now: WallTime,
    ) -> Self {
        Self {
            partitions,
            now,
            skipped: Vec::new(),
            ranges_left: RANGES_PER_STEP,
            rows_left: limits.marked_rows,
            bytes: 0,
            page: None,
        }
    }

    /// Returns the next readable row, or `None` once the passes are finished or the step reaches its limits.
    pub(super) fn next_row(
        &mut self,
        marks: &mut Marks,
        rows: &Rows<'_>,
    ) -> Option<(ObjectKey, EncodedState)> {
        loop {
            if let Some(page) = &mut self.page {
                for row in &mut page.rows {
                    if let Ok(object) = row.object {
                        page.last_visited = Some(row.store_key);
                        return Some(object);
                    }
                }
            }
            if let Some(MarkedPage { range, resume_after: Some(last), .. }) = self.page.take() {
                self.put_back(range.after(last.as_bytes()), marks);
            }
            self.page = Some(self.read_page(marks, rows)?);
        }
    }

    /// Ends the step and requeues its unvisited rows. Returns the number of bytes read.
    pub(super) fn finish(mut self, marks: &mut Marks) -> u64 {
        if let Some(page) = self.page.take() {
            let last = page.last_visited.expect("a page is kept only after yielding a row");
            self.put_back(page.range.after(last.as_bytes()), marks);
        }
        self.bytes as u64
    }

    fn read_page(&mut self, marks: &mut Marks, rows: &Rows<'_>) -> Option<MarkedPage> {
        while self.ranges_left > 0 && self.rows_left > 0 && self.bytes < PAGE_BYTES {
            let (&partition, rest) = self.partitions.split_first()?;
            let Some(range) = marks.pass_mut(partition).and_then(VecDeque::pop_front) else {
                self.partitions = rest;
                continue;
            };
            self.ranges_left -= 1;
            let max_bytes = PAGE_BYTES - self.bytes;
            // A failed scan stops the node, whose next start marks the rows again.
            let Ok(page) =
                rows.read_filtered(&range, self.rows_left, max_bytes, &wants_due(rows, self.now))
            else {
                continue;
            };
            // Buffered rows can push a page over the limit.
            self.rows_left = self.rows_left.saturating_sub(page.len());
            self.bytes += page.bytes() as usize;
            let dues =
                page.skipped.iter().map(|(key, summary)| Some((key.token()?, (*summary)?.due())));
            self.skipped.extend(dues.flatten());
            return Some(MarkedPage {
                range,
                rows: page.rows.into_iter(),
                resume_after: page.resume_after,
                last_visited: None,
            });
        }
        None
    }

    fn put_back(&self, range: KeyRange, marks: &mut Marks) {
        marks
            .pass_mut(self.partitions[0])
            .expect("the range came from this pass")
            .push_front(range);
    }
}
