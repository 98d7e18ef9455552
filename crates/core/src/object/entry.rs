//! The entries of a typed object (rule 24, types). An entry has a dot and is merged like a sibling. [`crate::types`]
//! says what the entries mean together.
//!
//! ```text
//! entry = actor: 8 bytes, counter, stamp: 8 bytes, since: 8 bytes, slot, cell
//! slot  = 0 | 1, name
//! cell  = its number (1 byte), then its fields
//! ```

use bytes::{BufMut, Bytes};

use super::fields::{DecodeError, Reader, put_bytes, put_number};
use super::{Amount, Container, Sketch};
use crate::identity::ActorId;
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

/// A place within a row: none for the row's own value, or the name of a member of a nested set or map.
pub type Slot = Option<Bytes>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    pub dot: Dot,
    pub stamp: Stamp,
    /// In the row of a member: the stamp that the head got from the update which began this entry.
    pub since: Stamp,
    pub slot: Slot,
    pub cell: Cell,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Cell {
    /// What one writer has added to a counter.
    Count(Step),
    Register(Bytes),
    Flag(bool),
    Max(i64),
    Min(i64),
    Distinct(Sketch),
    /// A member of a set.
    Member,
    /// The object is a set or a map, whose members have rows of their own.
    Head(Container),
    /// When the object expires. Of several, the newest counts.
    Expiry(Option<WallTime>),
    /// The marker of a delete.
    Cleared {
        /// The newest stamp that the delete had seen.
        upto: Stamp,
        /// How far it had seen each run of increments, and when. A run that goes on counts from there.
        steps: Vec<(Step, Stamp)>,
    },
}

/// How far a run of increments has come. The step with the highest sequence number includes all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Step {
    pub writer: Writer,
    pub run: u64,
    pub sequence: u64,
    pub total: Amount,
}

/// Who continues a run of increments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Writer {
    /// The actor that has minted its entry.
    Node,
    /// A client, through any replica.
    Client,
    /// Nobody: this is the sum of runs that have ended.
    Folded,
}

impl Cell {
    /// Whether the cell is a part of a value, and not a note about one.
    pub const fn is_value(&self) -> bool {
        !matches!(self, Self::Expiry(_) | Self::Cleared { .. })
    }

    pub const fn is_marker(&self) -> bool {
        matches!(self, Self::Cleared { .. })
    }

    /// The size of what a client has sent for it; at least 1 for a value.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Register(bytes) => bytes.len().max(1),
            Self::Distinct(sketch) => sketch.as_bytes().len().max(1),
            _ => usize::from(self.is_value()),
        }
    }

    pub(crate) fn put(&self, out: &mut impl BufMut) {
        match self {
            Self::Count(step) => {
                out.put_u8(0);
                step.put(out);
            }
            Self::Register(bytes) => {
                out.put_u8(1);
                put_bytes(out, bytes);
            }
            Self::Flag(is_on) => out.put_u8(2 + u8::from(*is_on)),
            Self::Max(number) | Self::Min(number) => {
                out.put_u8(if matches!(self, Self::Max(_)) { 4 } else { 5 });
                out.put_i64(*number);
            }
            Self::Distinct(sketch) => {
                out.put_u8(6);
                put_bytes(out, sketch.as_bytes());
            }
            Self::Member => out.put_u8(7),
            Self::Head(Container::Set) => out.put_u8(8),
            Self::Head(Container::Map) => out.put_u8(9),
            Self::Head(Container::Sorted) => out.put_u8(13),
            Self::Expiry(None) => out.put_u8(10),
            Self::Expiry(Some(at)) => {
                out.put_u8(11);
                put_number(out, at.as_millis());
            }
            Self::Cleared { upto, steps } => {
                out.put_u8(12);
                out.put_u64(upto.to_bits());
                put_number(out, steps.len() as u64);
                for (step, at) in steps {
                    step.put(out);
                    out.put_u64(at.to_bits());
                }
            }
        }
    }

    pub(crate) fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match reader.byte()? {
            0 => Self::Count(Step::take(reader)?),
            1 => Self::Register(reader.bytes()?),
            2 => Self::Flag(false),
            3 => Self::Flag(true),
            4 => Self::Max(reader.fixed()?.cast_signed()),
            5 => Self::Min(reader.fixed()?.cast_signed()),
            6 => Self::Distinct(
                Sketch::decode(reader.bytes()?).ok_or(DecodeError::NotCanonical("a sketch"))?,
            ),
            7 => Self::Member,
            8 => Self::Head(Container::Set),
            9 => Self::Head(Container::Map),
            10 => Self::Expiry(None),
            11 => Self::Expiry(Some(WallTime::from_millis(reader.number()?))),
            12 => {
                let upto = Stamp::from_bits(reader.fixed()?);
                let steps = (0..reader.count(34)?)
                    .map(|_| Ok((Step::take(reader)?, Stamp::from_bits(reader.fixed()?))));
                Self::Cleared { upto, steps: steps.collect::<Result<_, DecodeError>>()? }
            }
            13 => Self::Head(Container::Sorted),
            _ => return Err(DecodeError::NotCanonical("an unknown kind of entry")),
        })
    }
}

impl Step {
    fn put(&self, out: &mut impl BufMut) {
        out.put_u8(self.writer as u8);
        out.put_u64(self.run);
        put_number(out, self.sequence);
        out.put_i128(self.total.0);
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let writers = [Writer::Node, Writer::Client, Writer::Folded];
        let writer = writers.get(usize::from(reader.byte()?));
        let writer = *writer.ok_or(DecodeError::NotCanonical("an unknown kind of writer"))?;
        let (run, sequence) = (reader.fixed()?, reader.number()?);
        let total = u128::from(reader.fixed()?) << 64 | u128::from(reader.fixed()?);
        Ok(Self { writer, run, sequence, total: Amount(total.cast_signed()) })
    }
}

impl Entry {
    pub(super) fn put(&self, out: &mut impl BufMut) {
        out.put_u64(self.dot.actor.get());
        put_number(out, self.dot.counter);
        out.put_u64(self.stamp.to_bits());
        out.put_u64(self.since.to_bits());
        put_slot(out, self.slot.as_ref());
        self.cell.put(out);
    }

    pub(super) fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let dot = Dot { actor: ActorId::new(reader.fixed()?), counter: reader.number()? };
        let (stamp, since) = (Stamp::from_bits(reader.fixed()?), Stamp::from_bits(reader.fixed()?));
        Ok(Self { dot, stamp, since, slot: take_slot(reader)?, cell: Cell::take(reader)? })
    }
}

pub(crate) fn put_slot(out: &mut impl BufMut, slot: Option<&Bytes>) {
    out.put_u8(u8::from(slot.is_some()));
    if let Some(name) = slot {
        put_bytes(out, name);
    }
}

pub(crate) fn take_slot(reader: &mut Reader) -> Result<Slot, DecodeError> {
    reader.flag()?.then(|| reader.bytes()).transpose()
}
