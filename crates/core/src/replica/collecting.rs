//! One replica's part in collection: finds candidates, says which of them it has, and drops those that all
//! have agreed on (rule 13, collection). All times here are the partition's safe time (rule 25).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use super::expiry::{Due, cleared_at, extent_of};
use super::marks::{Chore, Extent};
use super::trees::Before;
use super::{After, Cause, Replica, StoreKey};
use crate::encoded::EncodedState;
use crate::identity::ActorId;
use crate::merkle::TreeSum;
use crate::object::{Cell, Content, ObjectKey, ObjectState, StrongState};
use crate::protocol::collect::{Candidate, CollectRound, Dropped, LONG_VECTOR};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::ReadStore;
use crate::strong::MEMORY;
use crate::time::WallTime;
use crate::token::{Partition, Token};
use crate::types::{deleted_runs, spent_at, tidied, without_expired};

/// This replica's answer when it agrees to a round.
#[derive(Clone, Debug)]
pub struct Agreement {
    /// For each candidate, whether it is on disk here in the same state.
    pub same: Vec<bool>,
    /// The actor id under which this replica mints.
    pub live: Option<ActorId>,
    /// The earlier ids under which it still mints some of the same candidates, by their index.
    pub pinned: BTreeMap<u32, ActorId>,
    /// The batch that writes the agreement.
    pub ticket: Ticket,
}

/// Some objects that may be collected.
#[derive(Clone, Debug, Default)]
pub struct Candidates {
    pub found: Vec<Candidate>,
    /// How many bytes were read.
    pub bytes: u64,
    /// The highest round and version of the strong keys among them. A collection round above it keeps their versions
    /// growing.
    pub highest: u64,
}

/// The most pinned ids in one agreement, since a round's message has room for 256 live ids. Further rows wait for the next round.
const MAX_PINNED_IDS: usize = 8;

/// How long a strong key's deletion is kept: longer than a write may be repeated, also by clocks that differ.
pub(super) const STRONG_DELETION_KEPT: Duration = MEMORY.saturating_add(Duration::from_mins(2));

impl Candidates {
    /// Whether a strong key was deleted long enough ago.
    fn may_drop_strong(&mut self, encoded: &EncodedState, wall: WallTime) -> bool {
        let Ok(state) = StrongState::decode(encoded.as_bytes()) else { return false };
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
    /// Takes one step of a partition's pass, and returns the rows that consist only of tombstones and expired values, or
    /// may be tidied.
    pub fn candidates(
        &mut self,
        wall: WallTime,
        partition: Partition,
        store: &dyn ReadStore,
    ) -> Candidates {
        let (mut found, live) = (Candidates::default(), self.actors.of(&partition));
        let bytes =
            self.visit_marked((Chore::Collect, &[partition]), store, |replica, key, encoded| {
                let Ok(state) = encoded.decode() else { return ControlFlow::Continue(()) };
                let is_candidate = if encoded.is_strong() {
                    found.may_drop_strong(&encoded, wall)
                } else {
                    let is_prunable =
                        state.vector().len() > LONG_VECTOR && state.has_prunable(live);
                    must_be_cleared((&key, &state), wall)
                        || (is_prunable
                            || has_many_runs(&state)
                            || replica.is_garbage((&key, &state), wall, store))
                            && replica.allows_collecting((&key, &state), wall, store)
                };
                if !is_candidate {
                    replica.mark_for_later(&key, (&encoded, &state), wall, store);
                    return ControlFlow::Continue(());
                }
                if key.bucket().is_strong() && !encoded.is_strong() {
                    found.highest = found.highest.max(state.legacy_version());
                }
                found.found.push(Candidate {
                    token: key.token(),
                    sum: TreeSum::of(&key, encoded.digest()),
                });
                if found.found.len() < replica.limits.candidates {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            });
        Candidates { bytes, ..found }
    }

    /// Marks a row that is no candidate yet, if time alone will make it one.
    fn mark_for_later(
        &mut self,
        key: &ObjectKey,
        row: (&EncodedState, &ObjectState),
        wall: WallTime,
        store: &dyn ReadStore,
    ) {
        let (state, place) = (row.1, (key, extent_of(key, row.1)));
        let is_hidden =
            !state.entries().is_empty() && self.shows_nothing((key, state), wall, store);
        let due = if is_hidden { Some(spent_at(state)) } else { Due::of(key, row, wall).collect };
        if let Some(due) = due.filter(|due| *due > wall) {
            self.add_mark(Chore::Collect, place, due);
        }
        if is_hidden && key.is_member() && state.has_values() {
            // A crash has lost the mark of its object's delete, for example.
            self.add_mark(Chore::Expire, place, wall);
        }
    }

    /// Marks candidates again on which a round has not agreed.
    pub fn retry_candidates(&mut self, tokens: &[Token], wall: WallTime) {
        for &token in tokens {
            self.mark_token(Chore::Collect, (token, Extent::Row), wall);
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
        let mut same: Vec<bool> = candidates.iter().map(same).collect();
        let mut pinned = BTreeMap::new();
        for ((index, candidate), is_same) in (0..).zip(candidates).zip(&mut same) {
            if let Some(actor) = self.actors.pinned(&partition, candidate.token) {
                *is_same &=
                    pinned.values().any(|known| *known == actor) || pinned.len() < MAX_PINNED_IDS;
                pinned.extend(is_same.then_some((index, actor)));
            }
        }
        let live = self.actors.of(&partition);
        let ticket = self.agree_to_round(partition, round, out);
        Some(Agreement { same, live, pinned, ticket })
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
        let row = (&key, &state);
        (is_same && (must_be_cleared(row, wall) || self.allows_collecting(row, wall, store)))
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
    /// that has not expired yet by this replica's safe time stays. The others get it back, for them still
    /// expired, and a later round drops it everywhere. The node that `leads` the round also tidies typed rows, and
    /// deletes their expired values.
    pub fn drop_collected(
        &mut self,
        wall: WallTime,
        (partition, leads): (Partition, bool),
        candidates: &[Candidate],
        live: &BTreeSet<ActorId>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Dropped {
        let (mut dropped, mut tokens) = (Dropped::default(), Vec::new());
        for candidate in candidates {
            let Some((key, encoded, state)) = self.holds(candidate, wall, store) else { continue };
            let before = Before::State(encoded.clone());
            if encoded.is_strong()
                && state.siblings().iter().any(|it| it.content != Content::Tombstone)
            {
                // It has expired only by this node's clock.
                continue;
            }
            // A head must outlive its members, so it first gets the floor that deletes them.
            let has_expired = must_be_cleared((&key, &state), wall);
            if !has_expired && self.is_garbage((&key, &state), wall, store) {
                self.write_state(&key, &before, None, Cause::Changed, out);
                dropped.tombstones += 1;
                tokens.push(candidate.token);
                if key.is_member() {
                    // The head may have waited for this.
                    self.add_mark(Chore::Collect, (&key.head(), Extent::Row), wall);
                }
                continue;
            }
            let (state, floor) = (state.pruned(live), self.floor_of(&key, store));
            let mint = || self.actors.mint(&partition);
            let tidy = match (leads, has_expired) {
                (false, _) => None,
                (true, false) => tidied(&state, (floor, wall), live, mint),
                (true, true) => Some(without_expired(state.clone(), wall, mint)),
            };
            let (state, cause) = tidy.map_or((state, Cause::Upkeep), |tidy| (tidy, Cause::Changed));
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
            self.actors.rotate(&partition, &tokens);
        }
        dropped
    }
}

fn must_be_cleared((key, state): (&ObjectKey, &ObjectState), safe_time: WallTime) -> bool {
    cleared_at(key, state).is_some_and(|expiry| expiry <= safe_time)
}

fn has_many_runs(state: &ObjectState) -> bool {
    state.entries().len() > LONG_VECTOR
        && state.entries().iter().any(|entry| matches!(entry.cell, Cell::Count(_)))
        || deleted_runs(state).count() > LONG_VECTOR
}

/// Whether a round may make a living row smaller.
pub(super) fn may_be_tidied(state: &ObjectState) -> bool {
    state.vector().len() > LONG_VECTOR || has_many_runs(state)
}

/// Whether an object consists only of tombstones and of values that have expired at this time.
pub(super) fn is_dead(state: &ObjectState, at: WallTime) -> bool {
    state.entries().is_empty() && state.siblings().iter().all(|sibling| sibling.live(at).is_none())
}

#[cfg(test)]
mod tests;
