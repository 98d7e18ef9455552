//! The on-disk format of change logs.
//!
//! ```text
//! log   = shard (1 byte) offset at which it started (16)
//! head:   "w/h/" log          shards, bucket, trimmed, expiry, appended, covered partitions; empty once it has ended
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

const HEAD_PREFIX: &[u8] = b"w/h/";
const ENTRY_PREFIX: &[u8] = b"w/e/";

/// The key range of all change logs. It is safe to lose the whole range, because readers detect the loss.
pub fn change_log_rows() -> KeyRange {
    KeyRange::for_prefix(b"w/")
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LogId {
    pub(super) shard: u8,
    pub(super) started: Offset,
}

#[derive(Clone, Debug)]
pub(super) struct LogHead {
    pub(super) id: LogId,
    /// The node's shard count, which determines the partitions in this log.
    pub(super) shards: u8,
    pub(super) bucket: BucketName,
    /// The log has all entries after this offset.
    pub(super) trimmed: Offset,
    /// When the log ends, unless a read extends it.
    pub(super) expires_at: WallTime,
    /// The time of the last read in this run.
    pub(super) read_at: WallTime,
    /// Total number of entries appended.
    pub(super) appended: u64,
    /// The value of `appended` when this head was last saved.
    pub(super) saved: u64,
    /// The partitions in which every change gets an entry.
    pub(super) covered: BTreeSet<Partition>,
    /// Checkpoints of this run's latest entries, starting with a durable one. A new log starts with a
    /// checkpoint for its creation.
    pub(super) recent: VecDeque<Checkpoint>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) number: u64,
    pub(super) written_at: WallTime,
    pub(super) kind: EntryKind,
}

#[derive(Debug)]
pub(super) enum EntryKind {
    Key(Key, Fingerprint),
    /// The member with this name has changed.
    Member(Key, Bytes),
    /// A collection's head changed only in its stamp, which happens on every insertion.
    Touched(Key, Fingerprint),
    /// This node has received the whole partition.
    Partition(Partition),
    /// The node has started. This entry gives readers a checkpoint in the new run even if nothing else is
    /// written.
    Boot,
}

/// Entries with their offsets; `None` for a damaged entry.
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
        self.key(HEAD_PREFIX).freeze()
    }

    pub(super) fn entry_key(self, offset: Offset) -> Bytes {
        let mut key = self.key(ENTRY_PREFIX);
        put_offset(&mut key, offset);
        key.freeze()
    }

    pub(super) fn mark_ended(self, batch: &mut Batch) {
        batch.put(Keyspace::Meta, self.head_key(), Bytes::new());
    }

    pub(super) fn is_marked_ended(self, store: &dyn ReadStore) -> Result<bool, StoreError> {
        Ok(store.get(Keyspace::Meta, &self.head_key())?.is_some_and(|head| head.is_empty()))
    }

    /// Reads the entries after an offset. Also returns whether there may be more.
    pub(super) fn entries(
        self,
        after: Offset,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<(Entries, bool), StoreError> {
        let range =
            KeyRange { from: self.entry_key(after.next()), to: self.key(ENTRY_PREFIX).freeze() };
        let (rows, has_more) = scan_page(store, Keyspace::Meta, &range, limit)?;
        let entries = rows.into_iter().filter_map(|row| {
            let offset = parse_offset(row.key.get(range.to.len()..)?)?;
            Some((offset, row.value.ok().and_then(|value| Entry::decode(value).ok())))
        });
        Ok((entries.collect(), has_more))
    }
}

/// Loads the log heads of all shards. A head is `None` if it is damaged or its log has ended.
pub(super) fn load_heads(
    store: &dyn ReadStore,
) -> Result<Vec<(LogId, Option<LogHead>)>, StoreError> {
    let rows = store.scan(Keyspace::Meta, &KeyRange::for_prefix(HEAD_PREFIX), usize::MAX)?;
    let heads = rows.into_iter().filter_map(|row| {
        let (&shard, started) = row.key.get(HEAD_PREFIX.len()..)?.split_first()?;
        let id = LogId { shard, started: parse_offset(started)? };
        Some((id, row.value.ok().and_then(|value| LogHead::decode(id, value).ok())))
    });
    Ok(heads.collect())
}

impl LogHead {
    pub(super) fn save(&mut self, batch: &mut Batch) {
        let mut row = BytesMut::new();
        row.put_u8(self.shards);
        put_bytes(&mut row, self.bucket.as_bytes());
        put_offset(&mut row, self.trimmed);
        put_number(&mut row, self.expires_at.as_millis());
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
        let trimmed = Offset { boot: row.fixed_u64()?, micros: row.fixed_u64()? };
        let (expires_at, appended) = (WallTime::from_millis(row.number()?), row.number()?);
        let covered =
            (0..row.number()?).map(|_| read_partition(&mut row)).collect::<Result<_, _>>()?;
        let (read_at, saved, recent) = (WallTime::default(), appended, VecDeque::new());
        Ok(Self {
            id,
            shards,
            bucket,
            trimmed,
            expires_at,
            read_at,
            appended,
            saved,
            covered,
            recent,
        })
    }

    /// Returns the newest checkpoint at or before `durable`, and discards earlier ones.
    pub(super) fn advance_checkpoint(&mut self, durable: Offset) -> Option<Checkpoint> {
        while self.recent.get(1).is_some_and(|next| next.offset <= durable) {
            self.recent.pop_front();
        }
        self.recent.front().copied().filter(|first| first.offset <= durable)
    }

    /// Whether `checkpoint` came from this log. Assumes that the reader has already read every trimmed entry.
    pub(super) fn has_checkpoint(&self, checkpoint: Checkpoint, store: &dyn ReadStore) -> bool {
        if checkpoint.offset <= self.trimmed {
            // The reader is past the last trimmed entry, so this log can't have given it an older checkpoint.
            return checkpoint.offset == self.trimmed;
        }
        if self.recent.front() == Some(&checkpoint) {
            return true;
        }
        match store.get(Keyspace::Meta, &self.id.entry_key(checkpoint.offset)) {
            Ok(None) => false,
            Ok(Some(row)) => Entry::decode(row)
                .ok()
                .is_none_or(|entry| entry.written_at == checkpoint.written_at),
            // Damage doesn't indicate a restore.
            Err(_) => true,
        }
    }

    pub(super) fn append(
        &mut self,
        offset: Offset,
        written_at: WallTime,
        kind: EntryKind,
        batch: &mut Batch,
    ) {
        let mut row = BytesMut::with_capacity(64);
        put_number(&mut row, self.appended);
        put_number(&mut row, written_at.as_millis());
        let is_touched = matches!(kind, EntryKind::Touched(..));
        match kind {
            EntryKind::Key(key, Fingerprint(fingerprint))
            | EntryKind::Touched(key, Fingerprint(fingerprint)) => {
                row.put_u8(if is_touched { 4 } else { 0 });
                row.put_u64(fingerprint);
                row.put_slice(key.as_bytes());
            }
            EntryKind::Partition(partition) => {
                row.put_u8(1);
                put_number(&mut row, partition.get().into());
            }
            EntryKind::Boot => row.put_u8(2),
            EntryKind::Member(key, name) => {
                row.put_u8(3);
                put_bytes(&mut row, &name);
                row.put_slice(key.as_bytes());
            }
        }
        self.appended += 1;
        self.recent.push_back(Checkpoint { offset, written_at });
        batch.put(Keyspace::Meta, self.id.entry_key(offset), row.freeze());
    }
}

impl Entry {
    fn decode(row: Bytes) -> Result<Self, DecodeError> {
        let mut row = Reader::new(row);
        let (number, written_at) = (row.number()?, WallTime::from_millis(row.number()?));
        let kind = match row.byte()? {
            tag @ (0 | 4) => {
                let (fingerprint, key) = (Fingerprint(row.fixed_u64()?), Key::new(row.rest())?);
                if tag == 0 {
                    EntryKind::Key(key, fingerprint)
                } else {
                    EntryKind::Touched(key, fingerprint)
                }
            }
            1 => EntryKind::Partition(read_partition(&mut row)?),
            2 => EntryKind::Boot,
            3 => {
                let name = row.bytes()?;
                EntryKind::Member(Key::new(row.rest())?, name)
            }
            _ => return Err(DecodeError::NotCanonical("an unknown kind of entry")),
        };
        Ok(Self { number, written_at, kind })
    }
}

fn read_partition(row: &mut Reader) -> Result<Partition, DecodeError> {
    Ok(Partition::new(row.number()? as u32))
}

fn put_offset(out: &mut BytesMut, offset: Offset) {
    out.put_u64(offset.boot);
    out.put_u64(offset.micros);
}

fn parse_offset(mut bytes: &[u8]) -> Option<Offset> {
    Some(Offset { boot: bytes.try_get_u64().ok()?, micros: bytes.try_get_u64().ok()? })
}
