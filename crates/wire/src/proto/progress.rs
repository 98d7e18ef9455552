//! A member's progress in a ring change, with partition sets encoded as bitmaps.

use std::collections::BTreeSet;

use bytes::Bytes;
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::MoveReport;
use stator_core::token::{Partition, PartitionCount};

use super::field::Field;
use super::generated::peer::ProgressMessage;
use crate::error::WireError;

impl From<&MoveReport> for ProgressMessage {
    fn from(progress: &MoveReport) -> Self {
        Self {
            ring: progress.ring.0,
            confirmed: encode_bitmap(&progress.confirmed),
            reads_new: encode_bitmap(&progress.reads_new),
            handed_over: encode_bitmap(&progress.handed_over),
            hints_in_place: progress.hints_in_place,
            halted_with: progress.halted_with,
        }
    }
}

impl TryFrom<ProgressMessage> for MoveReport {
    type Error = WireError;

    fn try_from(message: ProgressMessage) -> Result<Self, WireError> {
        Ok(Self {
            ring: RingVersion(message.ring),
            confirmed: decode_bitmap("progress.confirmed", &message.confirmed)?,
            reads_new: decode_bitmap("progress.reads_new", &message.reads_new)?,
            handed_over: decode_bitmap("progress.handed_over", &message.handed_over)?,
            hints_in_place: message.hints_in_place,
            halted_with: message.halted_with,
        })
    }
}

pub(super) fn encode_bitmap(partitions: &BTreeSet<Partition>) -> Bytes {
    let len = partitions.last().map_or(0, |last| last.index() / 8 + 1);
    let mut bits = vec![0; len];
    for partition in partitions {
        bits[partition.index() / 8] |= 1 << (partition.index() % 8);
    }
    bits.into()
}

pub(super) fn decode_bitmap(field: Field, bits: &Bytes) -> Result<BTreeSet<Partition>, WireError> {
    let (value, max) = (bits.len() as u64 * 8, u64::from(PartitionCount::MAX));
    if value > max {
        return Err(WireError::OutOfRange { field, value, min: 0, max });
    }
    let partitions = (0..bits.len() as u32 * 8).map(Partition::new);
    let is_set = |p: &Partition| bits[p.index() / 8] & (1 << (p.index() % 8)) != 0;
    Ok(partitions.filter(is_set).collect())
}
