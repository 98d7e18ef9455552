//! How a store keeps the indexes of keys.
//!
//! ```text
//! index          = shard (1 byte) start that created it (8) number (4)
//! head:          "i/h/" index            last start, shards, ownership, order, bucket, generation, last use,
//!                                        covered partitions, format; empty once it has ended
//! in key order:  "i/r/" index key        rest of a long key, size of the state, outline
//! by token:      "i/r/" index token hash nothing
//! ```

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::identity::BootNumber;
use crate::object::fields::{DecodeError, Reader, put_bytes, put_number};
use crate::object::{BucketName, Generation, Key, ObjectKey, ObjectState};
use crate::protocol::store::{KeyRange, ScanItem};
use crate::time::WallTime;
use crate::token::{Partition, Token};

const HEADS: &[u8] = b"i/h/";
const ROWS: &[u8] = b"i/r/";
const ID_BYTES: usize = 13;

/// The last byte of a head. An older release drops it when it continues the index, which is then built anew: that release
/// may mark a partition as covered because of a wrong count.
const FORMAT: u8 = 1;

/// A row has only so many bytes of a key, and then its hash. Keys that begin alike so far are sorted when they are read.
const MAX_SORTED_BYTES: usize = 2000;

/// The range of all indexes. Together they can be lost without harm, since readers build them anew.
pub fn key_index_rows() -> KeyRange {
    KeyRange::of_prefix(b"i/")
}

pub(super) const fn heads() -> KeyRange {
    KeyRange::of_prefix(HEADS)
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

    pub(super) fn of_head(key: &[u8]) -> Option<Self> {
        key.strip_prefix(HEADS)?.try_into().ok().map(Self)
    }

    pub(super) const fn shard(self) -> u8 {
        self.0[0]
    }

    pub(super) fn head_key(self) -> Bytes {
        [HEADS, &self.0].concat().into()
    }

    fn key(self, sorted: &[u8], hash: &[u8]) -> Bytes {
        [ROWS, &self.0, sorted, hash].concat().into()
    }

    /// The rows of keys from `from` on that begin with `prefix`, and perhaps some long keys beside them.
    pub(super) fn keys(self, from: &[u8], prefix: &[u8]) -> KeyRange {
        KeyRange { from: self.key(sorted_part(from), &[]), to: self.key(sorted_part(prefix), &[]) }
    }

    pub(super) fn tokens(self, first: Token, last: Token) -> KeyRange {
        KeyRange {
            from: self.key(&first.to_be_bytes(), &[]),
            to: self.key(&last.to_be_bytes(), &[]),
        }
    }

    pub(super) fn row_key(self, order: Order, object: &ObjectKey) -> Bytes {
        let key = object.key().as_bytes();
        match order {
            Order::Token => self.key(&object.token().to_be_bytes(), &xxh3_64(key).to_be_bytes()),
            Order::Key if key.len() <= MAX_SORTED_BYTES => self.key(key, &[]),
            Order::Key => self.key(sorted_part(key), &xxh3_128(key).to_be_bytes()),
        }
    }
}

/// The part of a key by which rows are sorted.
pub(super) fn sorted_part(key: &[u8]) -> &[u8] {
    &key[..key.len().min(MAX_SORTED_BYTES)]
}

pub(super) fn token_in(row: &ScanItem) -> Option<Token> {
    Some(Token::new(u128::from_be_bytes(*row.key.get(ROWS.len() + ID_BYTES..)?.first_chunk()?)))
}

/// What a listing shows of an object.
#[derive(Clone, Debug)]
pub(super) struct Listed {
    pub(super) outline: ObjectState,
    /// The size of the whole state.
    pub(super) bytes: u64,
}

impl Listed {
    pub(super) fn encode(&self, key: &Key) -> Bytes {
        let mut row = BytesMut::new();
        put_bytes(&mut row, key.as_bytes().get(MAX_SORTED_BYTES..).unwrap_or_default());
        put_number(&mut row, self.bytes);
        row.put_slice(&self.outline.encode());
        row.freeze()
    }

    /// None if the row is damaged.
    pub(super) fn decode(row: &ScanItem) -> Option<(Bytes, Self)> {
        let mut value = Reader::new(row.value.clone().ok()?);
        let (rest, bytes) = (value.bytes().ok()?, value.number().ok()?);
        let key = [sorted_part(row.key.get(ROWS.len() + ID_BYTES..)?), &rest].concat();
        Some((key.into(), Self { outline: ObjectState::decode(&value.rest()).ok()?, bytes }))
    }
}

/// The circumstances under which an index was last maintained. Under others it may have missed writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tenure {
    pub(super) boot: BootNumber,
    pub(super) shards: u8,
    /// A hash of the shard's partitions.
    pub(super) ownership: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Head {
    pub(super) bucket: BucketName,
    pub(super) generation: Generation,
    pub(super) order: Order,
    pub(super) used_at: WallTime,
    /// The partitions of which the index has every key.
    pub(super) covered: BTreeSet<Partition>,
}

impl Head {
    pub(super) fn encode(&self, tenure: Tenure) -> Bytes {
        let mut row = BytesMut::new();
        row.put_u64(tenure.boot.0);
        row.put_u8(tenure.shards);
        row.put_u64(tenure.ownership);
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

    pub(super) fn decode(row: Bytes) -> Result<(Self, Tenure), DecodeError> {
        let mut row = Reader::new(row);
        let tenure =
            Tenure { boot: BootNumber(row.fixed()?), shards: row.byte()?, ownership: row.fixed()? };
        let order = if row.flag()? { Order::Token } else { Order::Key };
        let (bucket, generation, used_at) = (
            BucketName::new(row.bytes()?)?,
            Generation(row.number()?),
            WallTime::from_millis(row.number()?),
        );
        let covered = (0..row.number()?).map(|_| Ok(Partition::new(row.number()? as u32)));
        let covered = covered.collect::<Result<_, DecodeError>>()?;
        match row.byte()? {
            FORMAT => Ok((Self { bucket, generation, order, used_at, covered }, tenure)),
            other => Err(DecodeError::UnknownFormat(other)),
        }
    }
}
