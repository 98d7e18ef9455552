//! The state of a strong key: one value on which a majority of the key's owners agrees ([`crate::strong`]).
//!
//! ```text
//! state = format (1 byte, 2) round draw: 8 bytes, version fence time, forgotten forgotten,
//!         count, count × write, content
//! content = 0 (a tombstone) | 1 value | 2 the encoded state of a legacy object
//! write = id: 16 bytes, kind (1 byte: 1 has a sum, 2 is named, 4 was refused), asked version, sum: 8 bytes?
//! ```
//!
//! Numbers, kinds and values are encoded as in other states ([`super::codec`]).

pub(super) mod legacy;

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::fields::{DecodeError, Reader, put_number, put_value, take_value};
use super::state::{ConflictRule, Content, ObjectState, Sibling, Value};
use crate::identity::ActorId;
use crate::time::{Stamp, WallTime};
use crate::version::{Dot, VersionVector};

/// The format byte that begins the encoded state of a strong key.
pub const STRONG_FORMAT: u8 = 2;

/// The order of proposals. The random bits are drawn for each attempt, so no ballot ever stands for two states,
/// whatever a node has forgotten.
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

/// The id of a write, by which a repeated one is recognised. 0 stands for an id that has yet to be drawn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u128);

impl WriteId {
    /// The id of a request with these parts, from the key that the client has chosen for it. The lower half tells
    /// requests apart for which a client uses the same key.
    pub fn of_request(chosen: u128, parts: &[&[u8]]) -> Self {
        let mut contents = Xxh3::new();
        for part in parts {
            contents.update(&(part.len() as u64).to_be_bytes());
            contents.update(part);
        }
        Self(u128::from(xxh3_64(&chosen.to_be_bytes())) << 64 | u128::from(contents.digest()))
    }

    /// Whether another request has the same key.
    pub(crate) const fn is_reused_by(self, other: Self) -> bool {
        self.0 != other.0 && self.0 >> 64 == other.0 >> 64
    }
}

/// The state of a strong key. The default is that of a key that was never written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrongState {
    /// Under which this state was last proposed.
    pub ballot: Ballot,
    /// Grows with each change of the value, also across deletions. It is the entity tag, and the fencing token.
    pub version: u64,
    pub content: Content,
    /// The siblings that the key had as an ordinary object, until a write replaces them. `content` is one of them.
    pub legacy: Option<Box<ObjectState>>,
    /// The highest fencing token that a write has named.
    pub fence: u64,
    /// When the value was last changed, by the proposer's clock.
    pub written: WallTime,
    /// The last writes, oldest first.
    pub recent: Vec<Remembered>,
    /// Of the writes that are no longer remembered, when the last one was asked for: those with ids of clients, and all
    /// others.
    pub forgotten: [WallTime; 2],
}

/// A write that was decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remembered {
    pub id: WriteId,
    /// Whether a client has chosen the id, and may repeat the write at any time.
    pub is_named: bool,
    /// Whether it was refused when it was repeated. An earlier attempt may still arrive, and must not succeed.
    pub is_refused: bool,
    /// When it was first asked for. All repetitions of a write name the same time, so no clocks are compared.
    pub asked: WallTime,
    /// The key's version after the write; 0 if it deleted the key.
    pub version: u64,
    /// The sum, if it was an addition.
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
            written: WallTime::default(),
            recent: Vec::new(),
            forgotten: Default::default(),
        }
    }
}

impl StrongState {
    /// How many writes are remembered whose ids nodes have drawn. Those are repeated at once, if at all.
    pub const MOST_RECENT: usize = 16;
    /// How many are remembered whose ids clients have chosen, and for how long. While a client waits for a node that
    /// died, others go on.
    pub const MOST_NAMED: usize = 1024;
    const LONGEST: Duration = Duration::from_mins(1);

    /// Whether these bytes are the encoded state of a strong key.
    pub fn is_encoded(encoded: &[u8]) -> bool {
        encoded.first() == Some(&STRONG_FORMAT)
    }

    /// The value, whether or not it has expired: nobody considers it absent by his own clock.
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

    /// Drops what the sender of a put that has just succeeded has no use for: the bytes that it has sent, and earlier writes.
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

    /// The version that conditions name; 0 if the key has no value.
    pub fn shown_version(&self) -> u64 {
        if self.value().is_some() { self.version } else { 0 }
    }

    /// Whether the value has expired by this clock.
    pub fn has_expired(&self, now: WallTime) -> bool {
        let expiry = self.value().and_then(|value| value.metadata.expires_at);
        expiry.is_some_and(|expiry| expiry <= now)
    }

    /// Remembers a write. Those of its kind that are too many or too old are forgotten.
    pub(crate) fn remember(&mut self, write: Remembered) {
        let most = if write.is_named { Self::MOST_NAMED } else { Self::MOST_RECENT };
        let alike = self.recent.iter().filter(|other| other.is_named == write.is_named).count();
        let mut excess = (alike + 1).saturating_sub(most);
        let forgotten = &mut self.forgotten[usize::from(!write.is_named)];
        self.recent.retain(|other| {
            let is_old = other.asked.after(Self::LONGEST) < write.asked;
            let goes = other.is_named == write.is_named && (excess > 0 || is_old);
            if goes {
                excess = excess.saturating_sub(1);
                *forgotten = (*forgotten).max(other.asked);
            }
            !goes
        });
        self.recent.push(write);
    }

    /// Whether a write that was asked for at this time may have been carried out and forgotten.
    pub(crate) fn may_have_forgotten(&self, is_named: bool, asked: WallTime) -> bool {
        asked <= self.forgotten[usize::from(!is_named)]
    }

    /// The same as an ordinary object, for replies and listings. Unless it has siblings, the last write wins.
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
            siblings: vec![Sibling {
                dot,
                stamp: Stamp::at(self.written),
                content: self.content.clone(),
            }],
            vector: VersionVector::from_entries([(dot.actor, dot.counter)]),
        }
    }

    /// The canonical encoding.
    pub fn encode(&self) -> Bytes {
        self.encode_with(self.legacy.as_deref())
    }

    /// The encoding without siblings, which nodes that know no legacy objects can decode too.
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
        for time in [self.written].iter().chain(&self.forgotten) {
            put_number(&mut out, time.as_millis());
        }
        put_number(&mut out, self.recent.len() as u64);
        for write in &self.recent {
            out.put_u128(write.id.0);
            let kinds = [write.sum.is_some(), write.is_named, write.is_refused];
            out.put_u8((0..3).map(|bit| u8::from(kinds[bit]) << bit).sum());
            put_number(&mut out, write.asked.as_millis());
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
        Ok((Ballot { round: reader.number()?, draw: reader.fixed()? }, reader.number()?))
    }

    /// How many different values an encoded state has. A single one is not decoded.
    pub(super) fn values_in(encoded: &[u8]) -> Result<u32, DecodeError> {
        match skip_to_content(encoded)?.byte()? {
            2 => Ok(Self::decode(&Bytes::copy_from_slice(encoded))?
                .as_object()
                .count_different_values()),
            kind => Ok(u32::from(kind == 1)),
        }
    }

    /// Whether an encoded state has a value without an expiry.
    pub(super) fn is_permanent(encoded: &[u8]) -> Result<bool, DecodeError> {
        let mut reader = skip_to_content(encoded)?;
        Ok(reader.byte()? == 1 && reader.number()? == 0)
    }

    /// Decodes a canonical encoding. The value shares its memory.
    pub fn decode(encoded: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(&encoded[..]);
        let format = reader.byte()?;
        if format != STRONG_FORMAT {
            return Err(DecodeError::UnknownFormat(format));
        }
        let ballot = Ballot { round: reader.number()?, draw: reader.fixed()? };
        let (version, fence) = (reader.number()?, reader.number()?);
        let written = take_time(&mut reader)?;
        let forgotten = [take_time(&mut reader)?, take_time(&mut reader)?];
        let count = reader.count(19)?;
        if count > Self::MOST_RECENT + Self::MOST_NAMED {
            return Err(DecodeError::NotCanonical("a strong key remembers too many writes"));
        }
        let mut recent = Vec::with_capacity(count);
        for _ in 0..count {
            recent.push(take_remembered(&mut reader)?);
        }
        let state = Self { ballot, version, fence, written, recent, forgotten, ..Self::default() };
        let content = match reader.byte()? {
            0 => Content::Tombstone,
            1 => Content::Value(take_value(&mut reader, encoded)?),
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
    reader.fixed()?;
    // The version, the fence and three times.
    for _ in 0..5 {
        reader.number()?;
    }
    for _ in 0..reader.count(19)? {
        take_remembered(&mut reader)?;
    }
    Ok(reader)
}

#[inline]
fn take_time(reader: &mut Reader<impl Buf>) -> Result<WallTime, DecodeError> {
    reader.number().map(WallTime::from_millis)
}

#[inline]
fn take_remembered(reader: &mut Reader<impl Buf>) -> Result<Remembered, DecodeError> {
    let id = WriteId(u128::from(reader.fixed()?) << 64 | u128::from(reader.fixed()?));
    let kind = reader.byte()?;
    if kind > 7 {
        return Err(DecodeError::NotCanonical("an unknown kind of write"));
    }
    let (asked, version) = (take_time(reader)?, reader.number()?);
    let sum = if kind & 1 == 1 { Some(reader.fixed()?.cast_signed()) } else { None };
    let (is_named, is_refused) = (kind & 2 == 2, kind & 4 == 4);
    Ok(Remembered { id, is_named, is_refused, asked, version, sum })
}
