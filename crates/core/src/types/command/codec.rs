//! Encodes a forwarded command and its receipt.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Basis, Command, Receipt, RowReceipt};
use crate::object::fields::{Reader, put_bytes, put_name, put_number};
use crate::object::{DecodeError, ObjectState};
use crate::time::Stamp;
use crate::types::Change;

/// In the order of their discriminants.
const BASES: [Basis; 4] = [Basis::Checked, Basis::Unread, Basis::UnreadOrBlind, Basis::Unchecked];

impl Command {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(self.basis as u8);
        out.put_u8(self.is_delete.into());
        out.put_u8(self.head.is_some().into());
        if let Some(head) = &self.head {
            put_bytes(&mut out, &head.encode());
        }
        put_number(&mut out, self.members.len() as u64);
        for (key, change) in &self.members {
            put_name(&mut out, key);
            put_bytes(&mut out, &change.encode());
        }
        out.freeze()
    }

    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(encoded);
        let basis = BASES.get(usize::from(reader.byte()?));
        let basis = *basis.ok_or(DecodeError::NotCanonical("a command has an unknown basis"))?;
        let is_delete = reader.flag()?;
        let head = reader.flag()?.then(|| Change::decode(reader.bytes()?)).transpose()?;
        let members = (0..reader.count(3)?)
            .map(|_| Ok((reader.name()?, Change::decode(reader.bytes()?)?)))
            .collect::<Result<_, DecodeError>>()?;
        reader.end()?;
        Ok(Self { head, members, basis, is_delete })
    }
}

impl Receipt {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64(self.stamp.to_bits());
        out.put_u8(self.head.is_some().into());
        put_number(&mut out, self.members.len() as u64);
        for row in self.head.iter().chain(&self.members) {
            put_name(&mut out, &row.key);
            out.put_u8(row.is_edited.into());
            put_bytes(&mut out, &row.before.encode());
            put_bytes(&mut out, &row.after.encode());
        }
        out.freeze()
    }

    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(encoded);
        let stamp = Stamp::from_bits(reader.fixed_u64()?);
        let has_head = reader.flag()?;
        let member_count = reader.count(5)?;
        let head = has_head.then(|| read_row(&mut reader)).transpose()?;
        let members = (0..member_count).map(|_| read_row(&mut reader)).collect::<Result<_, _>>()?;
        reader.end()?;
        Ok(Self { stamp, head, members })
    }
}

fn read_row(reader: &mut Reader) -> Result<RowReceipt, DecodeError> {
    Ok(RowReceipt {
        key: reader.name()?,
        is_edited: reader.flag()?,
        before: ObjectState::decode(&reader.bytes()?)?,
        after: ObjectState::decode(&reader.bytes()?)?,
    })
}
