//! Indexes of large collections: member counts and, for sorted sets, members ordered by score (rule 26,
//! indexes).
//!
//! An index lives in memory and is derived from the rows. Readers build it, one step per query. It is then
//! updated in the same step as the rows, until it is evicted.
//!
//! An index that is in use isn't evicted for another one, or several builders could evict each other forever. If
//! there is no room, the reader reads all members instead.

mod ranks;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use self::ranks::Ranks;
use super::limits::ReplicaLimits;
use super::read::OldState;
use super::rows::Rows;
use super::{StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::object::{BucketName, Container, ObjectKey};
use crate::protocol::members::{Filter, IndexPage, IndexQuery, IndexResponse, Item};
use crate::protocol::store::{KeyRange, PAGE_BYTES};
use crate::time::{Instant, Stamp};
use crate::token::Token;
use crate::types::{Rank, Score, member_value};

/// Minimum number of rows for an index to be retained. Smaller collections are reread for each query.
const MIN_ROWS: usize = 128;

/// Memory overhead per sorted set member, excluding its name.
const RANK_BYTES: usize = 80;

/// Minimum memory budget for indexes, even if the cache is smaller.
const MIN_BUDGET: usize = 1 << 20;

/// An index is in use for this long after a query.
const IN_USE_TIME: Duration = Duration::from_secs(2);

/// The indexes of a shard.
#[derive(Clone, Debug)]
pub(super) struct MemberIndexes {
    /// Keyed by the start of the collection's member token range.
    indexes: BTreeMap<Token, MemberIndex>,
    /// The number of pages that were added to indexes.
    pub(super) pages: u64,
    bytes: usize,
    max_bytes: usize,
}

#[derive(Clone, Debug)]
struct MemberIndex {
    head: ObjectKey,
    container: Container,
    floor: Stamp,
    /// The rows that are not indexed yet.
    unindexed: Option<KeyRange>,
    count: u64,
    filter: Filter,
    /// The members in score order; `None` if the collection is unsorted or too large.
    ranks: Option<Ranks>,
    rank_bytes: usize,
    /// The count at which the ranks became too large, or 0.
    overflow_count: u64,
    last_used: Instant,
}

impl MemberIndex {
    fn new(head: &ObjectKey, query: &IndexQuery) -> Self {
        let (first, last) = head.token().member_range();
        Self {
            head: head.detached(),
            container: query.container,
            floor: query.floor,
            unindexed: Some(StoreKey::range(first, last)),
            count: 0,
            filter: Filter::new(Filter::MAX_WIDTH),
            ranks: (query.container == Container::Sorted).then(Ranks::new),
            rank_bytes: 0,
            overflow_count: 0,
            last_used: Instant::default(),
        }
    }

    const fn bytes(&self) -> usize {
        Filter::MAX_BYTES + self.rank_bytes
    }

    /// Adds a row, or removes it if `sign` is -1. Rows without a value are skipped, so removed members add no
    /// cost to later queries.
    fn add(&mut self, key: &ObjectKey, row: &EncodedState, sign: i32) {
        let is_member = |(container, _): &(Container, Bytes)| {
            *container == self.container && key.is_member_of(&self.head)
        };
        let Some((_, name)) = key.member().filter(is_member) else { return };
        let Some(value) = row.decode().ok().and_then(|state| member_value(&state, self.floor))
        else {
            return;
        };
        self.count = self.count.saturating_add_signed(sign.into());
        let score =
            if self.container == Container::Sorted { Score::from_value(&value) } else { Score(0) };
        let (token, hash) = (key.token().get() as u64, xxh3_64(row.as_bytes()));
        self.filter.add(Item { token, hash, score: score.0 }, sign);
        let (Some(ranks), bytes) = (&mut self.ranks, RANK_BYTES + name.len()) else { return };
        if sign > 0 {
            // Copy the name, since a slice would keep its whole row in memory.
            self.rank_bytes +=
                bytes * usize::from(ranks.insert((score, Bytes::copy_from_slice(&name))));
        } else {
            self.rank_bytes -= bytes * usize::from(ranks.remove(&(score, name)));
        }
    }

    fn query(&self, query: &IndexQuery) -> IndexResponse {
        let (members, range_count): (Vec<Rank>, _) = match (&query.range, &self.ranks) {
            (Some(_), None) => return IndexResponse::Unavailable,
            _ if self.unindexed.is_some() => return IndexResponse::Building,
            (Some((range, _)), Some(ranks)) => {
                let positions = ranks.positions(range);
                let member = |index: usize| {
                    let position = if range.is_descending {
                        positions.end - 1 - index
                    } else {
                        positions.start + index
                    };
                    ranks.get(position).clone()
                };
                (query.window(positions.len()).map(member).collect(), positions.len() as u64)
            }
            (None, _) => (Vec::new(), 0),
        };
        if members.iter().map(|(_, name)| name.len()).sum::<usize>() > PAGE_BYTES {
            return IndexResponse::Unavailable;
        }
        let mut filter = self.filter.folded(query.width);
        if query.positions.is_none() {
            filter.clear_scores();
        }
        let range_count = query.positions.map(|_| range_count);
        IndexResponse::Ready(IndexPage { count: self.count, filter, members, range_count })
    }
}

impl MemberIndexes {
    pub(super) fn with_capacity(cache_bytes: u64) -> Self {
        let max_bytes = usize::try_from(cache_bytes).unwrap_or(usize::MAX).max(MIN_BUDGET);
        Self { indexes: BTreeMap::new(), pages: 0, bytes: 0, max_bytes }
    }

    fn take(&mut self, key: &ObjectKey) -> Option<MemberIndex> {
        let index = self.indexes.remove(&key.token().member_range().0)?;
        self.bytes -= index.bytes();
        Some(index)
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// Inserts an index, evicting others as needed. Returns `false` if there is no room for it.
    fn insert(&mut self, mut index: MemberIndex, now: Instant) -> bool {
        if index.bytes() > self.max_bytes {
            (index.ranks, index.rank_bytes, index.overflow_count) = (None, 0, index.count);
        }
        while self.bytes + index.bytes() > self.max_bytes {
            let Some(victim) = self.victim_for(&index, now) else { return false };
            self.take(&victim);
        }
        self.bytes += index.bytes();
        self.indexes.insert(index.head.token().member_range().0, index);
        true
    }

    /// The least recently used index that may make room for `new`. Besides unused ones, that is a finished
    /// index of a bucket with over half of the budget, so that one bucket can't keep the others out.
    fn victim_for(&self, new: &MemberIndex, now: Instant) -> Option<ObjectKey> {
        let mut usage = BTreeMap::<&BucketName, usize>::new();
        for index in self.indexes.values().chain([new]) {
            *usage.entry(index.head.bucket()).or_default() += index.bytes();
        }
        let is_greedy = |index: &MemberIndex| usage[index.head.bucket()] > self.max_bytes / 2;
        let may_evict = |index: &&MemberIndex| {
            now.since(index.last_used) >= IN_USE_TIME
                || index.unindexed.is_none() && is_greedy(index) && !is_greedy(new)
        };
        let victim = self.indexes.values().filter(may_evict).min_by_key(|index| index.last_used);
        victim.map(|index| index.head.clone())
    }

    pub(super) fn retain(&mut self, predicate: impl Fn(&ObjectKey) -> bool) {
        self.indexes.retain(|_, index| predicate(&index.head));
        self.bytes = self.indexes.values().map(MemberIndex::bytes).sum();
    }

    /// Updates the index after a write to a member's row.
    pub(super) fn on_write(
        &mut self,
        key: &ObjectKey,
        before: &OldState,
        after: Option<&EncodedState>,
        now: Instant,
    ) {
        let Some(mut index) = self.take(key) else { return };
        if !index
            .unindexed
            .as_ref()
            .is_some_and(|unindexed| unindexed.contains(key.store_key().as_bytes()))
        {
            match before {
                OldState::State(row) => index.add(key, row, -1),
                // Typed rows are always read in full, so these cases have no indexed state to remove.
                OldState::Absent | OldState::Cached(_) | OldState::Replaced(_) => {}
                OldState::Unknown => return,
            }
            if let Some(row) = after {
                index.add(key, row, 1);
            }
        }
        // Once the ranks fit again, the next query rebuilds the index.
        if index.count >= index.overflow_count / 2 {
            self.insert(index, now);
        }
    }

    /// The rows that the next query of a collection has yet to index.
    pub(super) fn unindexed(&self, head: &ObjectKey, query: &IndexQuery) -> Option<KeyRange> {
        match self.indexes.get(&head.token().member_range().0) {
            Some(index) if index.floor >= query.floor => index.unindexed.clone(),
            _ => MemberIndex::new(head, query).unindexed,
        }
    }

    /// Runs an index query on a collection, which must have no quarantined members.
    pub(super) fn query(
        &mut self,
        head: &ObjectKey,
        query: &IndexQuery,
        rows: &Rows<'_>,
        limits: &ReplicaLimits,
        now: Instant,
    ) -> Result<IndexResponse, Unreadable> {
        let existing = self.take(head).filter(|index| index.head == *head);
        let existing = match existing {
            // The reader has missed a delete.
            Some(index) if query.floor < index.floor => {
                self.insert(index, now);
                return Ok(IndexResponse::Unavailable);
            }
            existing => existing
                .filter(|index| (index.container, index.floor) == (query.container, query.floor)),
        };
        let mut is_large = existing.is_some();
        let mut index = existing.unwrap_or_else(|| MemberIndex::new(head, query));
        if let Some(unindexed) = index.unindexed.take() {
            let page = rows.read_page_bounded(&unindexed, limits.index_rows, PAGE_BYTES)?;
            is_large |= page.rows.len() >= MIN_ROWS || page.resume_after.is_some();
            self.pages += u64::from(is_large);
            index.unindexed = page.resume_after.map(|last| unindexed.after(last.as_bytes()));
            for row in page.rows {
                let (key, state) = row.object.map_err(|damaged| Unreadable(damaged.0))?;
                index.add(&key, &state, 1);
            }
        }
        let response = index.query(query);
        index.last_used = now;
        if is_large && !self.insert(index, now) && response == IndexResponse::Building {
            return Ok(IndexResponse::Unavailable);
        }
        Ok(response)
    }

    pub(super) fn check_invariants(&self) {
        let bytes: usize = self.indexes.values().map(MemberIndex::bytes).sum();
        assert_eq!(self.bytes, bytes, "the size of the indexes is tracked exactly");
        assert!(bytes <= self.max_bytes, "the indexes stay within their budget");
        for index in self.indexes.values() {
            let sizes =
                index.ranks.iter().flat_map(Ranks::iter).map(|(_, name)| RANK_BYTES + name.len());
            assert_eq!(
                index.rank_bytes,
                sizes.sum::<usize>(),
                "the size of the ranks is tracked exactly"
            );
        }
    }
}

#[cfg(test)]
mod tests;
