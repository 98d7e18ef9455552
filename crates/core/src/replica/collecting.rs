//! The replica side of collection: finds candidates, reports which of them it has, and drops those that all
//! owners agreed on (rule 13, collection). All times here are the partition's safe time (rule 25).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use super::expiry::{DueTimes, cleared_at, extent_of};
use super::marks::{Extent, GcTask};
use super::trees::OldState;
use super::{NewState, Replica, StoreKey, WriteCause};
use crate::encoded::EncodedState;
use crate::identity::ActorId;
use crate::merkle::TreeSum;
use crate::object::{Cell, Content, ObjectKey, ObjectState, StrongState};
use crate::protocol::collect::{Candidate, CollectRound, DropCounts, PRUNE_THRESHOLD};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::ReadStore;
use crate::strong::RETRY_WINDOW;
use crate::time::WallTime;
use crate::token::{Partition, Token};
use crate::types::{compact_row, deleted_runs, retention_end, without_expired};

/// This replica's response when it agrees to a round.
#[derive(Clone, Debug)]
pub struct Agreement {
    /// For each candidate, whether it is on disk here in the same state.
    pub matches: Vec<bool>,
    /// The actor id under which this replica mints.
    pub live: Option<ActorId>,
    /// Earlier actor ids under which the replica still mints some matching candidates, by candidate index.
    pub pinned: BTreeMap<u32, ActorId>,
    /// The batch that writes the agreement.
    pub ticket: Ticket,
}

/// A batch of objects that may be collected.
#[derive(Clone, Debug, Default)]
pub struct Candidates {
    pub items: Vec<Candidate>,
    /// How many bytes were read.
    pub bytes: u64,
    /// The highest ballot round or version among the strong keys. The collection round must exceed it to keep
    /// their versions monotonic.
    pub max_version: u64,
}

/// Maximum number of pinned ids per agreement, since a round's message holds only 256 live ids. Further rows
/// wait for the next round.
const MAX_PINNED_IDS: usize = 8;

/// How long a strong key's tombstone is kept: the write retry window plus a margin for clock skew.
pub(super) const STRONG_TOMBSTONE_TTL: Duration =
    RETRY_WINDOW.saturating_add(Duration::from_mins(2));

impl Candidates {
    /// Whether a strong key was deleted long enough ago.
    fn may_drop_strong(&mut self, encoded: &EncodedState, wall: WallTime) -> bool {
        let Ok(state) = StrongState::decode(encoded.as_bytes()) else { return false };
        // Dropping the fence would let a lower fencing token be accepted again.
        let has_fence = state.fence > 0;
        let is_old = state.written_at.after(STRONG_TOMBSTONE_TTL) <= wall;
        let may_drop = state.value().is_none() && is_old && !has_fence;
        if may_drop {
            self.max_version = self.max_version.max(state.ballot.round).max(state.version);
        }
        may_drop
    }
}

impl Replica {
    /// Runs one step of a partition's pass. Returns the rows that consist only of tombstones and expired
    /// values, or that can be compacted.
    pub fn find_candidates(
        &mut self,
        wall: WallTime,
        partition: Partition,
        store: &dyn ReadStore,
    ) -> Candidates {
        let (mut candidates, live) = (Candidates::default(), self.actors.get(&partition));
        let bytes =
            self.visit_marked((GcTask::Collect, &[partition]), store, |replica, key, encoded| {
                let Ok(state) = encoded.decode() else { return ControlFlow::Continue(()) };
                let is_candidate = if encoded.is_strong() {
                    candidates.may_drop_strong(&encoded, wall)
                } else {
                    let is_prunable =
                        state.vector().len() > PRUNE_THRESHOLD && state.has_prunable(live);
                    must_be_cleared(&key, &state, wall)
                        || (is_prunable
                            || has_many_runs(&state)
                            || replica.is_garbage(&key, &state, wall, store))
                            && replica.allows_collecting(&key, &state, wall, store)
                };
                if !is_candidate {
                    replica.mark_for_later(&key, &encoded, &state, wall, store);
                    return ControlFlow::Continue(());
                }
                if key.bucket().is_strong() && !encoded.is_strong() {
                    candidates.max_version = candidates.max_version.max(state.legacy_version());
                }
                candidates.items.push(Candidate {
                    token: key.token(),
                    sum: TreeSum::for_object(&key, encoded.digest()),
                });
                if candidates.items.len() < replica.limits.candidates {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            });
        Candidates { bytes, ..candidates }
    }

    /// Schedules a row that is not a candidate yet, but will become one over time.
    fn mark_for_later(
        &mut self,
        key: &ObjectKey,
        encoded: &EncodedState,
        state: &ObjectState,
        wall: WallTime,
        store: &dyn ReadStore,
    ) {
        let extent = extent_of(key, state);
        let is_hidden = !state.entries().is_empty() && self.is_invisible(key, state, wall, store);
        let due = if is_hidden {
            Some(retention_end(state))
        } else {
            DueTimes::for_row(key, encoded, state, wall).collect
        };
        if let Some(due) = due.filter(|due| *due > wall) {
            self.add_mark(GcTask::Collect, key, extent, due);
        }
        if is_hidden && key.is_member() && state.has_values() {
            // This can happen if a crash lost the mark that was set when the object was deleted.
            self.add_mark(GcTask::Expire, key, extent, wall);
        }
    }

    /// Marks the candidates that a round failed to agree on, so that they are retried.
    pub fn retry_candidates(&mut self, tokens: &[Token], wall: WallTime) {
        for &token in tokens {
            self.mark_token(GcTask::Collect, token, Extent::Row, wall);
        }
    }

    /// Advances to a round, and reports which candidates are on disk here in the same state. Returns `None`
    /// if this replica can't agree.
    pub fn agree(
        &mut self,
        wall: WallTime,
        partition: Partition,
        round: CollectRound,
        candidates: &[Candidate],
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<Agreement> {
        let can_agree = self.rounds.is_known(partition)
            && round > self.rounds.get(partition)
            && self.quarantined_count(partition) == 0;
        if !can_agree {
            return None;
        }
        let partitions = self.trees.partitions?;
        let is_match = |candidate: &Candidate| {
            partitions.partition_of(candidate.token) == partition
                && self.load_candidate(candidate, wall, store).is_some_and(|(key, ..)| {
                    self.buffer.get(StoreKey::for_object(&key).as_bytes()).is_none()
                })
        };
        let mut matches: Vec<bool> = candidates.iter().map(is_match).collect();
        let mut pinned = BTreeMap::new();
        for ((index, candidate), is_same) in (0..).zip(candidates).zip(&mut matches) {
            if let Some(actor) = self.actors.pinned(&partition, candidate.token) {
                *is_same &=
                    pinned.values().any(|other| *other == actor) || pinned.len() < MAX_PINNED_IDS;
                pinned.extend(is_same.then_some((index, actor)));
            }
        }
        let live = self.actors.get(&partition);
        let ticket = self.agree_to_round(partition, round, out);
        Some(Agreement { matches, live, pinned, ticket })
    }

    /// Loads a candidate's object if its state matches, no other object has its token, and its related rows
    /// allow collecting it.
    fn load_candidate(
        &self,
        candidate: &Candidate,
        wall: WallTime,
        store: &dyn ReadStore,
    ) -> Option<(ObjectKey, EncodedState, ObjectState)> {
        let (key, encoded) = self.sole_object_at(candidate.token, store)?;
        let state = encoded.decode().ok()?;
        let is_same = TreeSum::for_object(&key, encoded.digest()) == candidate.sum;

        (is_same
            && (must_be_cleared(&key, &state, wall)
                || self.allows_collecting(&key, &state, wall, store)))
        .then_some((key, encoded, state))
    }

    pub(super) fn sole_object_at(
        &self,
        token: Token,
        store: &dyn ReadStore,
    ) -> Option<(ObjectKey, EncodedState)> {
        let mut rows =
            self.scan_rows(&StoreKey::range(token, token), 2, store).ok()?.rows.into_iter();
        let object = rows.next()?.object.ok()?;
        rows.next().is_none().then_some(object)
    }

    /// Drops or prunes the agreed objects, if their state is unchanged. A value that has not expired by this
    /// replica's safe time is kept: the other owners get it back, still expired, and a later round drops it
    /// everywhere. The round's leader also compacts typed rows and deletes their expired values.
    pub fn drop_collected(
        &mut self,
        wall: WallTime,
        partition: Partition,
        is_leader: bool,
        candidates: &[Candidate],
        live: &BTreeSet<ActorId>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> DropCounts {
        let (mut dropped, mut tokens) = (DropCounts::default(), Vec::new());
        for candidate in candidates {
            let Some((key, encoded, state)) = self.load_candidate(candidate, wall, store) else {
                continue;
            };
            let before = OldState::State(encoded.clone());
            if encoded.is_strong()
                && state.siblings().iter().any(|sibling| sibling.content != Content::Tombstone)
            {
                // Only the local clock considers the value expired.
                continue;
            }
            // A head must outlive its members, so it first gets the floor that deletes them.
            let has_expired = must_be_cleared(&key, &state, wall);
            if !has_expired && self.is_garbage(&key, &state, wall, store) {
                self.write_state(&key, &before, None, WriteCause::Changed, out);
                dropped.tombstones += 1;
                tokens.push(candidate.token);
                if key.is_member() {
                    // The head may be collectable now that this member is gone.
                    self.add_mark(GcTask::Collect, &key.head(), Extent::Row, wall);
                }
                continue;
            }
            let (state, floor) = (state.pruned(live), self.floor_of(&key, store));
            let mint = || self.actors.mint(&partition);
            let compacted = match (is_leader, has_expired) {
                (false, _) => None,
                (true, false) => compact_row(&state, floor, wall, live, mint),
                (true, true) => Some(without_expired(state.clone(), wall, mint)),
            };
            let (state, cause) = compacted.map_or((state, WriteCause::Maintenance), |compacted| {
                (compacted, WriteCause::Changed)
            });
            let pruned = EncodedState::from_state(&state);
            if pruned != encoded {
                self.write_state(&key, &before, Some(NewState::new(&pruned, &state)), cause, out);
                dropped.pruned += 1;
            }
        }
        if let Some(tree) = self.trees.by_partition.get_mut(&partition) {
            tree.stats.tombstones =
                tree.stats.tombstones.saturating_sub(u64::from(dropped.tombstones));
            if tree.stats.tombstones == 0 {
                tree.stats.oldest_tombstone = None;
            }
        }
        if dropped.tombstones > 0 {
            // Some of the dropped writes may have been minted here (rule 1).
            self.actors.rotate(&partition, &tokens);
        }
        dropped
    }
}

fn must_be_cleared(key: &ObjectKey, state: &ObjectState, safe_time: WallTime) -> bool {
    cleared_at(key, state).is_some_and(|expiry| expiry <= safe_time)
}

fn has_many_runs(state: &ObjectState) -> bool {
    state.entries().len() > PRUNE_THRESHOLD
        && state.entries().iter().any(|entry| matches!(entry.cell, Cell::Count(_)))
        || deleted_runs(state).count() > PRUNE_THRESHOLD
}

/// Whether a round could shrink a live row.
pub(super) fn is_compactable(state: &ObjectState) -> bool {
    state.vector().len() > PRUNE_THRESHOLD || has_many_runs(state)
}

/// Whether an object consists only of tombstones and of values that have expired at this time.
pub(super) fn is_dead(state: &ObjectState, at: WallTime) -> bool {
    state.entries().is_empty() && state.siblings().iter().all(|sibling| sibling.live(at).is_none())
}

#[cfg(test)]
mod tests;
