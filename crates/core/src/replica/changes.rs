//! The change logs of a shard: for each bucket that somebody watches, the keys that have changed here, in order
//! (rule 23, the change feed).
//!
//! An entry is written in the same batch as its object, and is shown to readers once both are on disk. A log starts
//! with its first reader, and ends when nobody has read it for as long as entries are kept. Other buckets cost nothing.

mod reading;
mod rows;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use self::rows::{Entry, Head, LogId, Subject};
use super::CommitQueue;
use super::trees::Before;
use crate::access::Denied;
use crate::encoded::EncodedState;
use crate::identity::BootNumber;
use crate::object::{BucketName, ObjectKey, ObjectState, StrongState};
use crate::protocol::changes::{Checkpoint, Fingerprint, Offset};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::{Batch, Keyspace, ReadStore, StoreError};
use crate::time::Now;
use crate::token::Partition;
use crate::types;

pub use rows::change_log_rows;

/// The most buckets that can be watched at a time. Those that don't exist yet are counted apart, up to the same number.
const MAX_LOGS: usize = 1024;
/// The most entries that a node keeps for one bucket, in all of its shards.
const MOST_ENTRIES: u64 = 10_000_000;
/// A member with a longer name is logged as a change of its whole collection.
const MAX_MEMBER_NAME_BYTES: usize = 1024;

/// How many entries one step deletes.
const TRIMMED_AT_ONCE: usize = 1024;
/// How long a log outlives a reader that won't resume, and how often reading writes a log's head.
const LEASE: Duration = Duration::from_mins(1);

/// Why a state is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Changed,
    /// Another node has sent an object that this one did not have.
    Copied,
    /// The values stay as they are.
    Upkeep,
}

/// Whose logs these are, and for how long they keep entries.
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
    /// The time of the present step.
    pub now: Now,
    /// Whether the logs of earlier starts are known.
    is_loaded: bool,
    logs: BTreeMap<BucketName, Head>,
    /// Logs that have ended, and how far their entries are deleted.
    ended: Vec<(LogId, Offset)>,
    /// All future entries have a higher offset.
    last: Offset,
    /// The first entry of each batch that is not on disk yet.
    unsynced: VecDeque<(Ticket, Offset)>,
    /// Whether this shard may ever have collected a tombstone.
    may_have_collected: bool,
}

impl ChangeLogs {
    pub fn new(settings: LogSettings) -> Self {
        let BootNumber(boot) = settings.boot;
        let last = Offset { boot, micros: 0 };
        Self { settings, last, may_have_collected: boot > 1, ..Self::default() }
    }

    /// Whether there is nothing to maintain.
    pub fn is_idle(&self) -> bool {
        self.is_loaded && self.logs.is_empty() && self.ended.is_empty()
    }

    pub fn is_watched(&self, bucket: &BucketName) -> bool {
        self.logs.contains_key(bucket)
    }

    /// Continues the logs of earlier starts. They end if the number of shards has changed, or if objects may have been
    /// written without them, which is so unless this is the shard's first step.
    pub fn load(
        &mut self,
        is_first_step: bool,
        store: &dyn ReadStore,
        (commits, out): (&mut CommitQueue, &mut Effects),
    ) {
        let Ok(heads) = rows::heads(store) else { return };
        let LogSettings { shard, shards, .. } = self.settings;
        let (mut batch, mut first) = (Batch::new(), None);
        for (id, head) in heads.into_iter().filter(|(id, _)| id.shard % shards == shard) {
            match head.filter(|head| is_first_step && head.shards == shards) {
                Some(mut head) => {
                    self.last = advanced(self.last.next(), self.now);
                    first.get_or_insert(self.last);
                    head.append(self.last, self.now.wall, Subject::Boot, &mut batch);
                    self.logs.insert(head.bucket.clone(), head);
                }
                None => self.end(id, &mut batch),
            }
        }
        self.is_loaded = true;
        if !batch.is_empty() {
            self.written(commits.write(batch, out), first);
        }
    }

    /// Adds an entry to the batch that writes an object, if its bucket is watched. The caller passes the entry's offset
    /// to [`Self::written`].
    pub(super) fn append(
        &mut self,
        (key, partition): (&ObjectKey, Option<Partition>),
        before: &Before,
        after: Option<(&EncodedState, &ObjectState)>,
        cause: Cause,
        batch: &mut Batch,
    ) -> Option<Offset> {
        self.may_have_collected |= after.is_none();
        let head = self.logs.get_mut(key.bucket())?;
        // A partition that is being filled gets one entry when it is complete.
        let is_being_filled = || !partition.is_some_and(|it| head.covered.contains(&it));
        if cause == Cause::Upkeep || cause == Cause::Copied && is_being_filled() {
            return None;
        }
        let fingerprint = match after {
            Some(_) if key.is_member() => Fingerprint::MEMBER,
            None if key.is_member() => return None,
            Some((encoded, state)) => fingerprint(encoded, state),
            None => Fingerprint::ABSENT,
        };
        // Bounds the recent entries while nobody reads.
        head.advance_checkpoint(self.unsynced.front().map_or(self.last, |(_, it)| it.previous()));
        self.last = advanced(self.last.next(), self.now);
        let subject = match key.member() {
            Some((_, name)) if name.len() <= MAX_MEMBER_NAME_BYTES => {
                Subject::Member(key.key().clone(), name)
            }
            None if after.is_some_and(|(_, after)| is_same_collection(before, after)) => {
                Subject::Touched(key.key().clone(), fingerprint)
            }
            _ => Subject::Key(key.key().clone(), fingerprint),
        };
        head.append(self.last, self.now.wall, subject, batch);
        Some(self.last)
    }

    pub(super) fn written(&mut self, ticket: Ticket, first: Option<Offset>) {
        if let Some(first) = first {
            self.unsynced.push_back((ticket, first));
        }
    }

    pub(super) fn synced(&mut self, ticket: Ticket) {
        while self.unsynced.pop_front_if(|(of, _)| *of <= ticket).is_some() {}
    }

    pub(super) fn is_logged(&self, bucket: &BucketName) -> bool {
        self.logs.contains_key(bucket)
    }

    /// All entries up to this offset are on disk, and future ones get a higher offset.
    fn durable(&mut self) -> Offset {
        self.last = advanced(self.last, self.now);
        self.unsynced.front().map_or(self.last, |(_, first)| first.previous())
    }

    /// Starts a bucket's log, unless those of earlier starts are still unknown. `complete` are the partitions that this
    /// node has as a whole.
    pub fn start(
        &mut self,
        bucket: &BucketName,
        exists: impl Fn(&BucketName) -> bool,
        complete: BTreeSet<Partition>,
        (commits, out): (&mut CommitQueue, &mut Effects),
    ) -> Result<(), Denied> {
        if let Some(head) = self.make_room(bucket, exists)? {
            let mut batch = Batch::new();
            self.end(head.id, &mut batch);
            commits.write(batch, out);
        }
        if !self.is_loaded {
            return Ok(());
        }
        self.last = advanced(self.last.next(), self.now);
        let head = Head {
            id: LogId { shard: self.settings.shard, started: self.last },
            shards: self.settings.shards,
            bucket: bucket.clone(),
            trimmed: self.last,
            until: self.now.wall,
            read_at: self.now.wall,
            appended: 0,
            saved: 0,
            covered: complete,
            recent: [Checkpoint { offset: self.last, written: self.now.wall }].into(),
        };
        self.logs.insert(bucket.clone(), head);
        Ok(())
    }

    /// At the limit, removes the log whose reader has been away for longest. Anybody can think up names, so buckets that
    /// don't exist compete only with each other.
    fn make_room(
        &mut self,
        bucket: &BucketName,
        exists: impl Fn(&BucketName) -> bool,
    ) -> Result<Option<Head>, Denied> {
        if self.logs.len() < MAX_LOGS {
            return Ok(None);
        }
        let is_known = exists(bucket);
        let rivals: Vec<&Head> =
            self.logs.values().filter(|head| exists(&head.bucket) == is_known).collect();
        // Buckets that are created while they are watched must not let the logs grow without end.
        if rivals.len() < MAX_LOGS && self.logs.len() < 2 * MAX_LOGS {
            return Ok(None);
        }
        let idle = rivals.into_iter().filter(|head| head.read_at.after(LEASE) < self.now.wall);
        let oldest = idle.min_by_key(|head| head.until).map(|head| head.bucket.clone());
        let oldest = oldest.ok_or(Denied::TooManyFeeds { max: MAX_LOGS, exists: is_known })?;
        Ok(self.logs.remove(&oldest))
    }

    /// Follows the partitions of this node: those that it `keeps` stay covered, and those that have become `complete`
    /// get an entry, so that readers scan them.
    pub fn cover(
        &mut self,
        (keeps, complete): (&BTreeSet<Partition>, &BTreeSet<Partition>),
        (commits, out): (&mut CommitQueue, &mut Effects),
    ) {
        let (mut batch, mut first) = (Batch::new(), None);
        for head in self.logs.values_mut() {
            if head.covered.is_subset(keeps) && complete.is_subset(&head.covered) {
                continue;
            }
            head.covered.retain(|partition| keeps.contains(partition));
            for &partition in complete {
                if head.covered.insert(partition) {
                    self.last = advanced(self.last.next(), self.now);
                    first.get_or_insert(self.last);
                    head.append(
                        self.last,
                        self.now.wall,
                        Subject::Partition(partition),
                        &mut batch,
                    );
                }
            }
            head.save(&mut batch);
        }
        if !batch.is_empty() {
            self.written(commits.write(batch, out), first);
        }
    }

    /// Ends the logs that nobody reads, and deletes some old entries. Returns whether there are more to delete.
    pub fn trim(
        &mut self,
        store: &dyn ReadStore,
        (commits, out): (&mut CommitQueue, &mut Effects),
    ) -> bool {
        if !self.is_loaded {
            self.load(false, store, (commits, out));
            return false;
        }
        let (wall, mut batch) = (self.now.wall, Batch::new());
        // What can't be read now is deleted by a later step.
        let _ = self.delete_ended(store, &mut batch);
        let unread: Vec<_> = self.logs.extract_if(.., |_, head| head.until < wall).collect();
        for (_, head) in unread {
            self.end(head.id, &mut batch);
        }
        let LogSettings { shards, retention, .. } = self.settings;
        for head in self.logs.values_mut() {
            let oldest = head.appended.saturating_sub(MOST_ENTRIES / u64::from(shards));
            let is_old = |entry: &Entry| entry.number < oldest || entry.at.after(retention) < wall;
            let _ = trim(head, is_old, store, &mut batch);
        }
        let has_more = batch.len() >= TRIMMED_AT_ONCE;
        if !batch.is_empty() {
            commits.write(batch, out);
        }
        has_more
    }

    fn end(&mut self, id: LogId, batch: &mut Batch) {
        id.mark_ended(batch);
        self.ended.push((id, Offset::default()));
    }

    fn delete_ended(&mut self, store: &dyn ReadStore, batch: &mut Batch) -> Result<(), StoreError> {
        let Some((id, deleted)) = self.ended.last_mut() else { return Ok(()) };
        // The store shows all entries of a log once it shows the mark that was written after them.
        if !id.is_marked_ended(store)? {
            return Ok(());
        }
        let (entries, has_more) = id.entries(*deleted, TRIMMED_AT_ONCE, store)?;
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

/// Deletes the first entries of a log as long as they are old or damaged.
fn trim(
    head: &mut Head,
    is_old: impl Fn(&Entry) -> bool,
    store: &dyn ReadStore,
    batch: &mut Batch,
) -> Result<(), StoreError> {
    let goes = |(_, entry): &(Offset, Option<Entry>)| entry.as_ref().is_none_or(&is_old);
    let (before, room) = (head.trimmed, TRIMMED_AT_ONCE.saturating_sub(batch.len()));
    if room > 0 && head.id.entries(before, 1, store)?.0.iter().any(goes) {
        for (offset, _) in head.id.entries(before, room, store)?.0.into_iter().take_while(goes) {
            batch.delete(Keyspace::Meta, head.id.entry_key(offset));
            head.trimmed = offset;
        }
    }
    // The next start continues to count where the saved head does.
    if head.trimmed != before || head.appended - head.saved >= TRIMMED_AT_ONCE as u64 {
        head.save(batch);
    }
    Ok(())
}

/// The offset of the present time, or `least` if that is higher.
fn advanced(least: Offset, now: Now) -> Offset {
    Offset { micros: least.micros.max(now.instant.as_micros()), ..least }
}

/// Whether a head has the same type, expiry, floor and plain siblings as before.
fn is_same_collection(before: &Before, after: &ObjectState) -> bool {
    let (Before::State(before), false) = (before, after.entries().is_empty()) else { return false };
    let head = types::Head::of(after);
    head.value.as_ref().is_some_and(|value| value.kind().container().is_some())
        && before.decode().is_ok_and(|before| {
            types::Head::of(&before) == head && before.siblings() == after.siblings()
        })
}

fn fingerprint(encoded: &EncodedState, state: &ObjectState) -> Fingerprint {
    match encoded.is_strong().then(|| StrongState::decode(encoded.as_bytes())) {
        Some(Ok(strong)) => Fingerprint::with_version(state, strong.version),
        _ => Fingerprint::of(state),
    }
}

#[cfg(test)]
mod tests;
