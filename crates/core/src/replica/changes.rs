//! A shard's change logs: for each watched bucket, an ordered list of the keys that changed locally (rule 23,
//! the change feed).
//!
//! An entry is written in the same batch as its object, and becomes visible once that batch is on disk. A log
//! starts with its first reader, and ends when it has gone unread for the retention period. Unwatched buckets
//! cost nothing.

mod reading;
mod rows;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use self::rows::{Entry, EntryKind, LogHead, LogId};
use super::CommitQueue;
use super::read::OldState;
use crate::access::Denied;
use crate::encoded::EncodedState;
use crate::identity::BootNumber;
use crate::object::{BucketName, ObjectKey, ObjectState, StrongState};
use crate::protocol::changes::{Checkpoint, Fingerprint, Offset};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::{Batch, Keyspace, ReadPriority, ReadStore, StoreError, Warmup};
use crate::time::{Now, WallTime};
use crate::token::Partition;
use crate::types;

pub use rows::change_log_rows;

/// Maximum number of watched buckets. Buckets that don't exist yet have a separate limit of the same size.
const MAX_LOGS: usize = 1024;
/// Maximum number of entries per bucket, across all shards of a node.
const MAX_ENTRIES: u64 = 10_000_000;
/// Maximum length of a logged member name. A change to a member with a longer name is logged as a change to
/// the whole collection.
const MAX_MEMBER_NAME_BYTES: usize = 1024;

/// Maximum number of entries deleted in one step.
const MAX_TRIMS_PER_STEP: usize = 1024;
/// How long a log outlives a reader that won't resume. Also the interval at which reads persist the log's
/// head.
const LEASE: Duration = Duration::from_mins(1);

/// Why a state is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteCause {
    Changed,
    /// A peer sent an object that this node did not have.
    Copied,
    /// An internal rewrite that leaves the values unchanged.
    Maintenance,
}

/// An object write to be recorded in the change logs.
#[derive(Clone, Copy)]
pub(super) struct LoggedWrite<'a> {
    pub(super) key: &'a ObjectKey,
    /// `None` if this node is not a replica of the key.
    pub(super) partition: Option<Partition>,
    pub(super) before: &'a OldState,
    /// `None` if the object is deleted.
    pub(super) after: Option<(&'a EncodedState, &'a ObjectState)>,
    pub(super) cause: WriteCause,
}

/// The owning shard and the retention period of the logs.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogSettings {
    pub shard: u8,
    pub shards: u8,
    pub boot: BootNumber,
    pub retention: Duration,
}

#[derive(Clone, Debug, Default)]
pub struct ChangeLogs {
    settings: LogSettings,
    /// Whether the logs from earlier boots have been loaded.
    is_loaded: bool,
    logs: BTreeMap<BucketName, LogHead>,
    /// Logs that have ended, each with the offset of its last deleted entry.
    ended: Vec<(LogId, Offset)>,
    /// All future entries have a higher offset.
    last_offset: Offset,
    /// The ticket and first entry offset of each unsynced batch.
    unsynced: VecDeque<(Ticket, Offset)>,
    /// Whether this shard may ever have collected a tombstone.
    may_have_collected: bool,
}

impl ChangeLogs {
    pub fn new(settings: LogSettings) -> Self {
        let BootNumber(boot) = settings.boot;
        let last_offset = Offset { boot, micros: 0 };
        Self { settings, last_offset, may_have_collected: boot > 1, ..Self::default() }
    }

    /// Whether there is nothing to maintain.
    pub fn is_idle(&self) -> bool {
        self.is_loaded && self.logs.is_empty() && self.ended.is_empty()
    }

    pub fn is_watched(&self, bucket: &BucketName) -> bool {
        self.logs.contains_key(bucket)
    }

    /// Resumes the logs from earlier boots. Ends them instead if the shard count has changed, or if this
    /// isn't the shard's first step, because writes may then have gone unlogged.
    pub fn load(
        &mut self,
        now: Now,
        is_first_step: bool,
        store: &dyn ReadStore,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let Ok(heads) = rows::load_heads(store) else { return };
        let LogSettings { shard, shards, .. } = self.settings;
        let (mut batch, mut first_offset) = (Batch::new(), None);
        for (id, head) in heads.into_iter().filter(|(id, _)| id.shard % shards == shard) {
            match head.filter(|head| is_first_step && head.shards == shards) {
                Some(mut head) => {
                    self.last_offset = offset_at(self.last_offset.next(), now);
                    first_offset.get_or_insert(self.last_offset);
                    head.append(self.last_offset, now.wall, EntryKind::Boot, &mut batch);
                    self.logs.insert(head.bucket.clone(), head);
                }
                None => self.end(id, &mut batch),
            }
        }
        self.is_loaded = true;
        if !batch.is_empty() {
            self.on_written(commits.write(batch, out), first_offset);
        }
    }

    /// Adds a log entry to an object's write batch if its bucket is watched. The caller must pass the
    /// returned offset to [`Self::on_written`].
    pub(super) fn append(
        &mut self,
        now: Now,
        write: LoggedWrite<'_>,
        batch: &mut Batch,
    ) -> Option<Offset> {
        let LoggedWrite { key, partition, before, after, cause } = write;
        self.may_have_collected |= after.is_none();
        let head = self.logs.get_mut(key.bucket())?;
        // Don't log objects copied into a partition that is being filled, since it gets a single entry once
        // complete.
        let is_being_filled =
            || !partition.is_some_and(|partition| head.covered.contains(&partition));
        if cause == WriteCause::Maintenance || cause == WriteCause::Copied && is_being_filled() {
            return None;
        }
        let fingerprint = match after {
            Some(_) if key.is_member() => Fingerprint::MEMBER,
            None if key.is_member() => return None,
            Some((encoded, state)) => fingerprint(encoded, state),
            None => Fingerprint::ABSENT,
        };
        // Keeps `recent` bounded when there are no readers.
        head.advance_checkpoint(
            self.unsynced.front().map_or(self.last_offset, |(_, offset)| offset.previous()),
        );
        self.last_offset = offset_at(self.last_offset.next(), now);
        let kind = match key.member() {
            Some((_, name)) if name.len() <= MAX_MEMBER_NAME_BYTES => {
                EntryKind::Member(key.key().clone(), name)
            }
            None if after.is_some_and(|(_, after)| is_same_collection(before, after)) => {
                EntryKind::Touched(key.key().clone(), fingerprint)
            }
            _ => EntryKind::Key(key.key().clone(), fingerprint),
        };
        head.append(self.last_offset, now.wall, kind, batch);
        Some(self.last_offset)
    }

    pub(super) fn on_written(&mut self, ticket: Ticket, first_offset: Option<Offset>) {
        if let Some(first_offset) = first_offset {
            self.unsynced.push_back((ticket, first_offset));
        }
    }

    pub(super) fn on_synced(&mut self, ticket: Ticket) {
        while self.unsynced.pop_front_if(|(pending, _)| *pending <= ticket).is_some() {}
    }

    /// Whether a bucket's log gets an entry for every change in a partition.
    pub(super) fn covers(&self, bucket: &BucketName, partition: Partition) -> bool {
        self.logs.get(bucket).is_some_and(|head| head.covered.contains(&partition))
    }

    pub(super) fn check_invariants(&self) {
        let is_ordered = self.unsynced.iter().is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1);
        assert!(is_ordered, "entries become durable in the order of their offsets");
    }

    /// Returns the offset up to which all entries are on disk. Future entries get a higher offset.
    fn durable_offset(&mut self, now: Now) -> Offset {
        self.last_offset = offset_at(self.last_offset, now);
        self.unsynced.front().map_or(self.last_offset, |(_, first_offset)| first_offset.previous())
    }

    /// Starts a bucket's log, unless the logs from earlier boots haven't been loaded yet. `complete` lists
    /// the partitions for which this node has all data.
    pub fn start(
        &mut self,
        now: Now,
        bucket: &BucketName,
        exists: impl Fn(&BucketName) -> bool,
        complete: BTreeSet<Partition>,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> Result<(), Denied> {
        if let Some(head) = self.evict_if_full(now, bucket, exists)? {
            let mut batch = Batch::new();
            self.end(head.id, &mut batch);
            commits.write(batch, out);
        }
        if !self.is_loaded {
            return Ok(());
        }
        self.last_offset = offset_at(self.last_offset.next(), now);
        let head = LogHead {
            id: LogId { shard: self.settings.shard, started: self.last_offset },
            shards: self.settings.shards,
            bucket: bucket.clone(),
            trimmed: self.last_offset,
            expires_at: now.wall,
            read_at: now.wall,
            appended: 0,
            saved: 0,
            covered: complete,
            recent: [Checkpoint { offset: self.last_offset, written_at: now.wall }].into(),
        };
        self.logs.insert(bucket.clone(), head);
        Ok(())
    }

    /// Evicts the longest-idle log if the limit is reached. Logs of nonexistent buckets only evict each
    /// other, because clients can invent any number of names.
    fn evict_if_full(
        &mut self,
        now: Now,
        bucket: &BucketName,
        exists: impl Fn(&BucketName) -> bool,
    ) -> Result<Option<LogHead>, Denied> {
        if self.logs.len() < MAX_LOGS {
            return Ok(None);
        }
        let bucket_exists = exists(bucket);
        let candidates: Vec<&LogHead> =
            self.logs.values().filter(|head| exists(&head.bucket) == bucket_exists).collect();
        // Cap the total too, because creating a watched bucket moves its log from one limit to the other.
        if candidates.len() < MAX_LOGS && self.logs.len() < 2 * MAX_LOGS {
            return Ok(None);
        }
        let idle = candidates.into_iter().filter(|head| head.read_at.after(LEASE) < now.wall);
        let oldest = idle.min_by_key(|head| head.expires_at).map(|head| head.bucket.clone());
        let oldest = oldest.ok_or(Denied::TooManyFeeds { max: MAX_LOGS, exists: bucket_exists })?;
        Ok(self.logs.remove(&oldest))
    }

    /// Updates the covered partitions. Those still `owned` stay covered, and newly `complete` ones get an
    /// entry so that readers scan them.
    pub fn update_coverage(
        &mut self,
        now: Now,
        owned: &BTreeSet<Partition>,
        complete: &BTreeSet<Partition>,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let (mut batch, mut first_offset) = (Batch::new(), None);
        for head in self.logs.values_mut() {
            if head.covered.is_subset(owned) && complete.is_subset(&head.covered) {
                continue;
            }
            head.covered.retain(|partition| owned.contains(partition));
            for &partition in complete {
                if head.covered.insert(partition) {
                    self.last_offset = offset_at(self.last_offset.next(), now);
                    first_offset.get_or_insert(self.last_offset);
                    head.append(
                        self.last_offset,
                        now.wall,
                        EntryKind::Partition(partition),
                        &mut batch,
                    );
                }
            }
            head.save(&mut batch);
        }
        if !batch.is_empty() {
            self.on_written(commits.write(batch, out), first_offset);
        }
    }

    /// Ends expired logs and deletes a batch of old entries. Returns whether there are more to delete.
    pub fn trim(
        &mut self,
        now: Now,
        store: &dyn ReadStore,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> bool {
        if !self.is_loaded {
            self.load(now, false, store, commits, out);
            return false;
        }
        let (wall, mut batch) = (now.wall, Batch::new());
        // On a read error, a later step retries the deletion.
        let _ = self.delete_ended(store, &mut batch);
        let expired: Vec<_> = self.logs.extract_if(.., |_, head| head.expires_at < wall).collect();
        for (_, head) in expired {
            self.end(head.id, &mut batch);
        }
        for head in self.logs.values_mut() {
            let _ = trim(head, Cutoff::new(head, &self.settings, wall), store, &mut batch);
        }
        let has_more = batch.len() >= MAX_TRIMS_PER_STEP;
        if !batch.is_empty() {
            commits.write(batch, out);
        }
        has_more
    }

    /// The reads of [`Self::trim`].
    pub(crate) fn warm_trim(&self, wall: WallTime) -> Option<Warmup> {
        let cutoff = |head| Cutoff::new(head, &self.settings, wall);
        let cutoffs: Vec<_> = self.logs.values().map(cutoff).collect();
        let ended = self.ended.last().copied();
        (ended.is_some() || !cutoffs.is_empty()).then(|| {
            Warmup::new(ReadPriority::Cleanup, move |store| {
                let mut limit = MAX_TRIMS_PER_STEP;
                if let Some((id, deleted)) = ended
                    && id.is_marked_ended(store)?
                {
                    limit -= id.entries(deleted, limit, store)?.0.len();
                }
                cutoffs.iter().try_fold(limit, |limit, cutoff| {
                    Ok::<_, StoreError>(limit - cutoff.old_entries(limit, store)?.len())
                })
            })
        })
    }

    fn end(&mut self, id: LogId, batch: &mut Batch) {
        id.mark_ended(batch);
        self.ended.push((id, Offset::default()));
    }

    fn delete_ended(&mut self, store: &dyn ReadStore, batch: &mut Batch) -> Result<(), StoreError> {
        let Some((id, deleted)) = self.ended.last_mut() else { return Ok(()) };
        // The end marker is written last, so once it is visible in the store, all entries are too.
        if !id.is_marked_ended(store)? {
            return Ok(());
        }
        let (entries, has_more) = id.entries(*deleted, MAX_TRIMS_PER_STEP, store)?;
        for (offset, _) in entries {
            batch.delete(Keyspace::Meta, id.entry_key(offset));
            *deleted = offset;
        }
        if !has_more {
            batch.delete(Keyspace::Meta, id.head_key());
            self.ended.pop();
        }
        Ok(())
    }
}

/// Decides which entries at the front of a log are old.
#[derive(Clone, Copy)]
struct Cutoff {
    id: LogId,
    trimmed: Offset,
    min_number: u64,
    retention: Duration,
    now: WallTime,
}

impl Cutoff {
    fn new(head: &LogHead, settings: &LogSettings, now: WallTime) -> Self {
        let min_number = head.appended.saturating_sub(MAX_ENTRIES / u64::from(settings.shards));
        Self { id: head.id, trimmed: head.trimmed, min_number, retention: settings.retention, now }
    }

    /// Reads up to `limit` old or damaged entries. Usually there are none, so it first reads one.
    fn old_entries(&self, limit: usize, store: &dyn ReadStore) -> Result<Vec<Offset>, StoreError> {
        let is_old = |(_, entry): &(Offset, Option<Entry>)| {
            entry.as_ref().is_none_or(|entry| {
                entry.number < self.min_number || entry.written_at.after(self.retention) < self.now
            })
        };
        if limit == 0 || !self.id.entries(self.trimmed, 1, store)?.0.iter().any(is_old) {
            return Ok(Vec::new());
        }
        let (entries, _) = self.id.entries(self.trimmed, limit, store)?;
        Ok(entries.into_iter().take_while(is_old).map(|(offset, _)| offset).collect())
    }
}

/// Deletes old or damaged entries from the front of a log.
fn trim(
    head: &mut LogHead,
    cutoff: Cutoff,
    store: &dyn ReadStore,
    batch: &mut Batch,
) -> Result<(), StoreError> {
    for offset in cutoff.old_entries(MAX_TRIMS_PER_STEP.saturating_sub(batch.len()), store)? {
        batch.delete(Keyspace::Meta, head.id.entry_key(offset));
        head.trimmed = offset;
    }
    // Save periodically, because the next boot resumes counting from the saved head.
    if head.trimmed != cutoff.trimmed || head.appended - head.saved >= MAX_TRIMS_PER_STEP as u64 {
        head.save(batch);
    }
    Ok(())
}

/// The offset for the current time, or `min` if that is higher.
fn offset_at(min: Offset, now: Now) -> Offset {
    Offset { micros: min.micros.max(now.instant.as_micros()), ..min }
}

/// Whether a write left a collection head's type, expiry, floor and plain siblings unchanged.
fn is_same_collection(before: &OldState, after: &ObjectState) -> bool {
    let (OldState::State(before), false) = (before, after.entries().is_empty()) else {
        return false;
    };
    let head = types::Head::from_state(after);
    head.value.as_ref().is_some_and(|value| value.kind().container().is_some())
        && before.decode().is_ok_and(|before| {
            types::Head::from_state(&before) == head && before.siblings() == after.siblings()
        })
}

pub(super) fn fingerprint(encoded: &EncodedState, state: &ObjectState) -> Fingerprint {
    match encoded.is_strong().then(|| StrongState::decode(encoded.as_bytes())) {
        Some(Ok(strong)) => Fingerprint::with_version(state, strong.version),
        _ => Fingerprint::from_state(state),
    }
}

#[cfg(test)]
mod tests;
