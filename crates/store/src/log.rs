//! The write-ahead log: every write goes into it once, in order, and is acknowledged once it is synced.
//!
//! ```text
//! segment 7             segment 8                  segment 9
//! | frame 41 | frame 42 | frame 43 | frame 44 | 00 | 0000000000 |
//!                                             ^      prepared
//!                                             the next frame
//! ```
//!
//! A commit is one frame, so that its batches survive a crash together or not at all. It lies in one segment
//! and is synced before the next one is written. Large values stay in the log, and are read from
//! there by their [`Place`].
//!
//! The [`end_mark`] says how far the log must reach. A log that lacks synced frames has a [`Gap`], and can only be read.
//!
//! One thread commits. Another one may prepare segments meanwhile, and any thread may read.

mod end_mark;
mod format;
mod replay;
mod segments;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use stator_core::protocol::store::{Batch, Keyspace, WriteOp};

#[cfg(test)]
pub(crate) use self::end_mark::NAME as END_MARK;
use self::end_mark::{EndMark, Mark};
use self::format::{Frame, Home};
use self::replay::{Apply, Replay};
pub(crate) use self::segments::name as segment_name;
use self::segments::{Segment, Segments};
use crate::disk::Disk;

/// Where a record is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) segment: u64,
    pub(crate) at: u64,
    pub(crate) length: u32,
}

impl Place {
    pub(crate) fn end(&self) -> u64 {
        self.at + u64::from(self.length)
    }
}

/// An offset in a segment. Positions are ordered like the frames that end there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) segment: u64,
    pub(crate) at: u64,
}

/// Synced writes are missing from the log, and nobody can tell which keys they had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "synced writes are missing from the log: it can't be read beyond byte {} of {}",
    .after.at,
    segment_name(.after.segment)
)]
pub struct Gap {
    after: Position,
}

/// A log that was replayed.
pub(crate) struct OpenedLog {
    pub(crate) log: Arc<Log>,
    /// A log with a gap gets no writer, so that the next start finds the gap too.
    pub(crate) writer: Result<LogWriter, Gap>,
    /// How many bytes of a torn frame were left out.
    pub(crate) torn: Option<u64>,
}

/// A value that was whole once and can't be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DamagedValue {
    pub(crate) keyspace: Keyspace,
    pub(crate) key: Bytes,
}

/// The log's segments, for any thread.
pub(crate) struct Log {
    id: u64,
    segment_bytes: u64,
    segments: Segments,
}

/// Writes frames, for one thread. After an error of [`Self::write`], the next write must repeat [`Self::pending`].
pub(crate) struct LogWriter {
    log: Arc<Log>,
    segment: Segment,
    /// Where the next frame begins.
    at: u64,
    /// The next frame's number.
    number: u64,
    /// The number of the first frame that this writer has put into the segment.
    first: u64,
    buffer: Vec<u8>,
    /// The changes of a frame whose write has failed.
    pending: Option<Vec<Batch>>,
    end_mark: EndMark,
}

impl Log {
    /// Opens the log on a disk, and passes each change after `from` to `apply`,
    /// oldest first. `id` must be the same at each opening, and that of no other log. Segments have
    /// up to `segment_bytes`; a larger frame gets one of its own size. Those without a frame to replay are freed,
    /// unless they are `in_use`. Of a log with a gap, nothing is changed.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        (id, segment_bytes): (u64, u64),
        from: Position,
        in_use: impl Fn(u64) -> bool,
        apply: Apply<'_>,
    ) -> io::Result<OpenedLog> {
        let segments = Segments::open(Arc::clone(disk), segment_bytes, from.segment)?;
        let log = Arc::new(Self { id, segment_bytes, segments });
        let segments = &log.segments;
        let mark = Mark::read(&**disk, id)?;
        let Replay { last, torn, gap, .. } = Replay::run(id, from, mark, segments, apply)?;
        if let Some(gap) = gap {
            return Ok(OpenedLog { log, writer: Err(gap), torn: None });
        }
        let mut end_mark = EndMark::open(&**disk, id)?;
        let (mut used, mut number, mut place) = (from.segment, 1, None);
        if let Some(last) = last {
            // After a failed sync, the system may show a frame that is not on the disk.
            if last.end() > mark.end {
                segments.write_over(last.segment, &last.bytes, last.at)?;
            }
            end_mark.advance(last.end())?;
            (used, number) = (last.segment + 1, last.number + 1);
            let end = last.end().at;
            // Nothing is written over a torn frame, whose records could be taken for those of the new one.
            if torn.is_none() {
                let segment = segments.reopen(last.segment)?;
                place = (end < segment.bytes).then_some((segment, end));
            }
        }
        let unused = [segments.numbers(..from.segment), segments.numbers(used..)].concat();
        for segment in unused.into_iter().filter(|segment| !in_use(*segment)) {
            // Their blocks are kept, so that a start needs no room.
            segments.free(segment)?;
        }
        let (segment, at) = match place {
            Some(place) => place,
            None => (segments.take()?, 0),
        };
        let writer = LogWriter {
            log: Arc::clone(&log),
            segment,
            at,
            number,
            first: number,
            buffer: Vec::new(),
            pending: None,
            end_mark,
        };
        Ok(OpenedLog { log, writer: Ok(writer), torn })
    }

    /// Gives back about `bytes` of the segments behind a closed log's last frame, unless they are `in_use`. Returns how much
    /// that was. Writes no data.
    pub(crate) fn release_spare(
        disk: &Arc<dyn Disk>,
        id: u64,
        from: Position,
        in_use: impl Fn(u64) -> bool,
        bytes: u64,
    ) -> io::Result<u64> {
        let segments = Segments::open(Arc::clone(disk), 0, from.segment)?;
        let (mark, mut skip) = (Mark::read(&**disk, id)?, |_, _| ());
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

    /// The change at a place; none if it is damaged, or was freed.
    pub(crate) fn read(&self, place: Place) -> io::Result<Option<WriteOp>> {
        let Some(file) = self.segments.get(place.segment) else { return Ok(None) };
        let mut bytes = vec![0; place.length as usize];
        match file.read_at(&mut bytes, place.at) {
            // It was freed a moment ago.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        }
        let read = format::read_record(&bytes.into(), self.home(place.segment));
        Ok(read.and_then(Result::ok))
    }

    pub(crate) fn prefetch(&self, place: Place) {
        if let Some(file) = self.segments.get(place.segment) {
            file.prefetch(place.at, place.length);
        }
    }

    /// All changes in a segment whose last frame ends at `end`; none if a part of them is damaged.
    pub(crate) fn records(
        &self,
        segment: u64,
        end: u64,
    ) -> io::Result<Option<Vec<(Place, WriteOp)>>> {
        let Some(file) = self.segments.get(segment) else { return Ok(None) };
        let mut bytes = vec![0; end as usize];
        match file.read_at(&mut bytes, 0) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(None),
            read => read?,
        }
        let (bytes, home) = (Bytes::from(bytes), self.home(segment));
        let (mut found, mut at) = (Vec::new(), 0);
        while at < bytes.len() {
            let Some(frame) = Frame::read(&bytes[at..], home) else { return Ok(None) };
            for record in &frame.records {
                let (start, length) = (at + record.start, record.len() as u32);
                let read = format::read_record(&bytes.slice(start..at + record.end), home);
                let Some(Ok(op)) = read else { return Ok(None) };
                found.push((Place { segment, at: start as u64, length }, op));
            }
            at += frame.length();
        }
        Ok(Some(found))
    }

    /// The numbers of all segments.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.segments.numbers(..)
    }

    /// Gives back the room of a segment that nothing refers to any more.
    pub(crate) fn free(&self, segment: u64) -> io::Result<()> {
        self.segments.free(segment)
    }

    /// How many bytes of the disk the log uses.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.segments.used_bytes()
    }

    /// Whether [`Self::prepare`] has something to do.
    pub(crate) fn is_short(&self) -> bool {
        self.segments.are_short()
    }

    /// Prepares segments ahead of need. For a thread of its own.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        self.segments.prepare()
    }

    const fn home(&self, segment: u64) -> Home {
        Home { log: self.id, segment }
    }
}

impl LogWriter {
    /// Makes sure that there is room for the changes, and for `headroom` bytes after them. If there is none on the disk,
    /// this can be tried again.
    pub(crate) fn reserve(&mut self, batches: &[Batch], headroom: u64) -> io::Result<()> {
        let length = format::frame_len(batches.iter().flat_map(Batch::ops)) as u64;
        if self.at > 0 && self.at + length > self.segment.bytes {
            self.log.segments.filled(self.number - self.first, self.at);
            (self.segment, self.at, self.first) = (self.log.segments.take()?, 0, self.number);
        }
        if length > self.segment.bytes {
            self.log.segments.extend(&mut self.segment, length)?;
        }
        if self.at + length + headroom > self.segment.bytes {
            self.log.segments.prepare_next()?;
        }
        Ok(())
    }

    /// The changes of a failed write. Any part of their frame may be on the disk, and the end mark may cover it. So no
    /// other frame may take its place, but the same bytes can be written again.
    pub(crate) fn pending(&self) -> Option<&[Batch]> {
        self.pending.as_deref()
    }

    /// Makes all changes durable, together or not at all. Returns their places, in the same order.
    pub(crate) fn write(&mut self, batches: &[Batch]) -> io::Result<Vec<Place>> {
        let written = self.write_frame(batches);
        self.pending = written.is_err().then(|| batches.to_vec());
        written
    }

    fn write_frame(&mut self, batches: &[Batch]) -> io::Result<Vec<Place>> {
        let ops = batches.iter().flat_map(Batch::ops);
        let home = self.log.home(self.segment.number);
        self.buffer.clear();
        // After a frame that was larger than usual.
        self.buffer.shrink_to(self.log.segment_bytes as usize);
        let mut starts = format::write_frame(&mut self.buffer, home, self.number, ops);
        if self.at == 0 {
            // The end mark names the segment's length, which a failed sync before this start may have lost.
            self.segment.file.write_at(&[0], self.segment.bytes.saturating_sub(1))?;
        }
        self.segment.file.write_at(&self.buffer, self.at)?;
        self.segment.file.sync()?;
        if self.at == 0 {
            let end = Position { segment: home.segment, at: self.buffer.len() as u64 };
            self.end_mark.begin_segment(end, self.segment.bytes)?;
        }
        starts.push(self.buffer.len());
        let places = starts.windows(2).map(|record| Place {
            segment: home.segment,
            at: self.at + record[0] as u64,
            length: (record[1] - record[0]) as u32,
        });
        let places = places.collect();
        self.at += self.buffer.len() as u64;
        self.number += 1;
        Ok(places)
    }

    /// Records where the log ends, so that the next start notices if any of it is missing.
    pub(crate) fn mark_end(&mut self) -> io::Result<()> {
        self.end_mark.advance(Position { segment: self.segment.number, at: self.at })
    }

    /// The segment that is written now.
    pub(crate) const fn segment(&self) -> u64 {
        self.segment.number
    }
}

#[cfg(test)]
mod tests;
