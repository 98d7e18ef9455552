//! The write-ahead log: every write goes into it once, in order, and is acknowledged once it is synced.
//!
//! ```text
//! segment 7             segment 8                  segment 9
//! | frame 41 | frame 42 | frame 43 | frame 44 | 00 | 0000000000 |
//!                                             ^      prepared
//!                                             the next frame
//! ```
//!
//! Each commit is one frame, which makes its batches atomic across a crash. A frame never spans segments, and
//! is synced before the next one is written. Large values stay in the log and are read by their [`Location`].
//!
//! The [`end_mark`] records a lower bound for the end of the log. A log that is missing synced frames has a
//! [`Gap`] and is read-only.
//!
//! A single thread commits. A second thread may prepare segments concurrently, and any thread may read.

mod change;
mod end_mark;
mod format;
mod replay;
mod segments;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use stator_core::protocol::store::Keyspace;

pub(crate) use self::change::{Change, Content};
#[cfg(test)]
pub(crate) use self::end_mark::NAME as END_MARK;
use self::end_mark::{EndMark, EndMarkWriter};
use self::format::{Frame, SegmentId};
use self::replay::{Apply, LoadedFrame, Replay};
pub(crate) use self::segments::name as segment_name;
use self::segments::{Segment, Segments};
use crate::disk::Disk;
use crate::file_system;

/// Sequential reads take about this many bytes at a time.
const CHUNK_BYTES: u64 = 1 << 20;

/// A segment is extended for its last frame if more than this fraction would otherwise stay unused.
const MAX_UNUSED_DIVISOR: u64 = 32;

/// The size of the frame that holds these changes.
pub(crate) fn frame_bytes(changes: &[Change]) -> u64 {
    if changes.is_empty() { 0 } else { format::frame_len(changes) as u64 }
}

/// The location of a record in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

impl Location {
    pub(crate) fn end(&self) -> u64 {
        self.offset + u64::from(self.length)
    }
}

/// An offset in a segment. Positions sort in log order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// Synced writes are missing from the log, and their keys are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "synced writes are missing from the log: it can't be read beyond byte {} of {}",
    .after.offset,
    segment_name(.after.segment)
)]
pub struct Gap {
    after: Position,
}

/// The result of opening and replaying a log.
pub(crate) struct OpenedLog {
    pub(crate) log: Arc<Log>,
    /// The writer, or the gap if the log has one. A log with a gap is left unmodified, so that the next start
    /// also detects the gap.
    pub(crate) writer: Result<LogWriter, Gap>,
    /// The size of the torn frame that was discarded, if any.
    pub(crate) torn_bytes: Option<u64>,
}

/// A value that was written completely but is now corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DamagedValue {
    pub(crate) keyspace: Keyspace,
    pub(crate) key: Bytes,
}

/// The contents of consecutive frames.
pub(crate) struct Frames {
    pub(crate) changes: Vec<(Location, Change)>,
    pub(crate) damaged: Vec<DamagedValue>,
    /// Where the next frame begins.
    pub(crate) next: Position,
}

/// The log's segments, shared between threads.
pub(crate) struct Log {
    id: u64,
    segment_bytes: u64,
    segments: Segments,
}

/// The log's single writer. After [`Self::write`] fails, the next write must repeat [`Self::pending`].
pub(crate) struct LogWriter {
    log: Arc<Log>,
    segment: Segment,
    /// Where the next frame begins.
    offset: u64,
    /// The next frame's number.
    next_frame: u64,
    /// The number of the first frame that this writer wrote to the current segment.
    first_frame: u64,
    buffer: Vec<u8>,
    /// The changes of a frame whose write has failed.
    pending: Option<Vec<Change>>,
    end_mark: EndMarkWriter,
}

impl Log {
    /// Opens the log and passes each change after `from` to `apply`, oldest first. `id` must be stable and
    /// unique to this log.
    ///
    /// Segments hold up to `segment_bytes`, but are extended to fit a larger frame. Segments with nothing to
    /// replay are freed unless they are `in_use`. A log with a gap is left unmodified.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        id: u64,
        segment_bytes: u64,
        from: Position,
        in_use: impl Fn(u64) -> bool,
        apply: Apply<'_>,
    ) -> io::Result<OpenedLog> {
        let segments = Segments::open(Arc::clone(disk), segment_bytes, from.segment)?;
        let log = Arc::new(Self { id, segment_bytes, segments });
        let segments = &log.segments;
        let mark = EndMark::read(&**disk, id)?;
        let Replay { last, torn_bytes, gap, .. } = Replay::run(id, from, mark, segments, apply)?;
        if let Some(gap) = gap {
            return Ok(OpenedLog { log, writer: Err(gap), torn_bytes: None });
        }
        let mut end_mark = EndMarkWriter::open(&**disk, id)?;
        let (mut first_unused, mut next_frame, mut tail) = (from.segment, 1, None);
        if let Some(last) = last {
            // After a failed sync, the frame may exist only in the page cache, so write it again.
            if last.end() > mark.end {
                segments.overwrite(last.segment, &last.bytes, last.offset)?;
            }
            end_mark.advance(last.end())?;
            (first_unused, next_frame) = (last.segment + 1, last.number + 1);
            let end = last.end().offset;
            // Never overwrite a torn frame, since its records could be mistaken for those of the new frame.
            if torn_bytes.is_none() {
                let segment = segments.reopen(last.segment)?;
                tail = (end < segment.capacity).then_some((segment, end));
            }
        }
        let unused = [segments.numbers(..from.segment), segments.numbers(first_unused..)].concat();
        for segment in unused.into_iter().filter(|segment| !in_use(*segment)) {
            // Freed segments are recycled, so that startup needs no free disk space.
            segments.free(segment)?;
        }
        let (segment, offset) = match tail {
            Some(tail) => tail,
            None => (segments.take()?, 0),
        };
        let writer = LogWriter {
            log: Arc::clone(&log),
            segment,
            offset,
            next_frame,
            first_frame: next_frame,
            buffer: Vec::new(),
            pending: None,
            end_mark,
        };
        Ok(OpenedLog { log, writer: Ok(writer), torn_bytes })
    }

    /// Frees about `bytes` of the segments after a closed log's last frame, except those `in_use`. Returns
    /// the number of bytes freed. Writes no data.
    pub(crate) fn release_spare(
        disk: &Arc<dyn Disk>,
        id: u64,
        from: Position,
        in_use: impl Fn(u64) -> bool,
        bytes: u64,
    ) -> io::Result<u64> {
        let segments = Segments::open(Arc::clone(disk), 0, from.segment)?;
        let (mark, mut skip) = (EndMark::read(&**disk, id)?, |_, _| ());
        let Replay { last, gap: None, .. } = Replay::run(id, from, mark, &segments, &mut skip)?
        else {
            return Ok(0);
        };
        let spares = segments.numbers(last.map_or(from.segment, |last| last.segment) + 1..);
        let mut released = 0;
        for segment in spares.into_iter().filter(|segment| !in_use(*segment)) {
            if released < bytes {
                released += segments::shrink(&**disk, segment, bytes - released)?;
            }
        }
        Ok(released)
    }

    /// Reads the change at `location`. Returns `None` if it is damaged or its segment was freed.
    pub(crate) fn read(&self, location: Location) -> io::Result<Option<Change>> {
        let Some(file) = self.segments.get(location.segment) else { return Ok(None) };
        let mut bytes = vec![0; location.length as usize];
        match file.read_at(&mut bytes, location.offset) {
            // The segment was freed concurrently.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => result?,
        }
        let record = format::read_record(&bytes.into(), self.segment_id(location.segment));
        Ok(record.and_then(Result::ok))
    }

    pub(crate) fn prefetch(&self, location: Location) {
        if let Some(file) = self.segments.get(location.segment) {
            file.prefetch(location.offset, location.length);
        }
    }

    /// Reads the next frames of a segment whose last frame ends at `end`. Returns `None` if the first one's keys are
    /// unreadable, or the segment was freed.
    pub(crate) fn read_frames(&self, from: Position, end: u64) -> io::Result<Option<Frames>> {
        let Some(file) = self.segments.get(from.segment) else { return Ok(None) };
        let remaining = end.saturating_sub(from.offset);
        let mut bytes = vec![0; remaining.min(CHUNK_BYTES) as usize];
        let result = file.read_at(&mut bytes, from.offset).and_then(|()| {
            let (read, claimed) = (bytes.len(), format::claimed_frame_len(&bytes).unwrap_or(0));
            if claimed <= read || claimed as u64 > remaining {
                return Ok(());
            }
            bytes.resize(claimed, 0);
            file.read_at(&mut bytes[read..], from.offset + read as u64)
        });
        match result.as_ref().map_err(io::Error::kind) {
            Err(io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => return Ok(None),
            _ => result?,
        }
        let (bytes, segment_id) = (Bytes::from(bytes), self.segment_id(from.segment));
        let mut frames = Frames { changes: Vec::new(), damaged: Vec::new(), next: from };
        let mut offset = 0;
        while let Some(frame) = Frame::read(&bytes[offset..], segment_id) {
            let loaded = LoadedFrame::new(&frame, &bytes, from.offset, offset, segment_id);
            (frames.next, offset) = (loaded.end(), offset + frame.length());
            for (location, change) in loaded.changes {
                match change {
                    Ok(change) => frames.changes.push((location, change)),
                    Err(value) => frames.damaged.push(value),
                }
            }
        }
        Ok((offset > 0 || remaining == 0).then_some(frames))
    }

    /// The numbers of all segments.
    pub(crate) fn segment_numbers(&self) -> Vec<u64> {
        self.segments.numbers(..)
    }

    /// Frees a segment that is no longer referenced.
    pub(crate) fn free(&self, segment: u64) -> io::Result<()> {
        self.segments.free(segment)
    }

    /// The log's disk usage in bytes, excluding spare segments.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.segments.used_bytes()
    }

    /// The size that the log's regular segments may have by now.
    pub(crate) fn largest_segment_bytes(&self) -> u64 {
        self.segments.largest_size()
    }

    /// Sets whether only the necessary spare segments are kept.
    pub(crate) fn set_disk_low(&self, is_low: bool) {
        self.segments.set_disk_low(is_low);
    }

    /// Whether [`Self::prepare`] has something to do.
    pub(crate) fn needs_spares(&self) -> bool {
        self.segments.needs_spares()
    }

    /// Preallocates spare segments. Meant to run on a background thread.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        self.segments.prepare()
    }

    const fn segment_id(&self, segment: u64) -> SegmentId {
        SegmentId { log: self.id, segment }
    }
}

impl LogWriter {
    /// Reserves space for `changes` plus `headroom` bytes. Can be retried if the disk is full.
    pub(crate) fn reserve(&mut self, changes: &[Change], headroom: u64) -> io::Result<()> {
        let length = format::frame_len(changes) as u64;
        let rest = self.segment.capacity - self.offset;
        if self.offset > 0 && length > rest && rest > self.segment.capacity / MAX_UNUSED_DIVISOR {
            match self.log.segments.extend(&mut self.segment, self.offset + length) {
                // A spare segment needs no new space.
                Err(error) if file_system::is_full(&error) => {}
                result => result?,
            }
        }
        if self.offset > 0 && self.offset + length > self.segment.capacity {
            self.log.segments.on_segment_full(self.next_frame - self.first_frame, self.offset);
            (self.segment, self.offset, self.first_frame) =
                (self.log.segments.take()?, 0, self.next_frame);
        }
        if length > self.segment.capacity {
            self.log.segments.extend(&mut self.segment, length)?;
        }
        if self.offset + length + headroom > self.segment.capacity {
            self.log.segments.prepare_next()?;
        }
        Ok(())
    }

    /// The changes of a failed write. Any part of their frame may be on disk, and the end mark may cover it,
    /// so only the same bytes may be written at that position.
    pub(crate) fn pending(&self) -> Option<&[Change]> {
        self.pending.as_deref()
    }

    /// Atomically makes all changes durable. Returns their locations, in the same order.
    pub(crate) fn write(&mut self, changes: &[Change]) -> io::Result<Vec<Location>> {
        assert!(
            self.pending().is_none_or(|pending| pending == changes),
            "only the same frame may overwrite a failed one"
        );
        let result = self.write_frame(changes);
        self.pending = result.is_err().then(|| changes.to_vec());
        result
    }

    fn write_frame(&mut self, changes: &[Change]) -> io::Result<Vec<Location>> {
        let segment_id = self.log.segment_id(self.segment.number);
        self.buffer.clear();
        // Release the memory used by an earlier oversized frame.
        self.buffer.shrink_to(self.log.segment_bytes as usize);
        let mut offsets =
            format::write_frame(&mut self.buffer, segment_id, self.next_frame, changes);
        assert!(
            self.offset + self.buffer.len() as u64 <= self.segment.capacity,
            "space is reserved before a frame is written"
        );
        if self.offset == 0 {
            // The end mark will record the segment's length, but a failed sync in an earlier run may have
            // left the file shorter on disk. Writing the last byte makes the full length durable.
            self.segment.file.write_at(&[0], self.segment.capacity - 1)?;
        }
        self.segment.file.write_at(&self.buffer, self.offset)?;
        self.segment.file.sync()?;
        if self.offset == 0 {
            let end = Position { segment: segment_id.segment, offset: self.buffer.len() as u64 };
            self.end_mark.start_segment(end, self.segment.capacity)?;
        }
        offsets.push(self.buffer.len());
        let locations = offsets.windows(2).map(|record| Location {
            segment: segment_id.segment,
            offset: self.offset + record[0] as u64,
            length: (record[1] - record[0]) as u32,
        });
        let locations = locations.collect();
        self.offset += self.buffer.len() as u64;
        self.next_frame += 1;
        Ok(locations)
    }

    /// Records where the log ends, so that the next start notices if any of it is missing.
    pub(crate) fn mark_end(&mut self) -> io::Result<()> {
        self.end_mark.advance(Position { segment: self.segment.number, offset: self.offset })
    }

    /// The number of the active segment.
    pub(crate) const fn segment(&self) -> u64 {
        self.segment.number
    }
}

#[cfg(test)]
mod tests;
