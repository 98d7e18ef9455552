//! The on-disk format of key indexes.
//!
//! ```text
//! index          = shard (1 byte) creating boot (8) number (4)
//! head:          "i/h/" index            last boot, shards, ownership, order, bucket, generation, last use,
//!                                        covered partitions, format; empty once dropped
//! in key order:  "i/r/" index key        rest of a long key, size of the state, outline
//! by token:      "i/r/" index token hash nothing
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::identity::BootNumber;
use crate::object::fields::{DecodeError, Reader, put_bytes, put_number};
use crate::object::{BucketName, Generation, Key, ObjectKey, ObjectState};
use crate::protocol::keys::KeysRequest;
use crate::protocol::store::{KeyRange, ScanItem};
use crate::time::WallTime;
use crate::token::{Partition, Token};

const HEAD_PREFIX: &[u8] = b"i/h/";
const ROW_PREFIX: &[u8] = b"i/r/";
const ID_BYTES: usize = 13;

/// The format marker that ends a head. An older release omits it when it resumes the index, which forces a
/// rebuild. The rebuild is needed because that release may mark a partition as covered based on a wrong
/// count.
const FORMAT: u8 = 1;

/// Maximum number of bytes of an object's key stored in its row key. Longer keys are truncated and followed
/// by a hash, so keys with the same truncated prefix must be sorted when read.
const MAX_SORT_PREFIX_BYTES: usize = 2000;

/// The key range of all indexes. It is safe to lose the whole range, because listings rebuild them.
pub fn key_index_rows() -> KeyRange {
    KeyRange::for_prefix(b"i/")
}

pub(super) const fn head_range() -> KeyRange {
    KeyRange::for_prefix(HEAD_PREFIX)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Order {
    Key,
    Token,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexId([u8; ID_BYTES]);

impl IndexId {
    pub(super) fn new(shard: u8, boot: BootNumber, number: u32) -> Self {
        let mut id = [shard; ID_BYTES];
        id[1..9].copy_from_slice(&boot.0.to_be_bytes());
        id[9..].copy_from_slice(&number.to_be_bytes());
        Self(id)
    }

    pub(super) fn from_head_key(key: &[u8]) -> Option<Self> {
        key.strip_prefix(HEAD_PREFIX)?.try_into().ok().map(Self)
    }

    pub(super) const fn shard(self) -> u8 {
        self.0[0]
    }

    pub(super) fn head_key(self) -> Bytes {
        [HEAD_PREFIX, &self.0].concat().into()
    }

    fn key(self, sort_key: &[u8], hash: &[u8]) -> Bytes {
        [ROW_PREFIX, &self.0, sort_key, hash].concat().into()
    }

    /// The rows of the keys that start with `prefix`. They may include long keys that don't.
    pub(super) fn rows_with(self, prefix: &[u8]) -> KeyRange {
        let prefix = self.key(sort_prefix(prefix), &[]);
        KeyRange { from: prefix.clone(), to: prefix }
    }

    /// The rows of the keys that a request selects. They may include long keys that it doesn't.
    pub(super) fn selected_rows(self, request: &KeysRequest) -> Range<Bytes> {
        let KeysRequest { prefix, bounds, after, .. } = request;
        let after_all_with =
            |prefix: &[u8]| self.rows_with(prefix).end().expect("a row key begins with a letter");
        let before = |key: &Bytes| {
            if key.len() > MAX_SORT_PREFIX_BYTES { after_all_with(key) } else { self.key(key, &[]) }
        };
        let after = after.as_ref().map(Key::as_bytes);
        let (low, high) = if bounds.is_descending { (None, after) } else { (after, None) };
        let start = low.into_iter().fold(prefix.max(&bounds.start), Ord::max);
        let end =
            high.into_iter().chain(&bounds.end).map(before).fold(after_all_with(prefix), Ord::min);
        self.key(sort_prefix(start), &[])..end
    }

    pub(super) fn token_range(self, first: Token, last: Token) -> KeyRange {
        KeyRange {
            from: self.key(&first.to_be_bytes(), &[]),
            to: self.key(&last.to_be_bytes(), &[]),
        }
    }

    pub(super) fn row_key(self, order: Order, object: &ObjectKey) -> Bytes {
        let key = object.key().as_bytes();
        match order {
            Order::Token => self.key(&object.token().to_be_bytes(), &xxh3_64(key).to_be_bytes()),
            Order::Key if key.len() <= MAX_SORT_PREFIX_BYTES => self.key(key, &[]),
            Order::Key => self.key(sort_prefix(key), &xxh3_128(key).to_be_bytes()),
        }
    }
}

/// The part of a key by which rows are sorted.
pub(super) fn sort_prefix(key: &[u8]) -> &[u8] {
    &key[..key.len().min(MAX_SORT_PREFIX_BYTES)]
}

pub(super) fn row_token(row: &ScanItem) -> Option<Token> {
    Some(Token::new(u128::from_be_bytes(
        *row.key.get(ROW_PREFIX.len() + ID_BYTES..)?.first_chunk()?,
    )))
}

/// The per-object data that a listing returns.
#[derive(Clone, Debug)]
pub(in crate::replica) struct IndexEntry {
    pub(in crate::replica) outline: ObjectState,
    /// The size of the whole state.
    pub(in crate::replica) bytes: u64,
}

impl IndexEntry {
    pub(super) fn encode(&self, key: &Key) -> Bytes {
        let mut row = BytesMut::new();
        put_bytes(&mut row, key.as_bytes().get(MAX_SORT_PREFIX_BYTES..).unwrap_or_default());
        put_number(&mut row, self.bytes);
        row.put_slice(&self.outline.encode());
        row.freeze()
    }

    /// Decodes a row into its key and entry. Returns `None` if the row is damaged.
    pub(super) fn decode(row: &ScanItem) -> Option<(Bytes, Self)> {
        let mut value = Reader::new(row.value.clone().ok()?);
        let (rest, bytes) = (value.bytes().ok()?, value.number().ok()?);
        let key = [sort_prefix(row.key.get(ROW_PREFIX.len() + ID_BYTES..)?), &rest].concat();
        Some((key.into(), Self { outline: ObjectState::decode(&value.rest()).ok()?, bytes }))
    }
}

/// The boot and shard layout under which an index was last maintained. If these don't match at startup, the
/// index may have missed writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct IndexScope {
    pub(super) boot: BootNumber,
    pub(super) shards: u8,
    /// A hash of the shard's partitions.
    pub(super) ownership: u64,
}

#[derive(Clone, Debug)]
pub(super) struct IndexHead {
    pub(super) bucket: BucketName,
    pub(super) generation: Generation,
    pub(super) order: Order,
    pub(super) used_at: WallTime,
    /// The partitions that are fully indexed.
    pub(super) covered: BTreeSet<Partition>,
}

impl IndexHead {
    pub(super) fn encode(&self, scope: IndexScope) -> Bytes {
        let mut row = BytesMut::new();
        row.put_u64(scope.boot.0);
        row.put_u8(scope.shards);
        row.put_u64(scope.ownership);
        row.put_u8(u8::from(self.order == Order::Token));
        put_bytes(&mut row, self.bucket.as_bytes());
        put_number(&mut row, self.generation.0);
        put_number(&mut row, self.used_at.as_millis());
        put_number(&mut row, self.covered.len() as u64);
        for partition in &self.covered {
            put_number(&mut row, partition.get().into());
        }
        row.put_u8(FORMAT);
        row.freeze()
    }

    pub(super) fn decode(row: Bytes) -> Result<(Self, IndexScope), DecodeError> {
        let mut row = Reader::new(row);
        let scope = IndexScope {
            boot: BootNumber(row.fixed_u64()?),
            shards: row.byte()?,
            ownership: row.fixed_u64()?,
        };
        let order = if row.flag()? { Order::Token } else { Order::Key };
        let (bucket, generation, used_at) = (
            BucketName::new(row.bytes()?)?,
            Generation(row.number()?),
            WallTime::from_millis(row.number()?),
        );
        let covered = (0..row.number()?).map(|_| Ok(Partition::new(row.number()? as u32)));
        let covered = covered.collect::<Result<_, DecodeError>>()?;
        match row.byte()? {
            FORMAT => Ok((Self { bucket, generation, order, used_at, covered }, scope)),
            other => Err(DecodeError::UnknownFormat(other)),
        }
    }
}
