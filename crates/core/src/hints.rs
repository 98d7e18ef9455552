//! Hinted handoff: stores writes on behalf of unreachable primaries (section 4.6 of the paper; safety rule
//! 11).
//!
//! A hint is the whole state of an object, stored on disk for an unreachable primary, the hint's *owner*. It
//! counts towards W, and serves reads until the owner is back and the hint can be delivered. It is deleted
//! only after the owner has acknowledged that the state is on disk, and only if the hint has not changed
//! since it was sent. When hint storage is full, new hints are refused. Existing hints are never dropped,
//! since their writes may have been acknowledged.
//!
//! If no primary is reachable, a put is minted into a hint. Each hint has its own actor id, which is retired
//! when the hint is deleted (rule 1, actor ids). A single id for the whole node would outlive a deleted hint
//! and keep minting, and a later merge would treat the forgotten dots as seen.

mod index;
mod minting;
mod record;
mod store;

use std::collections::BTreeMap;

use index::HintIndex;
pub use record::{Hint, HintKey};
pub use store::HintPage;
use store::StoredHints;
pub(crate) use store::{warm_count, warm_page};

use crate::collections::KeyHasher;
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::{ObjectDigest, ObjectKey, ObjectState};
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::observe::Observation;
use crate::protocol::store::ReadStore;
use crate::random::Random;
use crate::replica::Buffer;
use crate::replica::{Actors, CommitQueue, Durability, MergeError, Unreadable, Waiter};
use crate::time::WallTime;
use crate::token::{Partition, PartitionCount};

/// Limits on a shard's hint storage. Beyond them, new hints are refused. Existing hints are never dropped,
/// since their writes may have been acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintLimits {
    /// The maximum total size of the states.
    pub bytes: u64,
    pub objects: u64,
}

impl Default for HintLimits {
    fn default() -> Self {
        Self { bytes: 4 << 30, objects: 4_000_000 }
    }
}

/// The hints that one shard keeps.
#[derive(Clone, Debug)]
pub struct Hints {
    limits: HintLimits,
    pub(crate) stored: StoredHints,
    pub(crate) index: HintIndex,
    /// Each hint has its own actor id.
    actors: Actors<HintKey>,
}

/// Why a hint was refused. Nothing was stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HintError {
    /// Hint storage is full.
    Full,
    /// The received state or the stored hint can't be read.
    Unmergeable(MergeError),
}

/// A state to store as a hint.
#[derive(Debug)]
pub struct NewHint<'a> {
    pub owner: NodeId,
    pub key: &'a ObjectKey,
    pub partition: Partition,
    /// The object's whole state.
    pub state: &'a EncodedState,
}

/// The parts of a shard that are needed to store a hint.
pub struct HintWriter<'a> {
    pub wall: WallTime,
    /// Orders the shard's write batches.
    pub commits: &'a mut CommitQueue,
    pub store: &'a dyn ReadStore,
    pub out: &'a mut Effects,
}

impl Hints {
    /// Creates the hint state for a starting shard. Hints already on disk are counted later.
    pub fn new(random: Random, limits: HintLimits) -> Self {
        Self {
            limits,
            stored: StoredHints { unsynced: Buffer::new(KeyHasher::new(&random)) },
            index: HintIndex::default(),
            actors: Actors::new(random),
        }
    }

    /// The average size of a hint.
    pub fn average_bytes(&self) -> u64 {
        let total = self.index.total();
        total.bytes.checked_div(total.objects).unwrap_or(0)
    }

    /// Stores a hint, merging it with any existing one. If the result is not yet on disk, `waiter` is
    /// notified once it is.
    pub fn insert(
        &mut self,
        new_hint: &NewHint<'_>,
        waiter: Waiter,
        writer: &mut HintWriter<'_>,
    ) -> Result<Durability, HintError> {
        let Some(ticket) = self.insert_row(new_hint, writer)? else {
            return Ok(Durability::OnDisk);
        };
        writer.commits.wait(ticket, waiter);
        Ok(Durability::Pending)
    }

    /// Like [`Self::insert`], but returns the ticket of the batch that writes the result, unless that is on disk.
    pub(crate) fn insert_row(
        &mut self,
        new_hint: &NewHint<'_>,
        writer: &mut HintWriter<'_>,
    ) -> Result<Option<Ticket>, HintError> {
        let existing =
            self.existing_hint(new_hint, writer.store).map_err(HintError::Unmergeable)?;
        if existing.is_none() && self.is_full(new_hint.state) {
            return Err(HintError::Full);
        }
        self.merge_and_put(new_hint, existing, writer.wall, writer).map_err(HintError::Unmergeable)
    }

    /// Replaces a hint whose owner has left the partition with one hint for each of `owners` (safety rule 17,
    /// moving partitions).
    ///
    /// A single new owner would not be enough: if the write was acknowledged with this copy and one other,
    /// both could end up on the same node. The limits do not apply, since the hint was already accepted. The
    /// new hints reach disk before the old one is deleted.
    pub fn readdress(
        &mut self,
        hint: &Hint,
        owners: &[NodeId],
        partition: Partition,
        writer: &mut HintWriter<'_>,
    ) -> Result<(), MergeError> {
        for &owner in owners {
            let (key, state) = (&hint.key, &hint.state);
            let new_hint = NewHint { owner, key, partition, state };
            let existing = self.existing_hint(&new_hint, writer.store)?;
            self.merge_and_put(&new_hint, existing, hint.stored_at, writer)?;
        }
        self.remove(hint, partition, writer);
        Ok(())
    }

    fn existing_hint(
        &self,
        new_hint: &NewHint<'_>,
        store: &dyn ReadStore,
    ) -> Result<Option<Hint>, MergeError> {
        let hint_key = HintKey::new(new_hint.owner, new_hint.key);
        self.stored.get(&hint_key, store).map_err(MergeError::Unreadable)
    }

    /// Merges a state with the owner's `existing` hint, if any. Returns the ticket of the batch that writes
    /// the result, or `None` if it is already on disk.
    fn merge_and_put(
        &mut self,
        new_hint: &NewHint<'_>,
        existing: Option<Hint>,
        stored_at: WallTime,
        writer: &mut HintWriter<'_>,
    ) -> Result<Option<Ticket>, MergeError> {
        let hint_key = HintKey::new(new_hint.owner, new_hint.key);
        let undecodable = |_| MergeError::Undecodable;
        let theirs = new_hint.state.decode().map_err(undecodable)?;
        let (state, stored_at) = match &existing {
            None => (new_hint.state.clone(), stored_at),
            Some(hint) => {
                let ours = hint.state.decode().map_err(undecodable)?;
                let merged = EncodedState::from_state(&ours.merge(theirs));
                if merged == hint.state {
                    return Ok(self.stored.unsynced.ticket(hint_key.as_bytes()));
                }
                (merged, hint.stored_at.min(stored_at))
            }
        };
        let (owner, key) = (new_hint.owner, new_hint.key.clone());
        let hint = Hint { owner, key, state, stored_at };
        Ok(Some(self.put(hint_key, new_hint.partition, hint, existing.as_ref(), writer)))
    }

    fn is_full(&self, state: &EncodedState) -> bool {
        let total = self.index.total();
        total.objects >= self.limits.objects
            || total.bytes + state.as_bytes().len() as u64 > self.limits.bytes
    }

    fn put(
        &mut self,
        hint_key: HintKey,
        partition: Partition,
        hint: Hint,
        before: Option<&Hint>,
        writer: &mut HintWriter<'_>,
    ) -> Ticket {
        self.index.update(partition, &hint_key, before, Some(&hint));
        let (key, owner) = (hint.key.clone(), hint.owner);
        writer.out.push(Effect::Observe(Observation::HintStored { key, owner }));
        self.stored.write(&hint_key, Some(hint), writer.commits, writer.out)
    }

    /// Deletes a hint and retires its actor id (rule 1).
    pub fn remove(&mut self, hint: &Hint, partition: Partition, writer: &mut HintWriter<'_>) {
        let hint_key = HintKey::new(hint.owner, &hint.key);
        self.index.update(partition, &hint_key, Some(hint), None);
        self.actors.retire(&hint_key);
        self.stored.write(&hint_key, None, writer.commits, writer.out);
    }

    /// Deletes a damaged hint. Its size is unknown, so its partition must be counted again.
    pub fn remove_damaged(
        &mut self,
        hint_key: &HintKey,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        self.actors.retire(hint_key);
        self.stored.write(hint_key, None, commits, out);
    }

    /// Reads and merges all hints for an object. Fails if any of them is damaged, since the result would be
    /// incomplete (safety rule 19, lost data).
    pub fn read(
        &self,
        key: &ObjectKey,
        store: &dyn ReadStore,
    ) -> Result<Option<EncodedState>, Unreadable> {
        let mut merged: Option<ObjectState> = None;
        for hint in self.stored.for_token(key.token(), store)? {
            if hint.key != *key {
                continue;
            }
            let state = hint.state.decode().map_err(Unreadable::from_error)?;
            merged = Some(match merged {
                None => state,
                Some(previous) => previous.merge(state),
            });
        }
        Ok(merged.map(|state| EncodedState::from_state(&state)))
    }

    /// The hints for an object, by owner.
    pub fn by_owner(
        &self,
        key: &ObjectKey,
        store: &dyn ReadStore,
    ) -> Result<BTreeMap<NodeId, EncodedState>, Unreadable> {
        let hints = self.stored.for_token(key.token(), store)?.into_iter();
        let hints = hints.filter(|hint| hint.key == *key);
        Ok(hints.map(|hint| (hint.owner, hint.state)).collect())
    }

    /// Deletes a hint that the owner has acknowledged, unless it no longer has the `digest` that was sent.
    /// Returns whether it was deleted. It counts as gone only when the deletion is on disk.
    pub fn remove_delivered(
        &mut self,
        owner: NodeId,
        key: &ObjectKey,
        partition: Partition,
        digest: ObjectDigest,
        writer: &mut HintWriter<'_>,
    ) -> bool {
        let hint_key = HintKey::new(owner, key);
        let Ok(Some(hint)) = self.stored.get(&hint_key, writer.store) else { return false };
        if hint.state.digest() != digest {
            return false;
        }
        self.remove(&hint, partition, writer);
        let key = key.clone();
        writer.out.push(Effect::Observe(Observation::HintDelivered { key, owner }));
        true
    }

    /// Whether this node may have a hint for the partition. This includes unsynced hints, hints whose
    /// deletion is unsynced, and hints not yet counted after startup.
    pub fn may_hold(&self, partitions: PartitionCount, partition: Partition) -> bool {
        let range = HintKey::range(partitions.range_of(partition), None);
        !self.index.is_counted(partition)
            || self.index.holds(partition)
            || self.stored.unsynced.range(&range).next().is_some()
    }

    /// Counts up to `limit` more of the hints that a partition had when the node started, and returns them.
    pub fn count(
        &mut self,
        partitions: PartitionCount,
        partition: Partition,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<HintPage, Unreadable> {
        let range = partitions.range_of(partition);
        let page = self.stored.page(range, self.index.cursor(partition), limit, store)?;
        self.index.count(partition, &page);
        Ok(page)
    }
}

#[cfg(test)]
mod tests;
