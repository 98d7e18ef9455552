//! The state of a strong key: one value on which a majority of the key's owners agrees ([`crate::strong`]).
//!
//! ```text
//! state = format (1 byte, 2) round draw: 8 bytes, version fence time, forgotten forgotten,
//!         count, count × write, content
//! content = 0 (a tombstone) | 1 value | 2 the encoded state of a legacy object
//! write = id: 16 bytes, kind (1 byte: 1 has a sum, 2 is retryable, 4 was refused), time version, sum: 8 bytes?
//! ```
//!
//! Numbers, kinds and values are encoded as in other states ([`super::codec`]).

pub(super) mod legacy;

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::fields::{DecodeError, Reader, put_number, put_value, read_value};
use super::state::{ConflictRule, Content, ObjectState, Sibling, Value};
use crate::identity::ActorId;
use crate::time::{Stamp, WallTime};
use crate::version::{Dot, VersionVector};

/// The format byte that begins the encoded state of a strong key.
pub const STRONG_FORMAT: u8 = 2;

/// Orders proposals. Each attempt draws new random bits, so a ballot is never used for two states, even if a
/// node has lost its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// Counts up from 1. Round 0 is below every proposal.
    pub round: u64,
    pub draw: u64,
}

impl Ballot {
    /// The highest ballot of a round.
    pub const fn last_of(round: u64) -> Self {
        Self { round, draw: if round == 0 { 0 } else { u64::MAX } }
    }
}

/// Identifies a write, so that retries are recognised. 0 means that no id is assigned yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u128);

impl WriteId {
    /// Derives an id from the client's idempotency key and the request's `parts`. The lower half
    /// distinguishes different requests that use the same key.
    pub fn for_request(idempotency_key: u128, parts: &[&[u8]]) -> Self {
        let mut hasher = Xxh3::new();
        for part in parts {
            hasher.update(&(part.len() as u64).to_be_bytes());
            hasher.update(part);
        }
        Self(
            u128::from(xxh3_64(&idempotency_key.to_be_bytes())) << 64 | u128::from(hasher.digest()),
        )
    }

    /// Whether `other` is a different request with the same idempotency key.
    pub(crate) const fn is_reused_by(self, other: Self) -> bool {
        self.0 != other.0 && self.0 >> 64 == other.0 >> 64
    }
}

/// The state of a strong key. The default represents a key that was never written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrongState {
    /// The ballot under which this state was last proposed.
    pub ballot: Ballot,
    /// Increases with each change of the value, even across deletions. Serves as the entity tag and the
    /// fencing token.
    pub version: u64,
    pub content: Content,
    /// The siblings that the key had as an ordinary object, until a write replaces them. `content` is one of them.
    pub legacy: Option<Box<ObjectState>>,
    /// The highest fencing token of any write so far.
    pub fence: u64,
    /// When the value was last changed, by the proposer's clock.
    pub written_at: WallTime,
    /// The most recent writes, oldest first.
    pub recent: Vec<WriteRecord>,
    /// The latest request time among the writes dropped from `recent`: first for retryable writes, then for
    /// all others.
    pub forgotten_until: [WallTime; 2],
}

/// The record of a decided write, used to recognise retries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRecord {
    pub id: WriteId,
    /// Whether another attempt may arrive at any time, because the client chose the id or the write was
    /// already retried.
    pub is_retryable: bool,
    /// Whether a retry of the write was refused. An earlier attempt may still arrive, and must not succeed.
    pub is_refused: bool,
    /// When the write was first requested. All retries carry the same time, so clock skew between nodes
    /// doesn't matter.
    pub requested_at: WallTime,
    /// The key's version after the write; 0 if it deleted the key.
    pub version: u64,
    /// The resulting sum, if the write was an addition.
    pub sum: Option<i64>,
}

impl Default for StrongState {
    fn default() -> Self {
        Self {
            ballot: Ballot::default(),
            version: 0,
            content: Content::Tombstone,
            legacy: None,
            fence: 0,
            written_at: WallTime::default(),
            recent: Vec::new(),
            forgotten_until: Default::default(),
        }
    }
}

impl StrongState {
    /// How many writes with node-generated ids are remembered. These are retried immediately, if at all.
    pub const MAX_RECENT_WRITES: usize = 16;
    /// How many retryable writes are remembered, such as those with client-chosen ids. The limit is high
    /// because other clients keep writing while one waits for a dead node.
    pub const MAX_RETRYABLE_WRITES: usize = 1024;
    const MAX_RECORD_AGE: Duration = Duration::from_mins(1);

    /// Whether these bytes are the encoded state of a strong key.
    pub fn is_encoded(encoded: &[u8]) -> bool {
        encoded.first() == Some(&STRONG_FORMAT)
    }

    /// The value, even if it has expired. No node may treat it as absent based on its own clock alone.
    pub fn value(&self) -> Option<&Value> {
        match &self.content {
            Content::Value(value) => Some(value),
            Content::Tombstone => None,
        }
    }

    /// Replaces the value, and all siblings.
    pub(crate) fn replace(&mut self, content: Content) {
        (self.content, self.legacy) = (content, None);
    }

    /// Trims the response to a successful put, by dropping the bytes that the writer sent and the records of
    /// earlier writes.
    pub(crate) fn trim_for_writer(&mut self) {
        if let Content::Value(value) = &mut self.content {
            value.bytes.clear();
        }
        self.recent.drain(..self.recent.len().saturating_sub(1));
    }

    /// The size of all values.
    pub fn bytes(&self) -> usize {
        match &self.legacy {
            Some(object) => object.siblings.iter().map(|sibling| sibling.content.bytes()).sum(),
            None => self.content.bytes(),
        }
    }

    /// The version that clients see and use in conditions, or 0 if the key has no value.
    pub fn visible_version(&self) -> u64 {
        if self.value().is_some() { self.version } else { 0 }
    }

    /// Whether the value has expired as of `now`.
    pub fn has_expired(&self, now: WallTime) -> bool {
        let expiry = self.value().and_then(|value| value.metadata.expires_at);
        expiry.is_some_and(|expiry| expiry <= now)
    }

    /// Records a write, and evicts records of the same kind that exceed the count or age limit.
    pub(crate) fn remember(&mut self, write: WriteRecord, now: WallTime) {
        let max_records =
            if write.is_retryable { Self::MAX_RETRYABLE_WRITES } else { Self::MAX_RECENT_WRITES };
        let is_same_kind = |other: &WriteRecord| other.is_retryable == write.is_retryable;
        let times = || {
            self.recent.iter().filter(|other| is_same_kind(other)).map(|other| other.requested_at)
        };
        // Evicting a record from a fast clock first would make all writes until its time look forgotten.
        let mut earliest = if times().count() >= max_records { times().min() } else { None };
        let now = now.min(write.requested_at);
        let forgotten_until = &mut self.forgotten_until[usize::from(!write.is_retryable)];
        self.recent.retain(|other| {
            let should_evict = is_same_kind(other)
                && (earliest.take_if(|time| *time == other.requested_at).is_some()
                    || other.requested_at.after(Self::MAX_RECORD_AGE) < now);
            if should_evict {
                *forgotten_until = (*forgotten_until).max(other.requested_at);
            }
            !should_evict
        });
        self.recent.push(write);
    }

    /// Whether the record of a write requested at this time may already have been evicted.
    pub(crate) fn may_have_forgotten(&self, is_retryable: bool, requested_at: WallTime) -> bool {
        requested_at <= self.forgotten_until[usize::from(!is_retryable)]
    }

    /// Converts the state to an ordinary object, for responses and listings. It is last-write-wins unless it
    /// has legacy siblings.
    pub fn as_object(&self) -> ObjectState {
        if let Some(object) = &self.legacy {
            return ObjectState::clone(object);
        }
        if self.version == 0 && self.value().is_none() {
            return ObjectState::default();
        }
        let counter = self.ballot.round.max(self.version).max(1);
        let dot = Dot { actor: ActorId::new(self.ballot.draw), counter };
        ObjectState {
            rule: ConflictRule::LastWriteWins,
            entries: Vec::new(),
            siblings: vec![Sibling::new(dot, Stamp::at(self.written_at), self.content.clone())],
            vector: VersionVector::from_entries([(dot.actor, dot.counter)]),
        }
    }

    /// Encodes the state in its canonical form.
    pub fn encode(&self) -> Bytes {
        self.encode_with(self.legacy.as_deref())
    }

    /// Encodes the state without its siblings, for nodes that don't support legacy objects.
    pub fn encode_without_legacy(&self) -> Bytes {
        self.encode_with(None)
    }

    fn encode_with(&self, legacy: Option<&ObjectState>) -> Bytes {
        let size = self.content.bytes() + 64 + self.recent.len() * 48;
        let mut out = Vec::with_capacity(size);
        out.put_u8(STRONG_FORMAT);
        put_number(&mut out, self.ballot.round);
        out.put_u64(self.ballot.draw);
        put_number(&mut out, self.version);
        put_number(&mut out, self.fence);
        for time in [self.written_at].iter().chain(&self.forgotten_until) {
            put_number(&mut out, time.as_millis());
        }
        put_number(&mut out, self.recent.len() as u64);
        for write in &self.recent {
            out.put_u128(write.id.0);
            let flags = [write.sum.is_some(), write.is_retryable, write.is_refused];
            out.put_u8((0..3).map(|bit| u8::from(flags[bit]) << bit).sum());
            put_number(&mut out, write.requested_at.as_millis());
            put_number(&mut out, write.version);
            if let Some(sum) = write.sum {
                out.put_i64(sum);
            }
        }
        match (legacy, &self.content) {
            (Some(object), _) => {
                out.put_u8(2);
                out.put_slice(&object.encode());
            }
            (None, Content::Tombstone) => out.put_u8(0),
            (None, Content::Value(value)) => {
                out.put_u8(1);
                put_value(&mut out, value);
            }
        }
        out.into()
    }

    pub(crate) fn ballot_and_version(encoded: &[u8]) -> Result<(Ballot, u64), DecodeError> {
        let mut reader = Reader::new(encoded);
        // The format.
        reader.byte()?;
        Ok((Ballot { round: reader.number()?, draw: reader.fixed_u64()? }, reader.number()?))
    }

    /// Counts the distinct values in an encoded state. Only a legacy object has to be decoded.
    pub(super) fn count_encoded_values(encoded: &[u8]) -> Result<u32, DecodeError> {
        match skip_to_content(encoded)?.byte()? {
            2 => Ok(Self::decode(&Bytes::copy_from_slice(encoded))?
                .as_object()
                .count_distinct_values()),
            kind => Ok(u32::from(kind == 1)),
        }
    }

    /// Whether an encoded state has a value without an expiry.
    pub(super) fn is_permanent(encoded: &[u8]) -> Result<bool, DecodeError> {
        let mut reader = skip_to_content(encoded)?;
        Ok(reader.byte()? == 1 && reader.number()? == 0)
    }

    /// Decodes a canonical encoding without copying the value.
    pub fn decode(encoded: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(&encoded[..]);
        let format = reader.byte()?;
        if format != STRONG_FORMAT {
            return Err(DecodeError::UnknownFormat(format));
        }
        let ballot = Ballot { round: reader.number()?, draw: reader.fixed_u64()? };
        let (version, fence) = (reader.number()?, reader.number()?);
        let written_at = read_time(&mut reader)?;
        let forgotten_until = [read_time(&mut reader)?, read_time(&mut reader)?];
        let count = reader.count(19)?;
        if count > Self::MAX_RECENT_WRITES + Self::MAX_RETRYABLE_WRITES {
            return Err(DecodeError::NotCanonical("a strong key remembers too many writes"));
        }
        let mut recent = Vec::with_capacity(count);
        for _ in 0..count {
            recent.push(read_write_record(&mut reader)?);
        }
        let state =
            Self { ballot, version, fence, written_at, recent, forgotten_until, ..Self::default() };
        let content = match reader.byte()? {
            0 => Content::Tombstone,
            1 => Content::Value(read_value(&mut reader, encoded)?),
            2 => {
                let object = reader.rest_of(encoded);
                if Self::is_encoded(&object) {
                    return Err(DecodeError::NotCanonical("a strong key inside another"));
                }
                return Ok(state.with_legacy(ObjectState::decode(&object)?));
            }
            _ => return Err(DecodeError::NotCanonical("an unknown kind of content")),
        };
        reader.end()?;
        Ok(Self { content, ..state })
    }
}

fn skip_to_content(encoded: &[u8]) -> Result<Reader<&[u8]>, DecodeError> {
    let mut reader = Reader::new(encoded);
    // The format and the ballot.
    reader.byte()?;
    reader.number()?;
    reader.fixed_u64()?;
    // The version, the fence and three timestamps.
    for _ in 0..5 {
        reader.number()?;
    }
    for _ in 0..reader.count(19)? {
        skip_write_record(&mut reader)?;
    }
    Ok(reader)
}

#[inline]
fn skip_write_record(reader: &mut Reader<&[u8]>) -> Result<(), DecodeError> {
    reader.skip_fixed(size_of::<WriteId>())?;
    let has_sum = reader.byte()? & 1 == 1;
    // The time and the version.
    reader.skip_two_numbers()?;
    reader.skip_fixed(if has_sum { size_of::<i64>() } else { 0 })
}

#[inline]
fn read_time(reader: &mut Reader<impl Buf>) -> Result<WallTime, DecodeError> {
    reader.number().map(WallTime::from_millis)
}

#[inline]
fn read_write_record(reader: &mut Reader<impl Buf>) -> Result<WriteRecord, DecodeError> {
    let id = WriteId(u128::from(reader.fixed_u64()?) << 64 | u128::from(reader.fixed_u64()?));
    let flags = reader.byte()?;
    if flags > 7 {
        return Err(DecodeError::NotCanonical("an unknown kind of write"));
    }
    let (requested_at, version) = (read_time(reader)?, reader.number()?);
    let sum = if flags & 1 == 1 { Some(reader.fixed_u64()?.cast_signed()) } else { None };
    let (is_retryable, is_refused) = (flags & 2 == 2, flags & 4 == 4);
    Ok(WriteRecord { id, is_retryable, is_refused, requested_at, version, sum })
}
