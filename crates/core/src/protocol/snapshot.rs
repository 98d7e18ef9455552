//! Several rows of one typed object in one message: a replica's snapshot for a read, or the rows of a command (safety
//! rule 24). That keeps commands whole, for readers and on each replica.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::encoded::EncodedState;
use crate::object::fields::{Reader, put_bytes, put_name, put_number};
use crate::object::{DecodeError, Generation, ObjectDigest, ObjectKey};
use crate::ring::RegionId;

/// The most member rows in a snapshot, including the removed ones that await a collection round.
pub const MAX_SNAPSHOT_ROWS: usize = 1024;
/// The size of the member rows above which a snapshot has none, unless it is a single one.
pub const MAX_SNAPSHOT_BYTES: usize = 4 << 20;

pub type EncodedRow = (ObjectKey, EncodedState);

/// The members that a get reads together with their head. Needs the third data format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberQuery {
    /// These rows; at least one.
    Named(Vec<ObjectKey>),
    /// All rows. Only primaries have them.
    All,
    /// All rows, from the primaries of another region. The wire carries it as [`Self::All`].
    AllIn(RegionId),
}

impl MemberQuery {
    /// No keys mean [`Self::All`].
    pub fn from_keys(keys: Vec<ObjectKey>) -> Self {
        if keys.is_empty() { Self::All } else { Self::Named(keys) }
    }

    /// The inverse of [`Self::from_keys`].
    pub fn keys(&self) -> &[ObjectKey] {
        match self {
            Self::Named(keys) => keys,
            Self::All | Self::AllIn(_) => &[],
        }
    }

    pub const fn is_all(&self) -> bool {
        !matches!(self, Self::Named(_))
    }

    pub(crate) const fn region(&self) -> Option<RegionId> {
        if let Self::AllIn(region) = self { Some(*region) } else { None }
    }

    /// Moves the keys to their bucket's current generation.
    pub(crate) fn resolve(self: Arc<Self>, generation: Generation) -> Arc<Self> {
        if self.keys().iter().all(|key| key.generation() == generation) {
            return self;
        }
        Arc::new(Self::Named(self.keys().iter().map(|key| key.in_generation(generation)).collect()))
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        put_number(&mut out, self.keys().len() as u64);
        self.keys().iter().for_each(|key| put_name(&mut out, key));
        out.freeze()
    }

    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(encoded);
        let keys = (0..reader.count(2)?).map(|_| reader.name()).collect::<Result<_, _>>()?;
        reader.end().map(|()| Self::from_keys(keys))
    }
}

/// A replica's rows of one object, at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub head: Option<EncodedState>,
    /// The requested rows that the replica has. `None` if they are too many or too large, or if one of them is damaged.
    pub members: Option<Vec<EncodedRow>>,
}

impl Snapshot {
    /// `None` if the replica has none of the rows. Only replicas compare it, so it need not be cryptographic.
    pub fn digest(&self) -> Option<ObjectDigest> {
        if self.head.is_none() && self.members.as_ref().is_some_and(Vec::is_empty) {
            return None;
        }
        let head = self.head.as_ref().map_or(&[][..], |head| head.as_bytes());
        let mut sum = xxh3_128_with_seed(head, self.members.is_some().into());
        for (key, state) in self.members.iter().flatten() {
            let seed = xxh3_64(key.store_key().as_bytes());
            sum = sum.wrapping_add(xxh3_128_with_seed(state.as_bytes(), seed));
        }
        Some(ObjectDigest::new(sum.to_be_bytes()))
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(self.head.is_some().into());
        if let Some(head) = &self.head {
            put_bytes(&mut out, head.as_bytes());
        }
        out.put_u8(self.members.is_some().into());
        if let Some(members) = &self.members {
            put_rows(&mut out, members);
        }
        out.freeze()
    }

    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(encoded);
        let head = reader.flag()?.then(|| reader.bytes()).transpose()?;
        let members = reader.flag()?.then(|| read_rows(&mut reader)).transpose()?;
        reader.end()?;
        Ok(Self { head: head.map(EncodedState::from_bytes), members })
    }
}

/// The rows of a command after its first. They are one pointer, since most writes have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoreRows(Option<Arc<Vec<EncodedRow>>>);

impl MoreRows {
    pub const NONE: Self = Self(None);

    pub fn new(rows: Vec<EncodedRow>) -> Self {
        Self((!rows.is_empty()).then(|| Arc::new(rows)))
    }

    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    #[inline]
    pub fn as_slice(&self) -> &[EncodedRow] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }

    /// The size of the states.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.as_slice().iter().map(|(_, state)| state.as_bytes().len()).sum()
    }

    /// No rows take no bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        if !self.is_empty() {
            put_rows(&mut out, self.as_slice());
        }
        out.freeze()
    }

    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        if encoded.is_empty() {
            return Ok(Self::NONE);
        }
        let mut reader = Reader::new(encoded);
        let rows = read_rows(&mut reader)?;
        reader.end().map(|()| Self::new(rows))
    }
}

fn put_rows(out: &mut BytesMut, rows: &[EncodedRow]) {
    put_number(out, rows.len() as u64);
    for (key, state) in rows {
        put_name(out, key);
        put_bytes(out, state.as_bytes());
    }
}

fn read_rows(reader: &mut Reader) -> Result<Vec<EncodedRow>, DecodeError> {
    let rows = 0..reader.count(3)?;
    rows.map(|_| Ok((reader.name()?, EncodedState::from_bytes(reader.bytes()?)))).collect()
}
