//! Indexes of large collections: how many members each has, and those of a sorted set by score (rule 26, indexes).
//!
//! An index is in memory, and derived from the rows. Readers build it, one step for each question. From then on it changes
//! in the same step as the rows, until others need its memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::trees::Before;
use super::{Replica, StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::object::{Container, ObjectKey};
use crate::protocol::members::{Filter, IndexAnswer, IndexPage, IndexQuery, Item};
use crate::protocol::store::{KeyRange, PAGE_BYTES, ReadStore};
use crate::time::Stamp;
use crate::token::Token;
use crate::types::{Rank, Score, ScoreRange, member_value};

/// A collection with fewer rows is read anew for each question.
const MIN_ROWS: usize = 128;

/// The memory of a sorted set's member, beside its name.
const RANK_BYTES: usize = 80;

/// Indexes may take so much memory even if the cache is smaller.
const MIN_BUDGET: usize = 4 << 20;

/// The indexes of a shard.
#[derive(Clone, Debug)]
pub(super) struct MemberIndexes {
    /// By the first token that a member can have.
    indexes: BTreeMap<Token, MemberIndex>,
    bytes: usize,
    max_bytes: usize,
    /// Counts the questions.
    clock: u64,
}

#[derive(Clone, Debug)]
struct MemberIndex {
    head: ObjectKey,
    container: Container,
    floor: Stamp,
    /// The rows that are not indexed yet.
    unread: Option<KeyRange>,
    count: u64,
    filter: Filter,
    /// None if the collection is not sorted, or too large.
    ranks: Option<BTreeSet<Rank>>,
    rank_bytes: usize,
    used: u64,
}

impl MemberIndex {
    fn new(head: &ObjectKey, query: &IndexQuery) -> Self {
        let (first, last) = head.token().members();
        Self {
            head: head.detached(),
            container: query.container,
            floor: query.floor,
            unread: Some(StoreKey::range(first, last)),
            count: 0,
            filter: Filter::new(Filter::MAX_WIDTH),
            ranks: (query.container == Container::Sorted).then(BTreeSet::new),
            rank_bytes: 0,
            used: 0,
        }
    }

    const fn bytes(&self) -> usize {
        Filter::MAX_BYTES + self.rank_bytes
    }

    /// Adds a row, or removes it if `sign` is -1. Rows without a value are left out, so removals cost nothing later.
    fn add(&mut self, key: &ObjectKey, row: &EncodedState, sign: i32) {
        let is_member =
            |(of, _): &(Container, Bytes)| *of == self.container && key.is_member_of(&self.head);
        let Some((_, name)) = key.member().filter(is_member) else { return };
        let Some(value) = row.decode().ok().and_then(|state| member_value(&state, self.floor))
        else {
            return;
        };
        self.count = self.count.saturating_add_signed(sign.into());
        self.filter
            .add(Item { token: key.token().get() as u64, hash: xxh3_64(row.as_bytes()) }, sign);
        let Some(ranks) = &mut self.ranks else { return };
        let (score, bytes) = (Score::of_value(&value), RANK_BYTES + name.len());
        if sign > 0 {
            // A slice would keep its whole row in memory.
            self.rank_bytes +=
                bytes * usize::from(ranks.insert((score, Bytes::copy_from_slice(&name))));
        } else {
            self.rank_bytes -= bytes * usize::from(ranks.remove(&(score, name)));
        }
    }

    fn answer(&self, query: &IndexQuery) -> IndexAnswer {
        let members = match (&query.range, &self.ranks) {
            (Some(_), None) => return IndexAnswer::Unavailable,
            _ if self.unread.is_some() => return IndexAnswer::Building,
            (Some((range, limit)), Some(ranks)) => first_in(ranks, range, *limit as usize),
            (None, _) => Vec::new(),
        };
        if members.iter().map(|(_, name)| name.len()).sum::<usize>() > PAGE_BYTES {
            return IndexAnswer::Unavailable;
        }
        IndexAnswer::Ready(IndexPage {
            count: self.count,
            filter: self.filter.folded(query.width),
            members,
        })
    }
}

/// The first `limit` members of a range.
fn first_in(ranks: &BTreeSet<Rank>, range: &ScoreRange, limit: usize) -> Vec<Rank> {
    let ordered: Box<dyn Iterator<Item = &Rank>> = if range.is_descending {
        let end = (Score(range.max.0.saturating_add(1)), Bytes::new());
        Box::new(ranks.range(..range.after.as_ref().map_or(&end, |after| after.min(&end))).rev())
    } else {
        let start = (range.min, Bytes::new());
        let after = range.after.as_ref().filter(|after| **after >= start);
        Box::new(
            ranks.range((after.map_or(Bound::Included(&start), Bound::Excluded), Bound::Unbounded)),
        )
    };
    ordered.take_while(|rank| range.contains(rank)).take(limit).cloned().collect()
}

impl MemberIndexes {
    pub(super) fn within(cache_bytes: u64) -> Self {
        let max_bytes = usize::try_from(cache_bytes).unwrap_or(usize::MAX).max(MIN_BUDGET);
        Self { indexes: BTreeMap::new(), bytes: 0, max_bytes, clock: 0 }
    }

    fn take(&mut self, key: &ObjectKey) -> Option<MemberIndex> {
        let index = self.indexes.remove(&key.token().members().0)?;
        self.bytes -= index.bytes();
        Some(index)
    }

    /// Keeps an index, and drops the least recently used ones if memory is short.
    fn keep(&mut self, mut index: MemberIndex) {
        if index.bytes() > self.max_bytes {
            (index.ranks, index.rank_bytes) = (None, 0);
        }
        while self.bytes + index.bytes() > self.max_bytes
            && let Some(oldest) = self.indexes.values().min_by_key(|other| other.used)
        {
            self.take(&oldest.head.clone());
        }
        self.bytes += index.bytes();
        self.indexes.insert(index.head.token().members().0, index);
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&ObjectKey) -> bool) {
        self.indexes.retain(|_, index| keeps(&index.head));
        self.bytes = self.indexes.values().map(MemberIndex::bytes).sum();
    }

    /// Follows a write of a member's row.
    pub(super) fn written(
        &mut self,
        key: &ObjectKey,
        before: &Before,
        after: Option<&EncodedState>,
    ) {
        let Some(mut index) = self.take(key) else { return };
        if !index.unread.as_ref().is_some_and(|unread| unread.contains(key.store_key().as_bytes()))
        {
            match before {
                Before::State(row) => index.add(key, row, -1),
                // Rows with entries are always read whole.
                Before::Nothing | Before::Cached(_) | Before::Replaced(_) => {}
                Before::Unknown => return,
            }
            if let Some(row) = after {
                index.add(key, row, 1);
            }
        }
        self.keep(index);
    }
}

impl Replica {
    /// Answers a question about a collection. None of its members may be set aside.
    pub(super) fn query_members(
        &mut self,
        head: &ObjectKey,
        query: &IndexQuery,
        store: &dyn ReadStore,
    ) -> Result<IndexAnswer, Unreadable> {
        if self.trees.place_of(head).is_none() {
            return Ok(IndexAnswer::Unavailable);
        }
        let known = self.member_indexes.take(head).filter(|index| index.head == *head);
        let known = match known {
            // The reader has missed a delete.
            Some(index) if query.floor < index.floor => {
                self.member_indexes.keep(index);
                return Ok(IndexAnswer::Unavailable);
            }
            known => known
                .filter(|index| (index.container, index.floor) == (query.container, query.floor)),
        };
        let mut is_large = known.is_some();
        let mut index = known.unwrap_or_else(|| MemberIndex::new(head, query));
        if let Some(unread) = index.unread.take() {
            let page = self.page_within(&unread, (self.limits.index_rows, PAGE_BYTES), store)?;
            is_large |= page.rows.len() >= MIN_ROWS || page.more_after.is_some();
            index.unread = page.more_after.map(|last| unread.after(last.as_bytes()));
            for row in page.rows {
                let (key, state) = row.object.map_err(|damaged| Unreadable(damaged.0))?;
                index.add(&key, &state, 1);
            }
        }
        let answer = index.answer(query);
        if is_large {
            self.member_indexes.clock += 1;
            index.used = self.member_indexes.clock;
            self.member_indexes.keep(index);
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests;
