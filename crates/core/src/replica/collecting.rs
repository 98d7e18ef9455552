//! One replica's part in collection: finds candidates, says which of them it has, and drops those that all
//! have agreed on (rule 13, collection).

use std::collections::BTreeSet;
use std::time::Duration;

use super::rows::Row;
use super::trees::Before;
use super::{After, Cause, Replica, StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::identity::ActorId;
use crate::merkle::TreeSum;
use crate::object::{Cell, Content, ObjectKey, ObjectState, StrongState};
use crate::protocol::collect::{Candidate, CollectRound, Dropped, LONG_VECTOR, MAX_CANDIDATES};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::{NextPage, ReadStore};
use crate::strong::MEMORY;
use crate::time::WallTime;
use crate::token::{Partition, PartitionCount, Token};
use crate::types::tidied;

/// The most objects read in one search for candidates.
const ROWS_AT_ONCE: usize = 2048;

/// This replica's answer when it agrees to a round.
#[derive(Clone, Debug)]
pub struct Agreement {
    /// For each candidate, whether it is on disk here in the same state.
    pub same: Vec<bool>,
    /// The actor id under which this replica mints.
    pub live: Option<ActorId>,
    /// The batch that writes the agreement.
    pub ticket: Ticket,
}

/// Some objects that may be collected.
#[derive(Clone, Debug, Default)]
pub struct Candidates {
    pub found: Vec<Candidate>,
    /// Where the search continues; none if it has reached the end of the partition.
    pub next: Option<StoreKey>,
    /// How many bytes were read.
    pub bytes: u64,
    /// The highest round and version of the strong keys among them. A collection round above it keeps their versions
    /// growing.
    pub highest: u64,
    /// Strong keys whose values have expired. Somebody has to delete them first.
    pub expired: Vec<ObjectKey>,
}

/// How many expired strong keys one search finds.
const EXPIRED_AT_ONCE: usize = 64;
/// How long a strong key's deletion is kept: longer than a write may be repeated, also by clocks that differ.
const STRONG_DELETION_KEPT: Duration = MEMORY.saturating_add(Duration::from_mins(2));

impl Candidates {
    /// Whether a strong key was deleted long enough ago. Notes an expired one.
    fn may_drop_strong(&mut self, key: &ObjectKey, encoded: &EncodedState, wall: WallTime) -> bool {
        let Ok(state) = StrongState::decode(encoded.as_bytes()) else { return false };
        if state.has_expired(wall) && self.expired.len() < EXPIRED_AT_ONCE {
            self.expired.push(key.clone());
        }
        // Without it, a lower fencing token would be accepted again.
        let has_fence = state.fence > 0;
        let is_old = state.written.after(STRONG_DELETION_KEPT) <= wall;
        let may_drop = state.value().is_none() && is_old && !has_fence;
        if may_drop {
            self.highest = self.highest.max(state.ballot.round).max(state.version);
        }
        may_drop
    }
}

impl Replica {
    /// The next page to search for candidates; none if the last scrub or a later complete search found no candidate.
    pub fn next_to_search(
        &self,
        (partitions, partition): (PartitionCount, Partition),
        after: Option<&StoreKey>,
    ) -> Option<NextPage> {
        self.is_worth_a_search(partition).then(|| NextPage {
            range: StoreKey::range_after(partitions, partition, after.map(StoreKey::as_bytes)),
            limit: ROWS_AT_ONCE,
        })
    }

    /// Searches a page for objects that consist only of tombstones and expired values, or whose version vectors
    /// may be pruned.
    pub fn candidates(
        &self,
        wall: WallTime,
        (partition, page): (Partition, &NextPage),
        store: &dyn ReadStore,
    ) -> Result<Candidates, Unreadable> {
        let page = self.page(&page.range, page.limit, store)?;
        let bytes = page.rows.iter().map(Row::bytes).sum();
        let mut found = Candidates { next: page.more_after, bytes, ..Candidates::default() };
        let live = self.actors.of(&partition);
        for row in page.rows {
            let Ok((key, encoded)) = row.object else { continue };
            if encoded.is_strong() && !found.may_drop_strong(&key, &encoded, wall) {
                continue;
            }
            let Ok(state) = encoded.decode() else { continue };
            let prunable = || state.vector().len() > LONG_VECTOR && state.has_prunable(live);
            let has_many_runs = state.entries().len() > LONG_VECTOR
                && state.entries().iter().any(|entry| matches!(entry.cell, Cell::Count(_)));
            if !has_many_runs && !prunable() && !self.is_garbage((&key, &state), wall, store) {
                continue;
            }
            if key.bucket().is_strong() && !encoded.is_strong() {
                found.highest = found.highest.max(state.legacy_version());
            }
            let sum = TreeSum::of(&key, encoded.digest());
            found.found.push(Candidate { token: key.token(), sum });
            if found.found.len() == MAX_CANDIDATES {
                found.next = Some(row.at);
                break;
            }
        }
        Ok(found)
    }

    fn is_worth_a_search(&self, partition: Partition) -> bool {
        let kept = self.trees.kept.get(&partition);
        kept.is_some_and(|kept| {
            !kept.searched
                && (kept.has_typed
                    || kept.found.tombstones > 0
                    || kept.found.longest_vector as usize > LONG_VECTOR)
        })
    }

    /// Records that a search of the whole partition has found nothing. The next search waits for the next
    /// scrub.
    pub fn searched_in_vain(&mut self, partition: Partition) {
        if let Some(kept) = self.trees.kept.get_mut(&partition) {
            kept.searched = true;
        }
    }

    /// Advances to a round, and says which candidates are on disk here in the same state; none if this
    /// replica can't tell.
    pub fn agree(
        &mut self,
        wall: WallTime,
        (partition, round): (Partition, CollectRound),
        candidates: &[Candidate],
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<Agreement> {
        let can_tell = self.rounds.is_known(partition)
            && round > self.rounds.of(partition)
            && self.quarantined_count(partition) == 0;
        if !can_tell {
            return None;
        }
        let partitions = self.trees.partitions?;
        let same = |candidate: &Candidate| {
            partitions.partition_of(candidate.token) == partition
                && self.holds(candidate, wall, store).is_some_and(|(key, ..)| {
                    self.buffer.get(StoreKey::of(&key).as_bytes()).is_none()
                })
        };
        let same = candidates.iter().map(same).collect();
        let live = self.actors.of(&partition);
        let ticket = self.agree_to_round(partition, round, out);
        Some(Agreement { same, live, ticket })
    }

    /// The object of a candidate, if it is here in the same state, no other object has its token, and the rows beside
    /// it allow that it is collected.
    fn holds(
        &self,
        candidate: &Candidate,
        wall: WallTime,
        store: &dyn ReadStore,
    ) -> Option<(ObjectKey, EncodedState, ObjectState)> {
        let (key, encoded) = self.alone_at(candidate.token, store)?;
        let state = encoded.decode().ok()?;
        let is_same = TreeSum::of(&key, encoded.digest()) == candidate.sum;
        (is_same && self.allows_collecting((&key, &state), wall, store))
            .then_some((key, encoded, state))
    }

    pub(super) fn alone_at(
        &self,
        token: Token,
        store: &dyn ReadStore,
    ) -> Option<(ObjectKey, EncodedState)> {
        let mut rows = self.rows(&StoreKey::range(token, token), 2, store).ok()?.rows.into_iter();
        let object = rows.next()?.object.ok()?;
        rows.next().is_none().then_some(object)
    }

    /// Drops or prunes the objects that all have agreed on, if they are still in the same state. A value
    /// that has not expired yet by this replica's own clock stays. The others get it back, for them still
    /// expired, and a later round drops it everywhere. The node that `leads` the round also tidies typed rows.
    pub fn drop_collected(
        &mut self,
        wall: WallTime,
        (partition, leads): (Partition, bool),
        candidates: &[Candidate],
        live: &BTreeSet<ActorId>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Dropped {
        let mut dropped = Dropped::default();
        for candidate in candidates {
            let Some((key, encoded, state)) = self.holds(candidate, wall, store) else { continue };
            let before = Before::State(encoded.clone());
            if encoded.is_strong()
                && state.siblings().iter().any(|it| it.content != Content::Tombstone)
            {
                // It has expired only by this node's clock.
                continue;
            }
            if self.is_garbage((&key, &state), wall, store) {
                self.write_state(&key, &before, None, Cause::Changed, out);
                dropped.tombstones += 1;
                continue;
            }
            let (state, floor) = (state.pruned(live), self.floor_of(&key, wall, store));
            let mint = || self.actors.mint(&partition);
            let (state, cause) =
                match leads.then(|| tidied(&state, (floor, wall), live, mint)).flatten() {
                    Some(tidy) => (tidy, Cause::Changed),
                    None => (state, Cause::Upkeep),
                };
            let pruned = EncodedState::of(&state);
            if pruned != encoded {
                self.write_state(&key, &before, Some(After::of(&pruned, &state)), cause, out);
                dropped.pruned += 1;
            }
        }
        if let Some(kept) = self.trees.kept.get_mut(&partition) {
            kept.found.tombstones =
                kept.found.tombstones.saturating_sub(u64::from(dropped.tombstones));
            if kept.found.tombstones == 0 {
                kept.found.oldest_tombstone = None;
            }
        }
        if dropped.tombstones > 0 {
            // Some of the dropped writes may have been minted here (rule 1).
            self.actors.retire(&partition);
        }
        dropped
    }
}

/// Whether an object consists only of tombstones and of values that have expired at this time.
pub(super) fn is_dead(state: &ObjectState, at: WallTime) -> bool {
    state.entries().is_empty() && state.siblings().iter().all(|sibling| sibling.live(at).is_none())
}

#[cfg(test)]
mod tests;
