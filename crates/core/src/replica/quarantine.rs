//! The quarantine for damaged objects. They are neither served nor replicated until they have been healed
//! from peers.
//!
//! A damaged object accepts clients' writes as if it were absent. A locally minted write may be lost, so
//! the partition's actor id is retired immediately (rule 1, actor ids). Reads fail until the object is
//! healed, because acknowledged writes may be missing (rule 19, lost data; the trap "damaged objects"). The
//! quarantine is persisted, so it survives restarts.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::commits::CommitQueue;
use super::salvage::Ownership;
use super::{StoreKey, Unreadable, decode_record, delete_snapshot};
use crate::encoded::EncodedState;
use crate::object::fields::{Reader, put_bytes, put_name};
use crate::object::{ObjectKey, ObjectState};
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::observe::Observation;
use crate::protocol::store::{
    Batch, KeyRange, Keyspace, ReadStore, ScanItem, StoreError, scan_page,
};
use crate::time::{Deadline, Instant};
use crate::token::{Partition, PartitionCount, Token};

const PREFIX: &[u8] = b"quarantine/";
/// The delay until a damaged row is read again. It doubles, since a read of a bad sector can take seconds.
const MIN_REREAD_DELAY: Duration = Duration::from_secs(30);
const MAX_REREAD_DELAY: Duration = Duration::from_hours(1);
/// Repairs spare a damaged row for about this long. Refusing them for good would block hints and ring changes.
const REPAIR_GRACE_PERIOD: Duration = Duration::from_mins(30);
const MAX_REREADS_PER_STEP: usize = 64;

/// Stored bytes that have a wrong checksum or can't be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Damaged(pub(super) String);

/// The quarantined objects. If a record doesn't contain the object's name, the name is learned from the next
/// read or write.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quarantine {
    /// `None` until the node has a ring.
    partitions: Option<PartitionCount>,
    /// The partitions that have no other owner to heal from.
    sole_owned: BTreeSet<Partition>,
    objects: BTreeMap<StoreKey, QuarantineEntry>,
    /// Damaged objects that a scan has met in this step, and that are not quarantined yet.
    pub(super) suspects: RefCell<Vec<StoreKey>>,
    /// The objects that were released in this step.
    pub(super) released: Vec<StoreKey>,
    /// Whether a placeholder was loaded. Looking for one takes a hash, which most requests can skip.
    has_placeholders: bool,
    damaged_count: u64,
    healed_count: u64,
}

#[derive(Clone, Debug)]
struct QuarantineEntry {
    partition: Partition,
    name: Option<ObjectKey>,
    /// The earliest time at which the object may be healed. Set lazily on the first check.
    healable_from: Option<Instant>,
    /// Whether the object was written since it was quarantined. Further damage would lose those writes too.
    is_written: bool,
    /// Whether the latest write since quarantine stored a complete value rather than a partial typed change.
    is_replaced: bool,
    /// When to read the row again, and the last delay. `None` if the damaged bytes may have been overwritten.
    reread: Option<(Instant, Duration)>,
}

impl QuarantineEntry {
    fn new(partition: Partition, name: Option<ObjectKey>) -> Self {
        Self {
            partition,
            name,
            healable_from: None,
            is_written: false,
            is_replaced: false,
            reread: None,
        }
    }
}

impl Quarantine {
    pub(crate) fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    pub(super) fn contains(&self, store_key: &StoreKey) -> bool {
        !self.objects.is_empty()
            && (self.objects.contains_key(store_key)
                || self.has_placeholders
                    && self.objects.contains_key(&StoreKey::placeholder(&store_key.fingerprint())))
    }

    pub(super) fn contains_any_in(&self, range: &KeyRange) -> bool {
        self.keys_in(range).next().is_some()
    }

    pub(super) fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = &StoreKey> + use<'_> {
        let (from, range) = (StoreKey::from_bytes(range.from.clone()), range.clone());
        let keys = self.objects.range(from..).map(|(store_key, _)| store_key);
        keys.take_while(move |store_key| range.contains(store_key.as_bytes()))
    }

    /// Records a write to an object, if it is quarantined.
    pub(super) fn on_write(&mut self, store_key: &StoreKey, state: &ObjectState) {
        if let Some(entry) = self.objects.get_mut(store_key) {
            entry.is_written = true;
            entry.is_replaced = is_replacement(state);
            entry.reread = None;
        }
    }

    /// Whether a row was quarantined recently and not written since, so that a reread may release it.
    pub(super) fn may_be_intact(&self, store_key: &StoreKey) -> bool {
        // The delays double, so the last one is about the sum of the earlier ones.
        let reread = self.objects.get(store_key).and_then(|entry| entry.reread);
        reread.is_some_and(|(_, delay)| delay < REPAIR_GRACE_PERIOD)
    }

    /// Returns the unchanged rows that are due to be read again, and schedules their next read.
    pub(super) fn take_rereads(&mut self, now: Instant) -> Vec<StoreKey> {
        let due = self.objects.iter_mut().filter_map(|(store_key, entry)| {
            let (at, delay) = entry.reread.as_mut().filter(|(at, _)| *at <= now)?;
            let has_waited = !delay.is_zero();
            *delay = (2 * *delay).clamp(MIN_REREAD_DELAY, MAX_REREAD_DELAY);
            *at = now.after(*delay);
            has_waited.then(|| store_key.clone())
        });
        due.take(MAX_REREADS_PER_STEP).collect()
    }

    /// Removes the objects of a partition that was handed over, and returns their keys.
    pub(super) fn remove_partition(&mut self, partition: Partition) -> Vec<StoreKey> {
        let removed = self.objects.extract_if(.., |_, entry| entry.partition == partition);
        removed.map(|(store_key, _)| store_key).collect()
    }

    pub(super) const fn set_partitions(&mut self, partitions: PartitionCount) {
        self.partitions = Some(partitions);
    }

    /// Loads the quarantine from the store.
    pub(crate) fn load(&mut self, store: &dyn ReadStore) -> Result<(), Unreadable> {
        let rows = store.scan(Keyspace::Meta, &KeyRange::for_prefix(PREFIX), usize::MAX);
        let Some(partitions) = self.partitions else { return Ok(()) };
        for row in rows.map_err(Unreadable::from_error)? {
            let Some((store_key, name)) = recorded_object(&row, store) else { continue };
            let Some(token) = store_key.token() else { continue };
            let partition = partitions.partition_of(token);
            self.has_placeholders |= store_key.is_placeholder();
            let mut entry = QuarantineEntry::new(partition, name);
            if let Some(encoded) = readable_state(&store_key, store) {
                entry.is_written = true;
                entry.is_replaced = encoded.decode().is_ok_and(|state| is_replacement(&state));
            }
            self.objects.insert(store_key, entry);
        }
        Ok(())
    }

    /// Returns the partition's quarantined objects that are ready to heal and have a known name.
    pub(crate) fn healable(
        &mut self,
        partition: Partition,
        now: Instant,
    ) -> impl Iterator<Item = &ObjectKey> {
        self.ready_entries(partition, now).filter_map(|(_, entry)| entry.name.as_ref())
    }

    /// Like [`Self::healable`], for the objects whose long names were lost with their records.
    pub(crate) fn unnamed(
        &mut self,
        partition: Partition,
        now: Instant,
    ) -> impl Iterator<Item = &StoreKey> {
        self.ready_entries(partition, now)
            .filter(|(_, entry)| entry.name.is_none())
            .map(|(store_key, _)| store_key)
    }

    /// An object is ready only after the maximum request timeout (safety rule 19, lost data). Until then, a
    /// write that this replica acknowledged and then lost may still be on its way to the other owners.
    fn ready_entries(
        &mut self,
        partition: Partition,
        now: Instant,
    ) -> impl Iterator<Item = (&StoreKey, &QuarantineEntry)> {
        let is_sole = self.sole_owned.contains(&partition);
        let first = self.range_of(partition).map(|range| range.from).unwrap_or_default();
        let tail = self.objects.range_mut(StoreKey::from_bytes(first)..);
        let entries = tail.take_while(move |(_, entry)| entry.partition == partition);
        entries.filter_map(move |(store_key, object)| {
            let from = object.healable_from.get_or_insert(now.after(Deadline::MAX_TIMEOUT));
            (*from <= now && (object.is_replaced || !is_sole)).then_some((store_key, &*object))
        })
    }

    /// Delays the next attempt to heal an object, so that later objects get their turn.
    pub(crate) fn postpone(&mut self, store_key: &StoreKey, now: Instant) {
        let entry = self.objects.get_mut(store_key);
        if let Some(healable_from) = entry.and_then(|entry| entry.healable_from.as_mut()) {
            *healable_from = now.after(Deadline::MAX_TIMEOUT);
        }
    }

    /// Whether a quarantined object has since been replaced by a complete value.
    pub(crate) fn was_replaced(&self, key: &ObjectKey) -> bool {
        let entry = self.objects.get(&StoreKey::for_object(key));
        entry.is_some_and(|entry| entry.is_replaced)
    }

    /// Number of quarantined objects in a partition.
    pub(crate) fn count(&self, partition: Partition) -> usize {
        self.keys_of(partition).count()
    }

    /// Whether any object with this token is quarantined.
    pub(crate) fn contains_token(&self, token: Token) -> bool {
        self.objects.keys().any(|store_key| store_key.token() == Some(token))
    }

    /// How many damaged objects were found since the node started, and how many of them were healed.
    pub(crate) fn damage_counts(&self) -> (u64, u64) {
        (self.damaged_count, self.healed_count)
    }

    /// Sets the partitions that have no other owner.
    pub(crate) fn set_sole_owned(&mut self, partitions: BTreeSet<Partition>) {
        self.sole_owned = partitions;
    }

    /// The quarantined objects of a partition.
    pub(super) fn keys_of(&self, partition: Partition) -> impl Iterator<Item = &StoreKey> {
        let range = self.range_of(partition);
        range.into_iter().flat_map(|range| self.keys_in(&range))
    }

    /// The key range of a partition; `None` if the quarantine is empty, to avoid the allocation.
    fn range_of(&self, partition: Partition) -> Option<KeyRange> {
        let partitions = self.partitions.filter(|_| !self.is_empty())?;
        Some(StoreKey::range_after(partitions, partition, None))
    }

    /// Records the name of a quarantined object when it is read or written. An object without a name can't be
    /// healed.
    pub(crate) fn learn_name(
        &mut self,
        store_key: &StoreKey,
        key: &ObjectKey,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        if !self.contains(store_key) {
            return;
        }
        if let Some(entry) = self.objects.remove(&StoreKey::placeholder(&store_key.fingerprint())) {
            self.objects.insert(store_key.detached(), entry);
        }
        let entry = self.objects.get_mut(store_key).expect("the object is quarantined");
        if entry.name.is_some() {
            return;
        }
        entry.name = Some(key.clone());
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, quarantine_row(store_key), row_value(store_key, Some(key)));
        commits.write(batch, out);
    }

    /// Releases an object from quarantine. Returns the ticket of that write.
    pub(super) fn release(
        &mut self,
        store_key: &StoreKey,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> Ticket {
        self.released.push(store_key.clone());
        self.remove(store_key, commits, out)
    }

    fn remove(
        &mut self,
        store_key: &StoreKey,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> Ticket {
        self.objects.remove(store_key);
        self.healed_count += 1;
        let mut batch = Batch::new();
        batch.delete(Keyspace::Meta, quarantine_row(store_key));
        commits.write(batch, out)
    }

    /// Ends the quarantine of an object that is no longer needed, and deletes its damaged bytes.
    pub(super) fn discard(
        &mut self,
        store_key: &StoreKey,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        if self.objects.get(store_key).is_some_and(|entry| !entry.is_written) {
            let mut batch = Batch::new();
            batch.delete(Keyspace::Objects, store_key.as_bytes().clone());
            commits.write(batch, out);
        }
        self.remove(store_key, commits, out);
    }

    /// Discards an object that no other owner has, unless it has been named or has become readable meanwhile.
    pub(crate) fn discard_unnamed(
        &mut self,
        store_key: &StoreKey,
        store: &dyn ReadStore,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        if self.objects.get(store_key).is_none_or(|entry| entry.name.is_some()) {
            return;
        }
        match store.get(Keyspace::Objects, store_key.as_bytes()) {
            Ok(Some(record)) if let Ok((key, _)) = decode_record(store_key, &record) => {
                self.learn_name(store_key, &key, commits, out);
            }
            Ok(_) | Err(StoreError::Corrupt { .. }) => self.discard(store_key, commits, out),
            Err(_) => {}
        }
    }

    /// Adds a damaged object, or records that a quarantined one is damaged again.
    pub(super) fn insert(
        &mut self,
        store_key: &StoreKey,
        name: Option<&ObjectKey>,
        partition: Partition,
        damaged: &Damaged,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let existing = self.objects.get_mut(store_key);
        let is_new = existing.is_none();
        if let Some(existing) = existing {
            if std::mem::take(&mut existing.is_written) {
                (existing.healable_from, existing.is_replaced) = (None, false);
            }
            if existing.name.is_some() || name.is_none() {
                return;
            }
            existing.name = name.cloned();
        } else {
            let reread = Some((Instant::default(), Duration::ZERO));
            let entry =
                QuarantineEntry { reread, ..QuarantineEntry::new(partition, name.cloned()) };
            self.objects.insert(store_key.clone(), entry);
        }
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, quarantine_row(store_key), row_value(store_key, name));
        commits.write(batch, out);
        if !is_new {
            return;
        }
        self.damaged_count += 1;
        let description = format!("{}: {}", describe(store_key, name), damaged.0);
        out.push(Effect::Observe(Observation::Damaged { description }));
    }

    /// Whether the object's pre-heal waiting period has not started yet. New damage resets the period.
    pub(super) fn is_newly_damaged(&self, store_key: &StoreKey) -> bool {
        self.objects.get(store_key).is_some_and(|entry| entry.healable_from.is_none())
    }

    /// Whether a partition may have quarantined objects that no other owner can heal.
    #[inline]
    pub(super) fn may_have_lost(&self, partition: Partition) -> bool {
        !self.is_empty() && self.sole_owned.contains(&partition)
    }
}

/// The key of an object's quarantine record in [`Keyspace::Meta`].
pub fn quarantine_row(store_key: &StoreKey) -> Bytes {
    [PREFIX, &store_key.fingerprint()].concat().into()
}

/// The quarantine records of a range of objects.
pub fn quarantine_rows(objects: &KeyRange) -> KeyRange {
    let [from, to] = [&objects.from, &objects.to].map(|token| [PREFIX, token].concat().into());
    KeyRange { from, to }
}

fn row_value(store_key: &StoreKey, name: Option<&ObjectKey>) -> Bytes {
    let mut row = BytesMut::new();
    put_bytes(&mut row, store_key.as_bytes());
    if let Some(name) = name {
        put_name(&mut row, name);
    }
    row.freeze()
}

/// The object that a quarantine record refers to. If the record's value is damaged, its key still has the
/// object's fingerprint. If a salvage has dropped the object's row too, returns a placeholder.
fn recorded_object(row: &ScanItem, store: &dyn ReadStore) -> Option<(StoreKey, Option<ObjectKey>)> {
    row.value.as_ref().ok().and_then(decode_row).or_else(|| {
        let fingerprint = row.key.strip_prefix(PREFIX)?;
        let token = row.key.slice_ref(fingerprint.get(..16)?);
        let range = KeyRange { from: token.clone(), to: token };
        let objects = store.scan(Keyspace::Objects, &range, usize::MAX).ok()?;
        let object = objects
            .into_iter()
            .map(|object| (StoreKey::from_bytes(object.key), object.value))
            .find(|(store_key, _)| quarantine_row(store_key) == row.key);
        let Some((store_key, record)) = object else {
            return Some((StoreKey::placeholder(fingerprint), None));
        };
        let name = store_key.name_in(record.as_ref().ok());
        Some((store_key, name))
    })
}

fn decode_row(value: &Bytes) -> Option<(StoreKey, Option<ObjectKey>)> {
    let mut reader = Reader::new(value.clone());
    let store_key = StoreKey::from_bytes(reader.bytes().ok()?);
    Some((store_key, reader.name().ok()))
}

/// Quarantines an object whose value could not be salvaged. Returns its name for logging.
pub fn mark_quarantined(batch: &mut Batch, store_key: &StoreKey) -> String {
    let name = store_key.object_key().ok().flatten();
    batch.put(Keyspace::Meta, quarantine_row(store_key), row_value(store_key, name.as_ref()));
    describe(store_key, name.as_ref())
}

/// Drops the quarantined objects that no other owner can heal, and returns their names. Keeps any data
/// written to them since they were quarantined. The node must be stopped.
pub fn drop_lost_objects(
    store: &dyn ReadStore,
    ownership: Ownership<'_>,
    batch: &mut Batch,
) -> Result<Vec<String>, StoreError> {
    let mut dropped = Vec::new();
    // A lost row with a long name may be a head or a member. Grouping them keeps it to one scan for each collection.
    let mut heads: BTreeMap<_, BTreeSet<StoreKey>> = BTreeMap::new();
    for row in store.scan(Keyspace::Meta, &KeyRange::for_prefix(PREFIX), usize::MAX)? {
        let Some((store_key, name)) = recorded_object(&row, store) else { continue };
        let Some(token) = store_key.token() else { continue };
        let partition = ownership.ring.partition_of(token);
        if !ownership.is_sole_owner(partition) {
            continue;
        }
        let mut description = describe(&store_key, name.as_ref());
        if readable_state(&store_key, store).is_none() {
            batch.delete(Keyspace::Objects, store_key.as_bytes().clone());
            if !name.is_some_and(|name| name.is_member()) {
                heads.entry(token.member_range()).or_default().insert(store_key);
            }
        } else {
            description.push_str(", except for its readable state");
        }
        batch.delete(Keyspace::Meta, row.key);
        delete_snapshot(batch, partition);
        dropped.push(description);
    }
    for ((first, last), heads) in heads {
        drop_members(store, StoreKey::range(first, last), &heads, batch)?;
    }
    Ok(dropped)
}

/// Only a head tells which members were deleted. Without it, the next insertion would bring them all back.
fn drop_members(
    store: &dyn ReadStore,
    mut range: KeyRange,
    heads: &BTreeSet<StoreKey>,
    batch: &mut Batch,
) -> Result<(), StoreError> {
    loop {
        let (rows, has_more) = scan_page(store, Keyspace::Objects, &range, usize::MAX)?;
        for row in rows {
            range = range.after(&row.key);
            let key = StoreKey::from_bytes(row.key).detached();
            let name = key.name_in(row.value.as_ref().ok());
            if name.is_some_and(|name| name.is_member() && heads.contains(name.head().store_key()))
            {
                batch.delete(Keyspace::Objects, key.as_bytes().clone());
            }
        }
        if !has_more {
            return Ok(());
        }
    }
}

/// Whether a written state is complete without the damaged one.
fn is_replacement(state: &ObjectState) -> bool {
    state.effective_entries().next().is_none()
}

fn describe(store_key: &StoreKey, name: Option<&ObjectKey>) -> String {
    name.map_or_else(|| format!("{store_key:?}"), ObjectKey::to_string)
}

/// The stored state of a quarantined object, if it is readable: after a write, or after a passing error.
pub(super) fn readable_state(store_key: &StoreKey, store: &dyn ReadStore) -> Option<EncodedState> {
    let record = store.get(Keyspace::Objects, store_key.as_bytes()).ok()??;
    decode_record(store_key, &record).ok().map(|(_, state)| state)
}

#[cfg(test)]
mod tests;
