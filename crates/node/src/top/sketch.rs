//! Filtered space-saving counters (Homem, Carvalho: "Finding top-k elements in data streams",
//! Information Sciences 180, 2010).
//!
//! A list has a fixed number of places. Keys without a place are counted together, by token, in one of
//! [`CELLS`] cells. When a cell's count exceeds the lowest count in the list, the key that was counted
//! last in the cell takes the place of the lowest, and starts from the cell's count, which is recorded
//! as its error. So a count is never too low, and too high by its error at most. Every key that makes up
//! more than one in [`PLACES`] of everything counted has a place. Among a great many equally busy keys,
//! few ever change places.

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::RandomState;
use stator_core::token::Token;

use super::{Name, Seen};

/// How many keys a list has room for.
pub(super) const PLACES: usize = 128;
/// How many cells count the other keys.
const CELLS: usize = 1024;

#[derive(Clone, Debug)]
pub(super) struct Counted {
    pub(super) token: Token,
    pub(super) name: Arc<Name>,
    pub(super) count: u64,
    pub(super) error: u64,
}

/// Keys by count.
#[derive(Debug, Default)]
pub(super) struct Sketch {
    places: HashMap<Token, usize, RandomState>,
    /// Separate from `keys`, since it is often searched for the lowest count.
    counts: Vec<u64>,
    keys: Vec<(Token, Arc<Name>, u64)>,
    /// For each cell, an upper bound for the count of any key without a place; empty while the list has
    /// room.
    cells: Vec<u64>,
    /// A lower bound for the counts in the list.
    floor: u64,
}

impl Sketch {
    pub(super) fn add(&mut self, seen: &mut Seen<'_>, weight: u64) {
        if weight == 0 {
            return;
        }
        let token = seen.token();
        if let Some(&place) = self.places.get(&token) {
            self.counts[place] += weight;
            return;
        }
        if self.counts.len() < PLACES {
            self.places.insert(token, self.counts.len());
            self.counts.push(weight);
            self.keys.push((token, seen.name(), 0));
            return;
        }
        self.cells.resize(CELLS, 0);
        let error = self.cells[cell(token)];
        if error + weight <= self.floor {
            self.cells[cell(token)] += weight;
            return;
        }
        let (place, least) = self.least();
        self.floor = least;
        if error + weight <= least {
            self.cells[cell(token)] += weight;
            return;
        }
        let (gone, ..) = self.keys[place];
        self.places.remove(&gone);
        let cell_of_gone = &mut self.cells[cell(gone)];
        *cell_of_gone = least.max(*cell_of_gone);
        self.places.insert(token, place);
        self.keys[place] = (token, seen.name(), error);
        self.counts[place] = error + weight;
    }

    /// The place with the lowest count, and that count. Only for a full list.
    fn least(&self) -> (usize, u64) {
        let counts = self.counts.iter().copied().enumerate();
        counts.min_by_key(|&(_, count)| count).unwrap_or_default()
    }

    /// An upper bound for the count of a key without a place.
    fn most_unseen(&self, token: Token) -> u64 {
        self.cells.get(cell(token)).copied().unwrap_or_default()
    }

    fn counted(&self) -> impl Iterator<Item = Counted> {
        self.keys.iter().zip(&self.counts).map(|((token, name, error), &count)| Counted {
            token: *token,
            name: Arc::clone(name),
            count,
            error: *error,
        })
    }

    /// The counts of this list and another together.
    pub(super) fn and(&self, other: &Self) -> Vec<Counted> {
        let ours = self.counted().map(|ours| other.added_to(ours));
        let theirs = other.counted().filter(|theirs| !self.places.contains_key(&theirs.token));
        ours.chain(theirs.map(|theirs| self.added_to(theirs))).collect()
    }

    /// Adds to another list's count what was, or may have been, counted here.
    fn added_to(&self, mut elsewhere: Counted) -> Counted {
        let place = self.places.get(&elsewhere.token);
        let (count, error) = place.map_or_else(
            || [self.most_unseen(elsewhere.token); 2].into(),
            |&place| (self.counts[place], self.keys[place].2),
        );
        elsewhere.count += count;
        elsewhere.error += error;
        elsewhere
    }
}

/// The cell that counts a key without a place.
const fn cell(token: Token) -> usize {
    token.get() as usize % CELLS
}

/// Keys by the latest figure seen for each, where only the largest are kept.
#[derive(Debug, Default)]
pub(super) struct Largest {
    seen: HashMap<Token, (u64, Arc<Name>), RandomState>,
}

impl Largest {
    /// Records a key's latest figure. Figures below two don't get a place.
    pub(super) fn see(&mut self, seen: &mut Seen<'_>, figure: u64) {
        let token = seen.token();
        if figure < 2 {
            if !self.seen.is_empty() {
                self.seen.remove(&token);
            }
            return;
        }
        if let Some((known, _)) = self.seen.get_mut(&token) {
            *known = figure;
            return;
        }
        if self.seen.len() == PLACES {
            let least = self.seen.iter().map(|(token, (figure, _))| (*figure, *token)).min();
            let Some((_, least)) = least.filter(|(least, _)| *least < figure) else { return };
            self.seen.remove(&least);
        }
        self.seen.insert(token, (figure, seen.name()));
    }

    /// The figures of this list, and those of an earlier one for keys not in this list.
    pub(super) fn and(&self, before: &Self) -> Vec<Counted> {
        let earlier = before.seen.iter().filter(|(token, _)| !self.seen.contains_key(token));
        let all = self.seen.iter().chain(earlier);
        let told = all.map(|(&token, (figure, name))| Counted {
            token,
            name: Arc::clone(name),
            count: *figure,
            error: 0,
        });
        told.collect()
    }
}

#[cfg(test)]
mod tests;
