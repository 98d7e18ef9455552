//! The quarantine: damaged objects are set aside. They are not served or sent to others until the states of
//! peers have replaced them.
//!
//! A damaged object accepts writes and merges as if it were absent. Something that was minted here may be
//! lost, so the partition's actor id is retired at once (rule 1, actor ids). Reads are not answered until
//! the object is healed, because acknowledged writes may be missing (rule 19, lost data; the trap "damaged
//! objects"). The mark is on disk, so a restart does not forget it.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::rows::Damaged;
use super::salvage::Ownership;
use super::trees::Before;
use super::{
    Cause, Durability, MergeError, Replica, StoreKey, Unreadable, Waiter, decode_record,
    delete_snapshot,
};
use crate::encoded::EncodedState;
use crate::merkle::LeafIndex;
use crate::object::fields::{Reader, put_bytes, put_name};
use crate::object::{ObjectKey, ObjectState};
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::observe::Observation;
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError};
use crate::time::{Deadline, Instant};
use crate::token::{Partition, Token};

const PREFIX: &[u8] = b"quarantine/";

/// The objects that are set aside. If the record does not contain an object's name, the name is learned
/// from the next read or write.
#[derive(Clone, Debug, Default)]
pub(super) struct Quarantine {
    objects: BTreeMap<StoreKey, SetAside>,
    found: u64,
    healed: u64,
}

#[derive(Clone, Debug)]
struct SetAside {
    partition: Partition,
    name: Option<ObjectKey>,
    /// When the object may be healed; none until somebody first asks.
    healable_from: Option<Instant>,
    /// Whether the object was written since it was set aside. Further damage would then lose these writes
    /// as well.
    is_written: bool,
    /// Whether what was written is a whole value. A typed change is only a part of one.
    is_replaced: bool,
}

impl SetAside {
    fn new(partition: Partition, name: Option<ObjectKey>) -> Self {
        Self { partition, name, healable_from: None, is_written: false, is_replaced: false }
    }
}

impl Quarantine {
    pub(super) fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    pub(super) fn holds(&self, at: &StoreKey) -> bool {
        !self.objects.is_empty() && self.objects.contains_key(at)
    }

    pub(super) fn holds_any_in(&self, range: &KeyRange) -> bool {
        self.within(range).next().is_some()
    }

    pub(super) fn within(&self, range: &KeyRange) -> impl Iterator<Item = &StoreKey> + use<'_> {
        let (from, range) = (StoreKey::from_bytes(range.from.clone()), range.clone());
        let later = self.objects.range(from..).map(|(at, _)| at);
        later.take_while(move |at| range.contains(at.as_bytes()))
    }

    /// Records that an object was written. It may or may not be set aside.
    pub(super) fn written(&mut self, at: &StoreKey, state: &ObjectState) {
        if let Some(aside) = self.objects.get_mut(at) {
            (aside.is_written, aside.is_replaced) = (true, state.entries().is_empty());
        }
    }

    /// Removes the objects of a partition that was handed over, and returns their keys.
    pub(super) fn give_up(&mut self, partition: Partition) -> Vec<StoreKey> {
        let of_partition = self.objects.extract_if(.., |_, aside| aside.partition == partition);
        of_partition.map(|(at, _)| at).collect()
    }
}

/// The key in [`Keyspace::Meta`] of the mark that an object is set aside.
pub fn quarantine_row(at: &StoreKey) -> Bytes {
    let mut row = BytesMut::with_capacity(PREFIX.len() + 32);
    row.put_slice(PREFIX);
    row.put_slice(&at.as_bytes()[..at.as_bytes().len().min(16)]);
    row.put_slice(&blake3::hash(at.as_bytes()).as_bytes()[..16]);
    row.freeze()
}

fn row_value(at: &StoreKey, name: Option<&ObjectKey>) -> Bytes {
    let mut row = BytesMut::new();
    put_bytes(&mut row, at.as_bytes());
    if let Some(name) = name {
        put_name(&mut row, name);
    }
    row.freeze()
}

fn decode_row(value: &Bytes) -> Option<(StoreKey, Option<ObjectKey>)> {
    let mut reader = Reader::new(value.clone());
    let at = StoreKey::from_bytes(reader.bytes().ok()?);
    Some((at, reader.name().ok()))
}

/// Sets an object aside whose value a salvage could not copy. Returns its name, for the log.
pub fn mark_set_aside(batch: &mut Batch, at: &StoreKey) -> String {
    let name = at.spelled().ok().flatten();
    batch.put(Keyspace::Meta, quarantine_row(at), row_value(at, name.as_ref()));
    describe(at, name.as_ref())
}

/// Gives up the objects that a stopped node has set aside and that no other owner can heal. What was written to them
/// since is kept. Returns their names.
pub fn drop_set_aside(
    store: &dyn ReadStore,
    ownership: Ownership<'_>,
    batch: &mut Batch,
) -> Result<Vec<String>, StoreError> {
    let mut dropped = Vec::new();
    for row in store.scan(Keyspace::Meta, &KeyRange::of_prefix(PREFIX), usize::MAX)? {
        let Some((at, name)) = decode_row(&row.value?) else { continue };
        let partition = at.token().map(|token| ownership.ring.partition_of(token));
        let Some(partition) = partition.filter(|it| ownership.is_sole(*it)) else { continue };
        if written_since(&at, store).is_none() {
            batch.delete(Keyspace::Objects, at.as_bytes().clone());
        }
        batch.delete(Keyspace::Meta, row.key);
        delete_snapshot(batch, partition);
        dropped.push(describe(&at, name.as_ref()));
    }
    Ok(dropped)
}

fn describe(at: &StoreKey, name: Option<&ObjectKey>) -> String {
    name.map_or_else(|| format!("{at:?}"), ObjectKey::to_string)
}

/// What was written to an object since it was set aside, as far as the store has it.
fn written_since(at: &StoreKey, store: &dyn ReadStore) -> Option<EncodedState> {
    let record = store.get(Keyspace::Objects, at.as_bytes()).ok()??;
    decode_record(at, &record).ok().map(|(_, state)| state)
}

impl Replica {
    /// Reads which objects were set aside before the node restarted.
    pub fn load_quarantine(&mut self, store: &dyn ReadStore) -> Result<(), Unreadable> {
        let rows = store.scan(Keyspace::Meta, &KeyRange::of_prefix(PREFIX), usize::MAX);
        let Some(partitions) = self.trees.partitions else { return Ok(()) };
        for row in rows.map_err(Unreadable::because)? {
            let value = row.value.map_err(Unreadable::because)?;
            let Some((at, name)) = decode_row(&value) else { continue };
            let Some(token) = at.token() else { continue };
            let partition = partitions.partition_of(token);
            let mut aside = SetAside::new(partition, name);
            if let Some(written) = written_since(&at, store) {
                aside.is_written = true;
                aside.is_replaced = written.decode().is_ok_and(|state| state.entries().is_empty());
            }
            self.quarantine.objects.insert(at, aside);
        }
        Ok(())
    }

    /// The objects of a partition that may be healed now and whose names are known.
    ///
    /// Each object first waits for the longest deadline of a request (rule 19, lost data). This replica may
    /// have acknowledged the lost data to a coordinator that still waits for other replicas. Until then, it
    /// is possible that no other owner has the data.
    pub fn healable(
        &mut self,
        partition: Partition,
        now: Instant,
    ) -> impl Iterator<Item = &ObjectKey> {
        let is_sole = self.sole.contains(&partition);
        let first = self.range_of(partition).map(|range| range.from).unwrap_or_default();
        let later = self.quarantine.objects.range_mut(StoreKey::from_bytes(first)..);
        let set_aside = later.map(|(_, it)| it).take_while(move |it| it.partition == partition);
        set_aside.filter_map(move |object| {
            let from = object.healable_from.get_or_insert(now.after(Deadline::MAX_TIMEOUT));
            object.name.as_ref().filter(|_| *from <= now && (object.is_replaced || !is_sole))
        })
    }

    /// Whether an object that is set aside was replaced by a whole value since.
    pub fn was_replaced(&self, key: &ObjectKey) -> bool {
        let aside = self.quarantine.objects.get(&StoreKey::of(key));
        aside.is_some_and(|aside| aside.is_replaced)
    }

    /// The objects of a partition that are set aside.
    pub(super) fn set_aside_in(&self, partition: Partition) -> impl Iterator<Item = &StoreKey> {
        let range = self.range_of(partition);
        range.into_iter().flat_map(|range| self.quarantine.within(&range))
    }

    /// The keys of a partition; none if nothing is set aside, which saves the allocation.
    fn range_of(&self, partition: Partition) -> Option<KeyRange> {
        let partitions = self.trees.partitions.filter(|_| !self.quarantine.is_empty())?;
        Some(StoreKey::range_after(partitions, partition, None))
    }

    /// How many objects of a partition are set aside.
    pub fn quarantined_count(&self, partition: Partition) -> usize {
        self.set_aside_in(partition).count()
    }

    /// Whether any object with this token is set aside.
    pub fn sets_aside_at(&self, token: Token) -> bool {
        self.quarantine.objects.keys().any(|at| at.token() == Some(token))
    }

    /// How many damaged objects were found since the node started, and how many of them were healed.
    pub fn damage(&self) -> (u64, u64) {
        (self.quarantine.found, self.quarantine.healed)
    }

    /// Learns the name of an object that is set aside from a read or a write. An object without a name
    /// can't be healed.
    pub(super) fn learn_name(&mut self, at: &StoreKey, key: &ObjectKey, out: &mut Effects) {
        if !self.quarantine.holds(at) {
            return;
        }
        let Some(aside) = self.quarantine.objects.get_mut(at) else { return };
        if aside.name.is_some() {
            return;
        }
        aside.name = Some(key.clone());
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, quarantine_row(at), row_value(at, Some(key)));
        self.commits.write(batch, out);
    }

    /// Sets an object aside that was found damaged.
    pub(super) fn set_aside(
        &mut self,
        at: &StoreKey,
        key: &ObjectKey,
        damaged: &Damaged,
        out: &mut Effects,
    ) {
        let Some((partition, leaf)) = self.trees.place_of(key) else { return };
        self.mark(at, Some(key), (partition, leaf), damaged, out);
    }

    /// Sets an intact object aside, for tests.
    #[cfg(test)]
    pub(crate) fn pretend_damaged(&mut self, key: &ObjectKey, out: &mut Effects) {
        let damaged = Damaged("a test says so".to_owned());
        self.set_aside(&StoreKey::of(key), key, &damaged, out);
    }

    /// Like [`Self::set_aside`], for an object whose name may not be known.
    pub(super) fn set_aside_unnamed(
        &mut self,
        at: &StoreKey,
        partition: Partition,
        damaged: &Damaged,
        out: &mut Effects,
    ) {
        let (Some(partitions), Some(token)) = (self.trees.partitions, at.token()) else { return };
        let leaf = LeafIndex::of(partitions, token);
        let name = at.spelled().ok().flatten();
        self.mark(at, name.as_ref(), (partition, leaf), damaged, out);
    }

    fn mark(
        &mut self,
        at: &StoreKey,
        name: Option<&ObjectKey>,
        (partition, leaf): (Partition, LeafIndex),
        damaged: &Damaged,
        out: &mut Effects,
    ) {
        self.cache.remove(at);
        // The damaged bytes may include something minted under this id (rule 1). This is also true of
        // writes to an object that was already set aside.
        self.actors.retire(&partition);
        // The tree is wrong now, whether or not the object was already set aside.
        let kept = self.trees.kept.get_mut(&partition);
        for kept in kept.into_iter().chain(self.scrub.tree_with(partition, at)) {
            kept.dirty.insert(leaf);
        }
        let mut unsaved = Batch::new();
        self.unsave_tree(partition, &mut unsaved);
        if !unsaved.is_empty() {
            self.commits.write(unsaved, out);
        }
        let known = self.quarantine.objects.get_mut(at);
        let is_news = known.is_none();
        if let Some(known) = known {
            if std::mem::take(&mut known.is_written) {
                (known.healable_from, known.is_replaced) = (None, false);
            }
            if known.name.is_some() || name.is_none() {
                return;
            }
            known.name = name.cloned();
        } else {
            let aside = SetAside::new(partition, name.cloned());
            self.quarantine.objects.insert(at.clone(), aside);
        }
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, quarantine_row(at), row_value(at, name));
        self.commits.write(batch, out);
        if !is_news {
            return;
        }
        self.quarantine.found += 1;
        let what = format!("{}: {}", describe(at, name), damaged.0);
        out.push(Effect::Observe(Observation::Damaged { what }));
    }

    /// Heals a damaged object: merges the states of the other owners with what was written here since it
    /// was set aside. `waiter` is notified when the result is on disk, unless it is there already.
    pub fn heal(
        &mut self,
        key: &ObjectKey,
        theirs: Option<&EncodedState>,
        waiter: Waiter,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Durability, MergeError> {
        let at = StoreKey::of(key);
        if !self.quarantine.holds(&at) {
            return Ok(Durability::OnDisk);
        }
        match theirs {
            Some(state) => drop(self.merge_in(key, state, store, out)?),
            None => self.drop_damaged(&at, key, store, out)?,
        }
        let aside = self.quarantine.objects.get(&at);
        if aside.is_some_and(|aside| aside.healable_from.is_none()) {
            let why = "what was written since it was set aside is damaged as well";
            return Err(MergeError::Unreadable(Unreadable(why.to_owned())));
        }
        let ticket = self.release(&at, out);
        self.commits.wait(ticket, waiter);
        out.push(Effect::Observe(Observation::DamageHealed { key: key.clone() }));
        Ok(Durability::Pending)
    }

    /// Ends the quarantine of an object. Returns the batch that writes this.
    pub(super) fn release(&mut self, at: &StoreKey, out: &mut Effects) -> Ticket {
        self.quarantine.objects.remove(at);
        self.quarantine.healed += 1;
        let mut batch = Batch::new();
        batch.delete(Keyspace::Meta, quarantine_row(at));
        self.commits.write(batch, out)
    }

    /// Ends the quarantine of an object that is no longer needed, and deletes its damaged bytes.
    pub(super) fn discard(&mut self, at: &StoreKey, out: &mut Effects) {
        if self.quarantine.objects.get(at).is_some_and(|aside| !aside.is_written) {
            let mut batch = Batch::new();
            batch.delete(Keyspace::Objects, at.as_bytes().clone());
            self.commits.write(batch, out);
        }
        self.release(at, out);
    }

    /// Deletes a damaged object that no other owner has ever seen, unless it was written here since.
    fn drop_damaged(
        &mut self,
        at: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(), MergeError> {
        let before =
            self.whole_before_write(at, key, store, out).map_err(MergeError::Unreadable)?;
        if matches!(before, Before::Unknown) {
            self.write_state(key, &before, None, Cause::Changed, out);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
