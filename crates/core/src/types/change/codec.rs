//! Encodes a change for the replica that mints it.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Change, Deletion, Edit, Seen};
use crate::object::entry::{put_slot, read_slot};
use crate::object::fields::{Reader, put_bytes, put_expiry, put_number, put_vector};
use crate::object::{Cell, DecodeError, ObjectState};
use crate::time::Stamp;
use crate::types::{Aggregate, Rescoring, Score};

const CLEAR_TAG: u8 = 0;
const WRITE_TAG: u8 = 1;
const CONFIRM_HEAD_TAG: u8 = 2;
const TRIM_TAG: u8 = 3;
const CLEAR_SEEN_TAG: u8 = 4;
const RENEW_TAG: u8 = 5;
const DELETE_TAG: u8 = 6;
const REMOVE_TAG: u8 = 7;
const RAISE_FLOOR_TAG: u8 = 8;
const RESCORE_TAG: u8 = 9;

impl Change {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(u8::from(self.seen.is_some()));
        if let Some(Seen { round, state, .. }) = &self.seen {
            put_number(&mut out, *round);
            put_bytes(&mut out, &state.encode());
        }
        out.put_u8(u8::from(self.head_stamps.is_some()));
        if let Some((floor, since)) = self.head_stamps {
            out.put_u64(floor.to_bits());
            out.put_u64(since.to_bits());
        }
        put_expiry(&mut out, self.expires_at);
        // The two share a flag, so that older releases can decode it. They ignore it for a collection's head.
        out.put_u8(u8::from(self.integer_only || self.keeps_rank));
        put_number(&mut out, self.edits.len() as u64);
        for edit in &self.edits {
            put_slot(&mut out, edit.slot().as_ref());
            match edit {
                Edit::Clear(_) => out.put_u8(CLEAR_TAG),
                Edit::ClearSeen => out.put_u8(CLEAR_SEEN_TAG),
                Edit::Renew(expires_at) => {
                    out.put_u8(RENEW_TAG);
                    put_expiry(&mut out, *expires_at);
                }
                Edit::Write(_, cell) => {
                    out.put_u8(WRITE_TAG);
                    cell.encode(&mut out);
                }
                Edit::ConfirmHead(container, rank) => {
                    out.put_u8(CONFIRM_HEAD_TAG);
                    Cell::Head(*container).encode(&mut out);
                    out.put_u64(rank.to_bits());
                }
                Edit::Delete(deletion) => {
                    out.put_u8(DELETE_TAG);
                    Cell::Deleted(deletion.container).encode(&mut out);
                    put_vector(&mut out, &deletion.covered);
                    out.put_u8(deletion.spares_members.into());
                }
                Edit::Remove(read) => {
                    out.put_u8(REMOVE_TAG);
                    put_bytes(&mut out, &read.encode());
                }
                Edit::RaiseFloor(floor) => {
                    out.put_u8(RAISE_FLOOR_TAG);
                    out.put_u64(floor.to_bits());
                }
                Edit::Rescore(rescoring) => {
                    out.put_u8(RESCORE_TAG);
                    out.put_u8(rescoring.aggregate as u8);
                    out.put_u64(rescoring.weight.0);
                    out.put_u64(rescoring.others.0);
                    out.put_u8(rescoring.is_new.into());
                }
                Edit::Trim(bounds) => {
                    out.put_u8(TRIM_TAG);
                    out.put_u64(bounds.start().0);
                    out.put_u64(bounds.end().0);
                }
            }
        }
        out.freeze()
    }

    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(encoded);
        let mut change = Self::default();
        if reader.flag()? {
            let round = reader.number()?;
            change.seen = Some(Seen {
                round,
                generation: None,
                state: ObjectState::decode(&reader.bytes()?)?,
            });
        }
        if reader.flag()? {
            change.head_stamps = Some((
                Stamp::from_bits(reader.fixed_u64()?),
                Stamp::from_bits(reader.fixed_u64()?),
            ));
        }
        change.expires_at = reader.expiry()?;
        change.integer_only = reader.flag()?;
        for _ in 0..reader.count(2)? {
            let slot = read_slot(&mut reader)?;
            change.edits.push(match reader.byte()? {
                CLEAR_TAG => Edit::Clear(slot),
                CLEAR_SEEN_TAG => Edit::ClearSeen,
                RENEW_TAG => Edit::Renew(reader.expiry()?),
                WRITE_TAG => Edit::Write(slot, Cell::decode(&mut reader)?),
                CONFIRM_HEAD_TAG if let Cell::Head(container) = Cell::decode(&mut reader)? => {
                    Edit::ConfirmHead(container, Stamp::from_bits(reader.fixed_u64()?))
                }
                DELETE_TAG if let Cell::Deleted(container) = Cell::decode(&mut reader)? => {
                    let covered = reader.vector()?;
                    let spares_members = reader.flag()?;
                    Edit::Delete(Box::new(Deletion { container, covered, spares_members }))
                }
                REMOVE_TAG => Edit::Remove(Box::new(ObjectState::decode(&reader.bytes()?)?)),
                RAISE_FLOOR_TAG => Edit::RaiseFloor(Stamp::from_bits(reader.fixed_u64()?)),
                RESCORE_TAG
                    if let Some(&aggregate) = Aggregate::ALL.get(usize::from(reader.byte()?)) =>
                {
                    Edit::Rescore(Rescoring {
                        aggregate,
                        weight: Score(reader.fixed_u64()?),
                        others: Score(reader.fixed_u64()?),
                        is_new: reader.flag()?,
                    })
                }
                TRIM_TAG => Edit::Trim(Score(reader.fixed_u64()?)..=Score(reader.fixed_u64()?)),
                _ => return Err(DecodeError::NotCanonical("an edit is of an unknown kind")),
            });
        }
        reader.end()?;
        if matches!(
            change.edits[..],
            [.., Edit::Write(_, Cell::Head(_))] | [Edit::Write(_, Cell::Expiry(_))]
        ) {
            change.keeps_rank = std::mem::take(&mut change.integer_only);
        }
        Ok(change)
    }
}
