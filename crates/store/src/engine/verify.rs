//! Checks the log and the tables against their checksums, in the order of their files, so that all reads are sequential.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use stator_core::protocol::store::{KeyRange, Keyspace, StoreError, VerifyStep};

use super::Engine;
use crate::log::Position;
use crate::salvage::next_key;

/// The number of index entries that one step searches for the values of an unreadable segment.
const ENTRIES_PER_STEP: usize = 16_384;

/// The progress of a pass. It covers the files that existed when it began, and so ends despite new ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VerifyCursor {
    segments: FileCursor,
    tables: FileCursor,
    /// Set if the current segment has a frame whose keys are unreadable: where the search of the index continues.
    search_from: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct FileCursor {
    number: u64,
    offset: u64,
    /// The pass covers the files with lower numbers.
    end: u64,
}

impl FileCursor {
    fn up_to(last: Option<u64>) -> Self {
        Self { end: last.map_or(0, |last| last + 1), ..Self::default() }
    }

    /// Moves on to the first of these files that is left to check.
    fn seek(&mut self, numbers: impl Iterator<Item = u64>) -> Option<u64> {
        let number = numbers.filter(|number| (self.number..self.end).contains(number)).min()?;
        if number != self.number {
            (self.number, self.offset) = (number, 0);
        }
        Some(number)
    }

    const fn finish_file(&mut self) {
        (self.number, self.offset) = (self.number + 1, 0);
    }
}

impl Engine {
    /// Checks about a MiB. Damage to a table stops the store, as in any other read.
    pub(crate) fn verify(&self, cursor: &mut VerifyCursor) -> Result<VerifyStep, StoreError> {
        let view = self.view();
        let (ends, tables) = (view.segment_ends(), || view.tables.tables());
        let previous = cursor.segments.number;
        if let Some(segment) = cursor.segments.seek(ends.keys().copied()) {
            drop(view);
            cursor.search_from.take_if(|_| segment != previous);
            let result = self.verify_segment(cursor, ends[&segment]);
            return result.map_err(|error| self.handle_io_error("the scrub", &error));
        }
        let number = cursor.tables.seek(tables().map(|table| table.number));
        let Some(table) = tables().find(|table| Some(table.number) == number).cloned() else {
            *cursor = VerifyCursor {
                segments: FileCursor::up_to(ends.keys().max().copied()),
                tables: FileCursor::up_to(tables().map(|table| table.number).max()),
                search_from: None,
            };
            return Ok(VerifyStep { is_pass_finished: true, ..VerifyStep::default() });
        };
        drop(view);
        let (start, result) = (cursor.tables.offset, table.verify(cursor.tables.offset));
        let end = result.map_err(|error| self.handle_io_error("the scrub", &error))?;
        cursor.tables.offset = end;
        if end >= table.bytes {
            cursor.tables.finish_file();
        }
        Ok(VerifyStep { bytes: end.saturating_sub(start), ..VerifyStep::default() })
    }

    fn verify_segment(&self, cursor: &mut VerifyCursor, end: u64) -> io::Result<VerifyStep> {
        let FileCursor { number: segment, offset, .. } = cursor.segments;
        let (mut bytes, mut suspects) = (0, Vec::new());
        if let Some(from) = cursor.search_from.take() {
            let range = KeyRange { from: from.into(), to: Bytes::new() };
            let entries = self.live_entries(Keyspace::Objects, &range, ENTRIES_PER_STEP)?;
            match entries.last() {
                Some((last, _)) => cursor.search_from = Some(next_key(&last[1..]).into()),
                None => cursor.segments.finish_file(),
            }
            for (key, entry) in entries {
                suspects.extend(
                    entry.location().filter(|at| at.segment == segment).map(|_| key.slice(1..)),
                );
            }
        } else if let Some(frames) = self.log.read_frames(Position { segment, offset }, end)? {
            (bytes, cursor.segments.offset) = (frames.next.offset - offset, frames.next.offset);
            if frames.next.offset >= end {
                cursor.segments.finish_file();
            }
            let objects =
                frames.damaged.into_iter().filter(|value| value.keyspace == Keyspace::Objects);
            suspects.extend(objects.map(|value| value.key));
        } else {
            (bytes, cursor.search_from) = (end.saturating_sub(offset), Some(Vec::new()));
        }
        // A damaged record may have been overwritten since.
        suspects.retain(|key| {
            matches!(self.get(Keyspace::Objects, key), Err(StoreError::Corrupt { .. }))
        });
        let damaged = suspects.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        Ok(VerifyStep { bytes, damaged, is_pass_finished: false })
    }
}
