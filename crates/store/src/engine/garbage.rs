//! The rule for freeing space: weighs the bytes that a step frees against those that it rewrites.
//!
//! A flush notes which older entries it shadows, so garbage is known long before a merge would meet it. The rule then decides
//! whether to clean the log, to merge tables early, and to flush deletions early.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use stator_core::protocol::effect::DiskLevel;

use super::state::State;
use crate::disk::read_pipelined;
use crate::index::{Entry, Levels, MergeIter};

/// A flush reads all tables instead of single blocks, if it shadows one in this many of their entries.
const MAX_SCANNED_PER_KEY: u64 = 32;

/// Dead bytes, and the live ones that must be rewritten to free them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Garbage {
    pub(super) dead: u64,
    pub(super) live: u64,
}

impl Garbage {
    /// An estimate for the tables, which assumes that all entries have the same size.
    pub(super) fn of_tables(state: &State, tables: &Levels) -> Self {
        let bytes = tables.bytes();
        let entries = tables.entry_count();
        let share = state.dead_entries.min(entries) as f64 / entries.max(1) as f64;
        let dead = (bytes as f64 * share) as u64;
        Self { dead, live: bytes.saturating_sub(dead) }
    }

    pub(super) const fn is_worth_freeing(self, disk: DiskLevel) -> bool {
        let max_rewritten_per_freed = match disk {
            DiskLevel::Enough => 2,
            DiskLevel::Low => 9,
            // Without a limit, the cleaner would chase the headers of its own frames.
            DiskLevel::Reserve | DiskLevel::Critical => 255,
        };
        self.dead > 0 && self.live <= max_rewritten_per_freed * self.dead
    }

    /// The dead share, in parts per thousand.
    pub(super) fn permille(self) -> u64 {
        self.dead * 1000 / (self.dead + self.live).max(1)
    }
}

impl std::iter::Sum for Garbage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        let add =
            |sum: Self, part: Self| Self { dead: sum.dead + part.dead, live: sum.live + part.live };
        parts.fold(Self::default(), add)
    }
}

/// Finds the entries of older tables that a flush shadows.
pub(super) struct Shadows<'a> {
    older: &'a Levels,
    dead_entries: u64,
    /// The keys whose older entries may point into the log, in ascending order.
    keys: Vec<Bytes>,
}

impl<'a> Shadows<'a> {
    pub(super) const fn new(older: &'a Levels) -> Self {
        Self { older, dead_entries: 0, keys: Vec::new() }
    }

    /// Asks only the filters, so that new keys and small objects cost no read.
    pub(super) fn add(&mut self, key: &Bytes, entry: &Entry) {
        self.dead_entries += u64::from(*entry == Entry::Deleted);
        if let Some(table) = self.older.first_candidate(key) {
            self.dead_entries += 1;
            self.keys.extend(table.has_large_values().then(|| key.clone()));
        }
    }

    /// Records the garbage. Only the newest older entry of a key counts, so no value counts twice.
    pub(super) fn record(self, state: &mut State) {
        state.dead_entries = state.dead_entries.saturating_add(self.dead_entries);
        let mut count = |entry: Option<Entry>| {
            if let Some(location) = entry.and_then(|entry| entry.location())
                && let Some(usage) = state.segments.get_mut(&location.segment)
            {
                usage.shadowed += u64::from(location.length);
            }
        };
        let found = if self.is_dense() { self.scan(&mut count) } else { 0 };
        let prefetch = |key: &Bytes| self.older.prefetch(key);
        read_pipelined(&self.keys[found..], prefetch, |key| {
            // The garbage in an unreadable block only stays unknown.
            count(self.older.get(key).unwrap_or_default());
            ControlFlow::Continue(())
        });
    }

    fn is_dense(&self) -> bool {
        let keys = self.keys.len() as u64;
        keys > 0 && keys * MAX_SCANNED_PER_KEY >= self.older.entry_count()
    }

    /// Finds the older entries with a few large reads. Returns how many keys it has passed before any error.
    fn scan(&self, mut on_found: impl FnMut(Option<Entry>)) -> usize {
        let Ok(entries) = MergeIter::new(self.older.all_entries(), drop) else { return 0 };
        let mut passed = 0;
        for (key, entry) in entries.map_while(Result::ok) {
            passed += self.keys[passed..].iter().take_while(|wanted| **wanted < key).count();
            match self.keys.get(passed) {
                None => break,
                Some(wanted) if *wanted == key => {
                    on_found(Some(entry));
                    passed += 1;
                }
                Some(_) => {}
            }
        }
        passed
    }
}

/// The entries that a merge has left out.
#[derive(Default)]
pub(super) struct DroppedEntries {
    count: u64,
    /// The bytes that they pointed at in each segment.
    log_bytes: BTreeMap<u64, u64>,
}

impl DroppedEntries {
    pub(super) fn add(&mut self, entry: &Entry) {
        self.count += 1;
        if let Some(location) = entry.location() {
            *self.log_bytes.entry(location.segment).or_default() += u64::from(location.length);
        }
    }

    pub(super) fn record(self, state: &mut State) {
        state.dead_entries = state.dead_entries.saturating_sub(self.count);
        for (segment, bytes) in self.log_bytes {
            state.segments.entry(segment).and_modify(|usage| usage.release(bytes));
        }
    }
}
