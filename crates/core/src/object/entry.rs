//! The entries of a typed object (rule 24, types). An entry has a dot and is merged like a sibling.
//! [`crate::types`] defines how entries combine into a value.
//!
//! ```text
//! entry = actor: 8 bytes, counter, stamp: 8 bytes, since: 8 bytes, [2, tie: 4 bytes], slot, cell
//! slot  = 0 | 1, name
//! cell  = its number (1 byte), then its fields
//! ```

use bytes::{BufMut, Bytes};

use super::fields::{DecodeError, Reader, put_bytes, put_number};
use super::{Amount, Container, Sketch};
use crate::identity::ActorId;
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

/// Precedes an entry's tie number. A slot begins with 0 or 1.
const TIE_TAG: u8 = 2;
/// The number of the first [`Cell::Deleted`]; there is one for each container.
const DELETED_TAG: u8 = 14;
const CREATED_TAG: u8 = 17;

/// A position within a row: `None` for the row's own value, or the name of a member of a nested set or map.
pub type Slot = Option<Bytes>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    pub dot: Dot,
    pub stamp: Stamp,
    /// In a member's row, the head's stamp from the update that created this entry. In a collection's head,
    /// its rank, or the type to which an expiry applies. In a counter, its origin (safety rule 24).
    pub since: Stamp,
    /// Orders registers with equal stamps. It is the same in all rows of a command, unlike the actor of their dots, so
    /// one command wins them all. In a head's row, it records the writer's knowledge of the expiry.
    /// Needs the third data format, unless it is 0.
    pub tie: u32,
    pub slot: Slot,
    pub cell: Cell,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Cell {
    /// One writer's contribution to a counter.
    Count(CounterStep),
    Register(Bytes),
    Flag(bool),
    Max(i64),
    Min(i64),
    Distinct(Sketch),
    /// A member of a set.
    Member,
    /// The object is a set or a map, whose members have rows of their own.
    Head(Container),
    /// A collection of this type was deleted member by member. Any member that the delete had not read is still
    /// there, unless the row has another value. Needs the third data format.
    Deleted(Container),
    /// A fallback found no value at this time, and created one that begins at the entry's `since`. The primaries may have an
    /// older one. Needs the third data format.
    Created(WallTime),
    /// When the object expires.
    Expiry(Option<WallTime>),
    /// A delete marker.
    Cleared {
        /// The newest stamp that the delete had seen.
        up_to: Stamp,
        /// The last step that the delete had seen in each run of increments, with its stamp. If a run
        /// continues, only increments after that step count.
        steps: Vec<(CounterStep, Stamp)>,
    },
}

/// The progress of a run of increments. The step with the highest sequence number includes all earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CounterStep {
    pub writer: Writer,
    pub run: u64,
    pub sequence: u64,
    pub total: Amount,
}

/// The kind of writer that owns a run of increments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Writer {
    /// The actor that minted the entry.
    Node,
    /// A client, through any replica.
    Client,
    /// No writer: this is the sum of runs that have ended.
    Folded,
}

impl Cell {
    /// Whether the cell is part of a value, rather than an expiry or a delete marker.
    pub const fn is_value(&self) -> bool {
        !matches!(
            self,
            Self::Expiry(_) | Self::Created(_) | Self::Cleared { .. } | Self::Deleted(_)
        )
    }

    /// Whether a delete has left this cell, with or without a floor.
    pub const fn is_delete(&self) -> bool {
        matches!(self, Self::Cleared { .. } | Self::Deleted(_))
    }

    /// Whether this is a counter of any kind. In a head, its entry's `since` is the stamp at which the counter began.
    pub(crate) const fn records_origin(&self) -> bool {
        matches!(self, Self::Count(_) | Self::Min(_) | Self::Max(_) | Self::Distinct(_))
    }

    pub const fn is_marker(&self) -> bool {
        matches!(self, Self::Cleared { .. })
    }

    /// The marker that a member's removal leaves. It deletes nothing, and is collected like a tombstone. Its stamp
    /// tells a late insertion that it has been overtaken (rule 2).
    pub(crate) fn removal() -> Self {
        Self::Cleared { up_to: Stamp::default(), steps: Vec::new() }
    }

    pub(crate) fn is_removal(&self) -> bool {
        *self == Self::removal()
    }

    /// The size of the client's payload, at least 1 for a value.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Register(bytes) => bytes.len().max(1),
            Self::Distinct(sketch) => sketch.as_bytes().len().max(1),
            _ => usize::from(self.is_value()),
        }
    }

    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        match self {
            Self::Count(step) => {
                out.put_u8(0);
                step.encode(out);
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
            Self::Deleted(container) => out.put_u8(DELETED_TAG + *container as u8),
            Self::Created(at) => {
                out.put_u8(CREATED_TAG);
                put_number(out, at.as_millis());
            }
            Self::Expiry(None) => out.put_u8(10),
            Self::Expiry(Some(at)) => {
                out.put_u8(11);
                put_number(out, at.as_millis());
            }
            Self::Cleared { up_to, steps } => {
                out.put_u8(12);
                out.put_u64(up_to.to_bits());
                put_number(out, steps.len() as u64);
                for (step, stamp) in steps {
                    step.encode(out);
                    out.put_u64(stamp.to_bits());
                }
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match reader.byte()? {
            0 => Self::Count(CounterStep::decode(reader)?),
            1 => Self::Register(reader.bytes()?),
            2 => Self::Flag(false),
            3 => Self::Flag(true),
            4 => Self::Max(reader.fixed_u64()?.cast_signed()),
            5 => Self::Min(reader.fixed_u64()?.cast_signed()),
            6 => Self::Distinct(
                Sketch::decode(reader.bytes()?).ok_or(DecodeError::NotCanonical("a sketch"))?,
            ),
            7 => Self::Member,
            8 => Self::Head(Container::Set),
            9 => Self::Head(Container::Map),
            10 => Self::Expiry(None),
            11 => Self::Expiry(Some(WallTime::from_millis(reader.number()?))),
            12 => {
                let up_to = Stamp::from_bits(reader.fixed_u64()?);
                let steps = (0..reader.count(34)?).map(|_| {
                    Ok((CounterStep::decode(reader)?, Stamp::from_bits(reader.fixed_u64()?)))
                });
                Self::Cleared { up_to, steps: steps.collect::<Result<_, DecodeError>>()? }
            }
            13 => Self::Head(Container::Sorted),
            CREATED_TAG => Self::Created(WallTime::from_millis(reader.number()?)),
            tag => match Container::ALL.get(usize::from(tag - DELETED_TAG)) {
                Some(container) => Self::Deleted(*container),
                None => return Err(DecodeError::NotCanonical("an unknown kind of entry")),
            },
        })
    }
}

impl CounterStep {
    fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(self.writer as u8);
        out.put_u64(self.run);
        put_number(out, self.sequence);
        out.put_i128(self.total.0);
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let writers = [Writer::Node, Writer::Client, Writer::Folded];
        let writer = writers.get(usize::from(reader.byte()?));
        let writer = *writer.ok_or(DecodeError::NotCanonical("an unknown kind of writer"))?;
        let (run, sequence) = (reader.fixed_u64()?, reader.number()?);
        let total = u128::from(reader.fixed_u64()?) << 64 | u128::from(reader.fixed_u64()?);
        Ok(Self { writer, run, sequence, total: Amount(total.cast_signed()) })
    }
}

impl Entry {
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64(self.dot.actor.get());
        put_number(out, self.dot.counter);
        out.put_u64(self.stamp.to_bits());
        out.put_u64(self.since.to_bits());
        if self.tie != 0 {
            out.put_u8(TIE_TAG);
            out.put_u32(self.tie);
        }
        put_slot(out, self.slot.as_ref());
        self.cell.encode(out);
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let dot = Dot { actor: ActorId::new(reader.fixed_u64()?), counter: reader.number()? };
        let (stamp, since) =
            (Stamp::from_bits(reader.fixed_u64()?), Stamp::from_bits(reader.fixed_u64()?));
        let has_tie = reader.skip_tag(TIE_TAG);
        let tie = if has_tie { reader.fixed_u32()? } else { 0 };
        if has_tie && tie == 0 {
            return Err(DecodeError::NotCanonical("a tie number of 0"));
        }
        Ok(Self { dot, stamp, since, tie, slot: read_slot(reader)?, cell: Cell::decode(reader)? })
    }
}

pub(crate) fn put_slot(out: &mut impl BufMut, slot: Option<&Bytes>) {
    out.put_u8(u8::from(slot.is_some()));
    if let Some(name) = slot {
        put_bytes(out, name);
    }
}

pub(crate) fn read_slot(reader: &mut Reader) -> Result<Slot, DecodeError> {
    reader.flag()?.then(|| reader.bytes()).transpose()
}
