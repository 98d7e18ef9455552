//! How a store keeps change logs.
//!
//! ```text
//! log   = shard (1 byte) offset at which it started (16)
//! head:   "w/h/" log          shards, bucket, trimmed, until, appended, covered partitions; empty once it has ended
//! entry:  "w/e/" log offset   number, time, then 0 fingerprint key, or 1 partition, or 2,
//!                             or 3 member key, or 4 fingerprint key
//! ```

use std::collections::{BTreeSet, VecDeque};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::object::fields::{DecodeError, Reader, put_bytes, put_number};
use crate::object::{BucketName, Key};
use crate::protocol::changes::{Checkpoint, Fingerprint, Offset};
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError, scan_page};
use crate::time::WallTime;
use crate::token::Partition;

const HEADS: &[u8] = b"w/h/";
const ENTRIES: &[u8] = b"w/e/";

/// The range of all change logs. Together they can be lost without harm, since readers notice that.
pub fn change_log_rows() -> KeyRange {
    KeyRange::of_prefix(b"w/")
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LogId {
    pub(super) shard: u8,
    pub(super) started: Offset,
}

#[derive(Clone, Debug)]
pub(super) struct Head {
    pub(super) id: LogId,
    /// The node's number of shards, which decides what this log is about.
    pub(super) shards: u8,
    pub(super) bucket: BucketName,
    /// The log has all entries after this offset.
    pub(super) trimmed: Offset,
    /// When the log ends unless somebody reads it.
    pub(super) until: WallTime,
    /// When it was last read since the start.
    pub(super) read_at: WallTime,
    /// How many entries it has ever had, and how many when this head was last written.
    pub(super) appended: u64,
    pub(super) saved: u64,
    /// The partitions in which every change gets an entry.
    pub(super) covered: BTreeSet<Partition>,
    /// The last entries since the node's start, from one that is on disk. A new log begins with one for itself.
    pub(super) recent: VecDeque<Checkpoint>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) number: u64,
    pub(super) at: WallTime,
    pub(super) subject: Subject,
}

#[derive(Debug)]
pub(super) enum Subject {
    Key(Key, Fingerprint),
    /// The member with this name has changed.
    Member(Key, Bytes),
    /// The head of a collection has a new stamp, as after each insertion, and says the same as before.
    Touched(Key, Fingerprint),
    /// This node has received the whole partition.
    Partition(Partition),
    /// The node has started. Readers get a checkpoint of this run even if nothing is written.
    Boot,
}

/// Entries by their offsets; none for a damaged one.
pub(super) type Entries = Vec<(Offset, Option<Entry>)>;

impl LogId {
    fn key(self, prefix: &[u8]) -> BytesMut {
        let mut key = BytesMut::with_capacity(prefix.len() + 33);
        key.put_slice(prefix);
        key.put_u8(self.shard);
        put_offset(&mut key, self.started);
        key
    }

    pub(super) fn head_key(self) -> Bytes {
        self.key(HEADS).freeze()
    }

    pub(super) fn entry_key(self, offset: Offset) -> Bytes {
        let mut key = self.key(ENTRIES);
        put_offset(&mut key, offset);
        key.freeze()
    }

    pub(super) fn mark_ended(self, batch: &mut Batch) {
        batch.put(Keyspace::Meta, self.head_key(), Bytes::new());
    }

    pub(super) fn is_marked_ended(self, store: &dyn ReadStore) -> Result<bool, StoreError> {
        Ok(store.get(Keyspace::Meta, &self.head_key())?.is_some_and(|head| head.is_empty()))
    }

    /// The entries after an offset, and whether there may be more.
    pub(super) fn entries(
        self,
        after: Offset,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<(Entries, bool), StoreError> {
        let range = KeyRange { from: self.entry_key(after.next()), to: self.key(ENTRIES).freeze() };
        let (rows, has_more) = scan_page(store, Keyspace::Meta, &range, limit)?;
        let entries = rows.into_iter().filter_map(|row| {
            let offset = offset(row.key.get(range.to.len()..)?)?;
            Some((offset, row.value.ok().and_then(|value| Entry::decode(value).ok())))
        });
        Ok((entries.collect(), has_more))
    }
}

/// The logs of all shards, each with its head unless it has ended or the head is damaged.
pub(super) fn heads(store: &dyn ReadStore) -> Result<Vec<(LogId, Option<Head>)>, StoreError> {
    let rows = store.scan(Keyspace::Meta, &KeyRange::of_prefix(HEADS), usize::MAX)?;
    let heads = rows.into_iter().filter_map(|row| {
        let (&shard, started) = row.key.get(HEADS.len()..)?.split_first()?;
        let id = LogId { shard, started: offset(started)? };
        Some((id, row.value.ok().and_then(|value| Head::decode(id, value).ok())))
    });
    Ok(heads.collect())
}

impl Head {
    pub(super) fn save(&mut self, batch: &mut Batch) {
        let mut row = BytesMut::new();
        row.put_u8(self.shards);
        put_bytes(&mut row, self.bucket.as_bytes());
        put_offset(&mut row, self.trimmed);
        put_number(&mut row, self.until.as_millis());
        put_number(&mut row, self.appended);
        put_number(&mut row, self.covered.len() as u64);
        for partition in &self.covered {
            put_number(&mut row, partition.get().into());
        }
        self.saved = self.appended;
        batch.put(Keyspace::Meta, self.id.head_key(), row.freeze());
    }

    fn decode(id: LogId, row: Bytes) -> Result<Self, DecodeError> {
        let mut row = Reader::new(row);
        let (shards, bucket) = (row.byte()?, BucketName::new(row.bytes()?)?);
        let trimmed = Offset { boot: row.fixed()?, micros: row.fixed()? };
        let (until, appended) = (WallTime::from_millis(row.number()?), row.number()?);
        let covered = (0..row.number()?).map(|_| partition(&mut row)).collect::<Result<_, _>>()?;
        let (read_at, saved, recent) = (WallTime::default(), appended, VecDeque::new());
        Ok(Self { id, shards, bucket, trimmed, until, read_at, appended, saved, covered, recent })
    }

    /// The newest entry up to an offset that is on disk. Earlier ones are forgotten.
    pub(super) fn advance_checkpoint(&mut self, durable: Offset) -> Option<Checkpoint> {
        while self.recent.get(1).is_some_and(|next| next.offset <= durable) {
            self.recent.pop_front();
        }
        self.recent.front().copied().filter(|first| first.offset <= durable)
    }

    /// Whether this is the log in which a reader, which has not missed any trimmed entry, got this checkpoint.
    pub(super) fn has(&self, checkpoint: Checkpoint, store: &dyn ReadStore) -> bool {
        if checkpoint.offset <= self.trimmed {
            // The reader has passed the last trimmed entry, so it got no older checkpoint from this log.
            return checkpoint.offset == self.trimmed;
        }
        if self.recent.front() == Some(&checkpoint) {
            return true;
        }
        match store.get(Keyspace::Meta, &self.id.entry_key(checkpoint.offset)) {
            Ok(None) => false,
            Ok(Some(row)) => Entry::decode(row).ok().is_none_or(|it| it.at == checkpoint.written),
            // Damage is no sign of a restore.
            Err(_) => true,
        }
    }

    pub(super) fn append(
        &mut self,
        offset: Offset,
        at: WallTime,
        subject: Subject,
        batch: &mut Batch,
    ) {
        let mut row = BytesMut::with_capacity(64);
        put_number(&mut row, self.appended);
        put_number(&mut row, at.as_millis());
        let is_touched = matches!(subject, Subject::Touched(..));
        match subject {
            Subject::Key(key, Fingerprint(fingerprint))
            | Subject::Touched(key, Fingerprint(fingerprint)) => {
                row.put_u8(if is_touched { 4 } else { 0 });
                row.put_u64(fingerprint);
                row.put_slice(key.as_bytes());
            }
            Subject::Partition(partition) => {
                row.put_u8(1);
                put_number(&mut row, partition.get().into());
            }
            Subject::Boot => row.put_u8(2),
            Subject::Member(key, name) => {
                row.put_u8(3);
                put_bytes(&mut row, &name);
                row.put_slice(key.as_bytes());
            }
        }
        self.appended += 1;
        self.recent.push_back(Checkpoint { offset, written: at });
        batch.put(Keyspace::Meta, self.id.entry_key(offset), row.freeze());
    }
}

impl Entry {
    fn decode(row: Bytes) -> Result<Self, DecodeError> {
        let mut row = Reader::new(row);
        let (number, at) = (row.number()?, WallTime::from_millis(row.number()?));
        let subject = match row.byte()? {
            kind @ (0 | 4) => {
                let (fingerprint, key) = (Fingerprint(row.fixed()?), Key::new(row.rest())?);
                if kind == 0 {
                    Subject::Key(key, fingerprint)
                } else {
                    Subject::Touched(key, fingerprint)
                }
            }
            1 => Subject::Partition(partition(&mut row)?),
            2 => Subject::Boot,
            3 => {
                let name = row.bytes()?;
                Subject::Member(Key::new(row.rest())?, name)
            }
            _ => return Err(DecodeError::NotCanonical("an unknown kind of entry")),
        };
        Ok(Self { number, at, subject })
    }
}

fn partition(row: &mut Reader) -> Result<Partition, DecodeError> {
    Ok(Partition::new(row.number()? as u32))
}

fn put_offset(out: &mut BytesMut, offset: Offset) {
    out.put_u64(offset.boot);
    out.put_u64(offset.micros);
}

fn offset(mut bytes: &[u8]) -> Option<Offset> {
    Some(Offset { boot: bytes.try_get_u64().ok()?, micros: bytes.try_get_u64().ok()? })
}
