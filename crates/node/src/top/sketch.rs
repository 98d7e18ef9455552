//! Filtered space-saving counters (Homem, Carvalho: "Finding top-k elements in data streams",
//! Information Sciences 180, 2010).
//!
//! A list has a fixed number of slots. Keys without a slot share one of [`CELLS`] cells, chosen by token.
//! When a cell's count exceeds the list's minimum, the key just counted evicts that minimum. It starts from
//! the cell's count, which is recorded as its error. So a count is never too low, and too high by at most its
//! error. Every key with more than 1/[`CAPACITY`] of the total has a slot. Among many equally busy keys,
//! evictions are rare.

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::RandomState;
use stator_core::token::Token;

use super::{KeyName, LazyKey};

/// The number of slots in a list.
pub(super) const CAPACITY: usize = 128;
/// The number of shared counters for keys without a slot.
const CELLS: usize = 1024;

#[derive(Clone, Debug)]
pub(super) struct KeyCount {
    pub(super) token: Token,
    pub(super) name: Arc<KeyName>,
    pub(super) count: u64,
    pub(super) error: u64,
}

/// Approximate counts of the most frequent keys.
#[derive(Debug, Default)]
pub(super) struct Sketch {
    slots: HashMap<Token, usize, RandomState>,
    /// Separate from `keys`, since it is often searched for the lowest count.
    counts: Vec<u64>,
    keys: Vec<(Token, Arc<KeyName>, u64)>,
    /// For each cell, an upper bound on the count of any key without a slot. Empty until the list is full.
    cells: Vec<u64>,
    /// A lower bound for the counts in the list.
    floor: u64,
}

impl Sketch {
    pub(super) fn add(&mut self, key: &mut LazyKey<'_>, weight: u64) {
        if weight == 0 {
            return;
        }
        let token = key.token();
        if let Some(&slot) = self.slots.get(&token) {
            self.counts[slot] += weight;
            return;
        }
        if self.counts.len() < CAPACITY {
            self.slots.insert(token, self.counts.len());
            self.counts.push(weight);
            self.keys.push((token, key.name(), 0));
            return;
        }
        self.cells.resize(CELLS, 0);
        let error = self.cells[cell(token)];
        if error + weight <= self.floor {
            self.cells[cell(token)] += weight;
            return;
        }
        let (slot, min_count) = self.min_slot();
        self.floor = min_count;
        if error + weight <= min_count {
            self.cells[cell(token)] += weight;
            return;
        }
        let (evicted, ..) = self.keys[slot];
        self.slots.remove(&evicted);
        let evicted_cell = &mut self.cells[cell(evicted)];
        *evicted_cell = min_count.max(*evicted_cell);
        self.slots.insert(token, slot);
        self.keys[slot] = (token, key.name(), error);
        self.counts[slot] = error + weight;
    }

    /// The slot with the lowest count, and that count. Requires a full list.
    fn min_slot(&self) -> (usize, u64) {
        let counts = self.counts.iter().copied().enumerate();
        counts.min_by_key(|&(_, count)| count).unwrap_or_default()
    }

    /// An upper bound on the count of a key without a slot.
    fn untracked_bound(&self, token: Token) -> u64 {
        self.cells.get(cell(token)).copied().unwrap_or_default()
    }

    fn entries(&self) -> impl Iterator<Item = KeyCount> {
        self.keys.iter().zip(&self.counts).map(|((token, name, error), &count)| KeyCount {
            token: *token,
            name: Arc::clone(name),
            count,
            error: *error,
        })
    }

    /// The combined counts of this list and another.
    pub(super) fn combine(&self, other: &Self) -> Vec<KeyCount> {
        let ours = self.entries().map(|ours| other.add_to(ours));
        let theirs = other.entries().filter(|theirs| !self.slots.contains_key(&theirs.token));
        ours.chain(theirs.map(|theirs| self.add_to(theirs))).collect()
    }

    /// Adds this list's count for a key, or its upper bound, to an entry from another list.
    fn add_to(&self, mut entry: KeyCount) -> KeyCount {
        let slot = self.slots.get(&entry.token);
        let (count, error) = slot.map_or_else(
            || [self.untracked_bound(entry.token); 2].into(),
            |&slot| (self.counts[slot], self.keys[slot].2),
        );
        entry.count += count;
        entry.error += error;
        entry
    }
}

/// The cell that counts a key without a slot.
const fn cell(token: Token) -> usize {
    token.get() as usize % CELLS
}

/// Tracks the keys whose most recently recorded values are the largest.
#[derive(Debug, Default)]
pub(super) struct TopValues {
    entries: HashMap<Token, (u64, Arc<KeyName>), RandomState>,
}

impl TopValues {
    /// Records a key's latest value. Values below two are not tracked.
    pub(super) fn record(&mut self, key: &mut LazyKey<'_>, value: u64) {
        let token = key.token();
        if value < 2 {
            if !self.entries.is_empty() {
                self.entries.remove(&token);
            }
            return;
        }
        if let Some((current, _)) = self.entries.get_mut(&token) {
            *current = value;
            return;
        }
        if self.entries.len() == CAPACITY {
            let min = self.entries.iter().map(|(token, (value, _))| (*value, *token)).min();
            let Some((_, min)) = min.filter(|(min, _)| *min < value) else { return };
            self.entries.remove(&min);
        }
        self.entries.insert(token, (value, key.name()));
    }

    /// This list's values, plus those of `previous` for keys that this list doesn't have.
    pub(super) fn combine(&self, previous: &Self) -> Vec<KeyCount> {
        let earlier =
            previous.entries.iter().filter(|(token, _)| !self.entries.contains_key(token));
        let entries = self.entries.iter().chain(earlier);
        let counts = entries.map(|(&token, (value, name))| KeyCount {
            token,
            name: Arc::clone(name),
            count: *value,
            error: 0,
        });
        counts.collect()
    }
}

#[cfg(test)]
mod tests;
