//! Finds the rows that a collection round may drop or compact (rule 13, collection). All times here are the
//! partition's safe time (rule 25).

use std::collections::BTreeSet;
use std::time::Duration;

use super::expiry::{DueTimes, Expiry, cleared_at, extent_of};
use super::limits::ReplicaLimits;
use super::marks::{Extent, Marks, PassStep};
use super::members::Members;
use crate::encoded::EncodedState;
use crate::identity::ActorId;
use crate::lifecycle::Lifecycles;
use crate::merkle::TreeSum;
use crate::object::{Cell, ObjectKey, ObjectState, StrongState};
use crate::protocol::collect::{Candidate, PRUNE_THRESHOLD};
use crate::protocol::store::Due;
use crate::strong::RETRY_WINDOW;
use crate::time::WallTime;
use crate::token::{Partition, PartitionCount, Token};
use crate::types::{Head, deleted_runs, retention_end};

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

/// How long a strong key's tombstone is kept: the write retry window plus a margin for clock skew.
pub(super) const STRONG_TOMBSTONE_TTL: Duration =
    RETRY_WINDOW.saturating_add(Duration::from_mins(2));

impl Candidates {
    /// Whether a strong key's tombstone is unfenced and old enough to drop. If so, raises `max_version` to
    /// cover it.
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

/// Parameters for one step of the candidate search.
pub(super) struct Search<'a> {
    pub(super) partition: Partition,
    pub(super) safe_time: WallTime,
    /// The actor id under which this replica mints.
    pub(super) live: Option<ActorId>,
    pub(super) lifecycles: &'a Lifecycles,
    pub(super) limits: &'a ReplicaLimits,
}

/// Finds the candidates for collection rounds. Every replica tracks garbage marks, but only a partition's
/// first owner searches them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Collector {
    marks: Marks,
}

impl Collector {
    pub(crate) const fn marks(&self) -> &Marks {
        &self.marks
    }

    pub(super) fn set_owned(&mut self, partitions: PartitionCount, owned: &BTreeSet<Partition>) {
        self.marks.set_owned(partitions, owned);
    }

    /// Schedules rows to be checked for collection.
    pub(super) fn mark(&mut self, key: &ObjectKey, extent: Extent, due: WallTime) {
        self.marks.add(key.token(), extent, due);
    }

    pub(super) fn mark_partition(&mut self, partition: Partition, due: WallTime) {
        self.marks.cover(partition, due);
    }

    /// Starts a pass over the partition's marks that are due by `cutoff`, unless a pass is already running.
    pub(crate) fn start_pass(&mut self, partition: Partition, cutoff: WallTime) {
        self.marks.start_pass(partition, cutoff);
    }

    /// Collapses a partition's marks into one, to save memory while another node leads its collection. If
    /// this node takes over, it has to read the whole partition.
    pub(crate) fn collapse_marks(&mut self, partition: Partition) {
        if let Some(due) = self.marks.first_due(partition) {
            self.marks.cover(partition, due);
        }
    }

    /// Runs one step of a partition's pass. Rows that are not candidates yet are marked again.
    pub(super) fn find_candidates(
        &mut self,
        search: &Search<'_>,
        members: &Members<'_>,
        expiry: &mut Expiry,
    ) -> Candidates {
        let Search { partition, safe_time: wall, live, lifecycles, limits } = *search;
        let mut candidates = Candidates::default();
        let mut step = PassStep::new(std::slice::from_ref(&partition), limits, wall);
        while let Some((key, encoded)) = step.next_row(&mut self.marks, members.rows()) {
            if lifecycles.check(&key).is_err() {
                continue;
            }
            let Ok(state) = encoded.decode() else { continue };
            let is_candidate = if encoded.is_strong() {
                candidates.may_drop_strong(&encoded, wall)
            } else {
                let is_prunable =
                    state.vector().len() > PRUNE_THRESHOLD && state.has_prunable(live);
                has_expired_head(&key, &state, wall)
                    || (is_prunable
                        || has_many_runs(&state)
                        || members.is_garbage(&key, &state, wall))
                        && members.allows_collecting(&key, &state, wall)
            };
            if !is_candidate {
                self.mark_for_later(&key, &encoded, &state, wall, members, expiry);
                continue;
            }
            if key.bucket().is_strong() && !encoded.is_strong() {
                candidates.max_version = candidates.max_version.max(state.legacy_version());
            }
            candidates.items.push(Candidate {
                token: key.token(),
                sum: TreeSum::for_object(&key, encoded.digest()),
            });
            if candidates.items.len() >= limits.candidates {
                break;
            }
        }
        for &(token, due) in &step.skipped {
            if let Due::Collection(at) = due {
                self.marks.add(token, Extent::Leaf, at);
            }
        }
        Candidates { bytes: step.finish(&mut self.marks), ..candidates }
    }

    /// Schedules a row that is not a candidate yet, but will become one over time.
    fn mark_for_later(
        &mut self,
        key: &ObjectKey,
        encoded: &EncodedState,
        state: &ObjectState,
        wall: WallTime,
        members: &Members<'_>,
        expiry: &mut Expiry,
    ) {
        let extent = extent_of(key, state);
        let is_hidden = !state.entries().is_empty() && members.is_invisible(key, state, wall);
        let due = if is_hidden {
            Some(retention_end(state))
        } else {
            DueTimes::for_row(key, encoded, state, wall).collect
        };
        if let Some(due) = due.filter(|due| *due > wall) {
            self.mark(key, extent, due);
        }
        if is_hidden && key.is_member() && state.has_values() {
            // This can happen if a crash lost the mark that was set when the object was deleted.
            expiry.mark(key, extent, wall);
        }
    }

    /// Marks the candidates that a round failed to agree on, so that they are retried.
    pub(crate) fn retry_candidates(&mut self, tokens: &[Token], wall: WallTime) {
        for &token in tokens {
            self.marks.add(token, Extent::Row, wall);
        }
    }
}

/// Loads a candidate's object. Returns `None` if its state doesn't match, another object shares its token, or
/// a related row prevents its collection.
pub(super) fn load_candidate(
    candidate: &Candidate,
    wall: WallTime,
    members: &Members<'_>,
) -> Option<(ObjectKey, EncodedState, ObjectState)> {
    let (key, encoded) = members.rows().sole_object_at(candidate.token)?;
    let state = encoded.decode().ok()?;
    let is_same = TreeSum::for_object(&key, encoded.digest()) == candidate.sum;

    (is_same
        && (has_expired_head(&key, &state, wall) || members.allows_collecting(&key, &state, wall)))
    .then_some((key, encoded, state))
}

pub(super) fn has_expired_head(key: &ObjectKey, state: &ObjectState, safe_time: WallTime) -> bool {
    !key.is_member()
        && cleared_at(&Head::from_state(state), state).is_some_and(|expiry| expiry <= safe_time)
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
