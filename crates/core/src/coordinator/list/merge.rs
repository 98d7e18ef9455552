//! Merges the pages of a quorum, in token or key order (rule 26).
//!
//! Outlines of plain values merge like their states. Where the result might differ from that of a get, the
//! key is marked *disputed*, and the reader resolves it with a get.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::protocol::collect::CollectRound;
use crate::protocol::request::{Evidence, ListEntry};
use crate::time::WallTime;
use crate::token::{Partition, PartitionCount};
use crate::types::Head;

/// Accumulates page entries, sorted by `K`.
#[derive(Debug)]
pub struct PageMerge<K> {
    partitions: PartitionCount,
    sort_key: fn(&ListEntry) -> K,
    rows: BTreeMap<K, Row>,
    coverage: BTreeMap<Partition, Coverage>,
}

#[derive(Debug)]
pub struct MergedEntry {
    pub entry: ListEntry,
    pub is_disputed: bool,
}

#[derive(Debug)]
struct Row {
    entry: ListEntry,
    copies: usize,
    all_equal: bool,
    /// The hash of the first member's row; `None` unless all copies agree on it.
    first_member: Option<u64>,
}

/// Summary of the pages that cover a partition.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    pages: usize,
    /// The collection round at which the pages were read; `None` unless all pages agree on it.
    round: Option<CollectRound>,
}

impl<K: Ord> PageMerge<K> {
    pub fn new(partitions: PartitionCount, sort_key: fn(&ListEntry) -> K) -> Self {
        Self { partitions, sort_key, rows: BTreeMap::new(), coverage: BTreeMap::new() }
    }

    /// Adds one replica's page of these partitions.
    pub fn add(
        &mut self,
        partitions: &[Partition],
        entries: Vec<ListEntry>,
        evidence: Option<&Evidence>,
    ) {
        for partition in partitions {
            let round = evidence.and_then(|evidence| evidence.rounds.get(partition).copied());
            let coverage = self.coverage.entry(*partition).or_insert(Coverage { pages: 0, round });
            coverage.pages += 1;
            coverage.round = round.filter(|_| round == coverage.round);
        }
        for entry in entries {
            let first_member =
                evidence.and_then(|evidence| evidence.first_members.get(entry.key.key()).copied());
            match self.rows.entry((self.sort_key)(&entry)) {
                Entry::Occupied(mut row) => row.get_mut().merge(entry, first_member),
                Entry::Vacant(row) => {
                    row.insert(Row { entry, copies: 1, all_equal: true, first_member });
                }
            }
        }
    }

    /// Returns the entries up to `end`, the end of the shortest page. Beyond it, a replica may have keys that
    /// no page includes.
    pub fn finish(self, end: Option<K>) -> impl Iterator<Item = MergedEntry> {
        let Self { partitions, rows, coverage, .. } = self;
        let complete =
            rows.into_iter().take_while(move |(key, _)| end.as_ref().is_none_or(|end| key <= end));
        complete.map(move |(_, row)| {
            let coverage = coverage.get(&partitions.partition_of(row.entry.key.token()));
            MergedEntry {
                is_disputed: row.is_disputed(coverage.copied().unwrap_or_default()),
                entry: row.entry,
            }
        })
    }
}

impl Row {
    fn merge(&mut self, other: ListEntry, first_member: Option<u64>) {
        let entry = &mut self.entry;
        if entry.outline != other.outline {
            self.all_equal = false;
            entry.outline = std::mem::take(&mut entry.outline).merge(other.outline);
        }
        entry.bytes = entry.bytes.max(other.bytes);
        entry.is_emptied &= other.is_emptied;
        self.copies += 1;
        self.first_member = first_member.filter(|_| first_member == self.first_member);
    }

    fn is_disputed(&self, coverage: Coverage) -> bool {
        let ListEntry { key, outline, is_emptied, .. } = &self.entry;
        if key.is_member() {
            // Member rows carry full states, all from the same round.
            return false;
        }
        if self.all_equal && self.copies == coverage.pages {
            // Unless the replicas share a first member, the collection may be empty: each may hold a member
            // that the other has removed.
            return !is_emptied
                && self.first_member.is_none()
                && Head::from_state(outline).container(WallTime::default()).is_some();
        }
        // Outlines are not enough for strong keys (no ballot) or typed objects (no other rows). Nor can they
        // be merged across collection rounds, because one replica may have dropped the tombstone for a value
        // that the other still lists (safety rule 13).
        key.bucket().is_strong() || !outline.entries().is_empty() || coverage.round.is_none()
    }
}
