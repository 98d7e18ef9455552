//! Handles damaged objects (rule 19, lost data). Quarantining one also invalidates everything derived from it:
//! its cache entry, its Merkle leaf and the partition's actor id. Healing merges the other owners' states.

use super::changes::WriteCause;
use super::commits::Waiter;
use super::merge::{Durability, MergeError, OnDamage};
use super::quarantine::Damaged;
use super::read::{LoadError, OldState};
use super::{NewState, Replica, Unreadable, decode_record};
use crate::encoded::EncodedState;
use crate::merkle::LeafIndex;
use crate::object::{Content, ObjectKey, StrongState};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::observe::Observation;
use crate::protocol::store::{Batch, Keyspace, ReadStore};
use crate::replica::StoreKey;
use crate::strong::{Change, Condition, Work, Write};
use crate::time::Instant;
use crate::token::Partition;

impl Replica {
    /// Quarantines the damaged objects that scans have met, so that healing them needn't wait for the scrub.
    ///
    /// Returns whether all are now quarantined. If one was readable this time, its scan was incomplete.
    #[inline]
    pub fn quarantine_suspects(&mut self, store: &dyn ReadStore, out: &mut Effects) -> bool {
        let mut are_all_quarantined = true;
        while let Some(store_key) = self.quarantine.suspects.get_mut().pop() {
            if !self.quarantine.contains(&store_key) {
                self.check_object(&store_key, store, out);
                are_all_quarantined &= self.quarantine.contains(&store_key);
            }
        }
        are_all_quarantined
    }

    /// Reads an object from the store, and quarantines it if it is damaged.
    #[cold]
    pub fn check_object(&mut self, store_key: &StoreKey, store: &dyn ReadStore, out: &mut Effects) {
        let partition = self
            .trees
            .partitions()
            .zip(store_key.token())
            .map(|(count, token)| count.partition_of(token));
        if let Some(partition) =
            partition.filter(|partition| self.trees.owned().contains(partition))
            && self.buffer.get(store_key.as_bytes()).is_none()
            && let Err(LoadError::Damaged(damaged)) = self.read_from_store(store_key, store)
        {
            self.quarantine_row(store_key, partition, &damaged, out);
        }
    }

    /// Like [`Self::quarantine_unnamed`], but deletes a row of a dropped bucket, which nobody would heal.
    pub(super) fn quarantine_row(
        &mut self,
        store_key: &StoreKey,
        partition: Partition,
        damaged: &Damaged,
        out: &mut Effects,
    ) {
        self.quarantine_unnamed(store_key, partition, damaged, out);
        if store_key
            .object_key()
            .is_ok_and(|name| name.is_some_and(|name| self.lifecycles.is_dropped(&name)))
        {
            self.quarantine.discard(store_key, &mut self.commits, out);
        }
    }

    /// Quarantines a damaged object.
    pub(super) fn quarantine_object(
        &mut self,
        store_key: &StoreKey,
        key: &ObjectKey,
        damaged: &Damaged,
        out: &mut Effects,
    ) {
        let Some((partition, leaf)) = self.trees.locate(key) else { return };
        self.add_to_quarantine(store_key, Some(key), partition, leaf, damaged, out);
    }

    /// Quarantines an intact object, for tests.
    #[cfg(test)]
    pub(crate) fn inject_damage(&mut self, key: &ObjectKey, out: &mut Effects) {
        let damaged = Damaged("a test says so".to_owned());
        self.quarantine_object(&StoreKey::for_object(key), key, &damaged, out);
    }

    /// Like [`Self::quarantine_object`], for an object whose name may not be known.
    pub(super) fn quarantine_unnamed(
        &mut self,
        store_key: &StoreKey,
        partition: Partition,
        damaged: &Damaged,
        out: &mut Effects,
    ) {
        let (Some(partitions), Some(token)) = (self.trees.partitions(), store_key.token()) else {
            return;
        };
        let leaf = LeafIndex::for_token(partitions, token);
        let name = store_key.object_key().ok().flatten();
        self.add_to_quarantine(store_key, name.as_ref(), partition, leaf, damaged, out);
    }

    fn add_to_quarantine(
        &mut self,
        store_key: &StoreKey,
        name: Option<&ObjectKey>,
        partition: Partition,
        leaf: LeafIndex,
        damaged: &Damaged,
        out: &mut Effects,
    ) {
        self.cache.remove(store_key);
        // The damaged bytes may include a write minted under this id (rule 1), even if the object was already
        // quarantined.
        self.actors.retire(&partition);
        // The leaf's sum is now wrong, even if the object was already quarantined.
        self.invalidate_leaf(store_key, partition, leaf, out);
        self.quarantine.insert(store_key, name, partition, damaged, &mut self.commits, out);
    }

    /// Releases the objects whose damage was a passing I/O error. No other owner may be able to heal them.
    pub fn release_intact(&mut self, now: Instant, store: &dyn ReadStore, out: &mut Effects) {
        for store_key in self.quarantine.take_rereads(now) {
            if self.buffer.get(store_key.as_bytes()).is_none()
                && let Ok(Some(record)) = store.get(Keyspace::Objects, store_key.as_bytes())
                && let Ok((key, state)) = decode_record(&store_key, &record)
                && state.decode().is_ok()
            {
                self.index_released(&key, &state, out);
                self.quarantine.release(&store_key, &mut self.commits, out);
                out.push(Effect::Observe(Observation::DamageHealed { key }));
            }
        }
    }

    /// Adds an object to the key indexes, whose build skips unreadable rows. Must precede its release.
    fn index_released(&mut self, key: &ObjectKey, encoded: &EncodedState, out: &mut Effects) {
        if self.key_indexes.covers(key)
            && !self.lifecycles.is_dropped(key)
            && let Ok(state) = encoded.decode()
        {
            let mut batch = Batch::new();
            self.key_indexes.on_write(key, true, Some((encoded, &state)), &mut batch);
            if !batch.is_empty() {
                self.commits.write(batch, out);
            }
        }
    }

    /// Recomputes the leaves and counts of released objects. After a passing I/O error, a row is readable again without any write
    /// that would put it back into its tree.
    #[inline]
    pub fn restore_released(&mut self, store: &dyn ReadStore, out: &mut Effects) {
        if self.quarantine.released.is_empty() {
            return;
        }
        for store_key in std::mem::take(&mut self.quarantine.released) {
            if let Some((partitions, token)) = self.trees.partitions().zip(store_key.token()) {
                let leaf = LeafIndex::for_token(partitions, token);
                let partition = partitions.partition_of(token);
                self.invalidate_leaf(&store_key, partition, leaf, out);
                let tree = self.trees.get_mut(partition);
                for tree in tree.into_iter().chain(self.scrub.tree_covering(partition, &store_key))
                {
                    tree.forget_bucket_counts();
                }
            }
        }
        self.recompute_dirty_leaves(store);
    }

    pub(super) fn invalidate_leaf(
        &mut self,
        store_key: &StoreKey,
        partition: Partition,
        leaf: LeafIndex,
        out: &mut Effects,
    ) {
        let tree = self.trees.get_mut(partition);
        for tree in tree.into_iter().chain(self.scrub.tree_covering(partition, store_key)) {
            tree.mark_dirty(leaf);
        }
        let mut snapshot_batch = Batch::new();
        self.trees.invalidate_snapshot(partition, &mut snapshot_batch);
        if !snapshot_batch.is_empty() {
            self.commits.write(snapshot_batch, out);
        }
    }

    /// Heals a damaged object by merging the other owners' states with any local writes since it was
    /// quarantined. `waiter` is notified when the result is on disk, unless it is there already.
    pub fn heal(
        &mut self,
        key: &ObjectKey,
        theirs: Option<&EncodedState>,
        waiter: Waiter,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Durability, MergeError> {
        let store_key = StoreKey::for_object(key);
        if !self.quarantine.contains(&store_key) {
            return Ok(Durability::OnDisk);
        }
        match theirs {
            Some(state) => drop(self.merge_state(key, state, OnDamage::Overwrite, store, out)?),
            None => self.drop_damaged(&store_key, key, store, out)?,
        }
        if self.key_indexes.covers(key)
            && let OldState::State(state) = self
                .load_full_for_write(&store_key, key, store, out)
                .map_err(MergeError::Unreadable)?
        {
            self.index_released(key, &state, out);
        }
        if self.quarantine.is_newly_damaged(&store_key) {
            let message = "the data written since it was quarantined is damaged too";
            return Err(MergeError::Unreadable(Unreadable(message.to_owned())));
        }
        let ticket = self.quarantine.release(&store_key, &mut self.commits, out);
        self.commits.wait(ticket, waiter);
        out.push(Effect::Observe(Observation::DamageHealed { key: key.clone() }));
        Ok(Durability::Pending)
    }

    /// Deletes a damaged object that no other owner has seen, unless it has been rewritten locally since it
    /// was quarantined.
    fn drop_damaged(
        &mut self,
        store_key: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(), MergeError> {
        let before =
            self.load_full_for_write(store_key, key, store, out).map_err(MergeError::Unreadable)?;
        if matches!(before, OldState::Unknown) {
            self.write_state(key, &before, None, WriteCause::Changed, out);
        }
        Ok(())
    }

    /// Whether an object is quarantined, and has no other owner to heal it.
    pub fn is_lost(&self, key: &ObjectKey) -> bool {
        self.quarantine.contains(key.store_key())
            && self
                .trees
                .locate(key)
                .is_some_and(|(partition, _)| self.quarantine.may_have_lost(partition))
    }

    /// Fails if an object is lost.
    pub fn check_not_lost(&self, key: &ObjectKey) -> Result<(), Unreadable> {
        if self.is_lost(key) { Err(Unreadable::lost(key)) } else { Ok(()) }
    }

    /// Admits a request for a strong key. If the key is lost, only an unconditional put or delete may
    /// proceed. A put's value becomes the key's initial state, so that the key never appears absent before
    /// Paxos chooses the write. Versions don't repeat, because the acceptor stores its promises separately
    /// from the key.
    pub fn admit_strong(
        &mut self,
        key: &ObjectKey,
        work: &Work,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(), Unreadable> {
        let Err(error) = self.check_not_lost(key) else { return Ok(()) };
        let Work::Write(Write { condition: Condition::None, fence: None, change, .. }) = work
        else {
            return Err(error);
        };
        let initial = match change {
            Change::Put(value) => {
                let state = StrongState {
                    content: Content::Value(value.clone()),
                    ..StrongState::default()
                };
                Some((EncodedState::from_bytes(state.encode()), state.as_object()))
            }
            Change::Delete => None,
            Change::Add { .. } | Change::Append(_) | Change::Expire(_) => return Err(error),
        };
        let store_key = StoreKey::for_object(key);
        let before = self.load_for_write(&store_key, key, store, out)?;
        let after = initial.as_ref().map(|(encoded, state)| NewState::new(encoded, state));
        self.write_state(key, &before, after, WriteCause::Changed, out);
        self.quarantine.release(&store_key, &mut self.commits, out);
        Ok(())
    }
}
