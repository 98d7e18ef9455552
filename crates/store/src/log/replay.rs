//! Reads a log back after a start.
//!
//! Frames are numbered without gaps, and at most one is unsynced at a time. So only the last frame can be torn
//! by a crash: it is left out, unless the end mark covers it. Any other one was synced once, and what is wrong with it
//! is damage. A damaged value is a matter of its key alone. If a frame is missing or its keys can't be read, nobody
//! knows what was lost: the log has a gap. The frames after a gap are replayed too, so that they can be salvaged.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use stator_core::protocol::store::WriteOp;

use super::end_mark::Mark;
use super::format::{self, Frame, Home};
use super::segments::Segments;
use super::{DamagedValue, Gap, Place, Position};
use crate::disk::ReadFile;

/// Of a file that can't be read at once, as much as possible is read in pieces of this size.
const PIECE: usize = 512;

/// Takes the changes of a log, oldest first.
pub(super) type Apply<'a> = &'a mut dyn FnMut(Place, Result<WriteOp, DamagedValue>);

/// Follows the frames from segment to segment.
pub(super) struct Replay<'a> {
    log: u64,
    /// Changes up to here are in tables.
    from: Position,
    apply: Apply<'a>,
    /// The last frame that was taken.
    pub(super) last: Option<Found>,
    /// The frame behind it. It is taken if it is whole or another one follows.
    next: Option<Found>,
    /// How many bytes the torn frame at the end has.
    pub(super) torn: Option<u64>,
    /// Whether the disk can't read the place behind the last frame, where another one may be.
    ends_unreadable: bool,
    /// The first gap.
    pub(super) gap: Option<Gap>,
}

/// A frame and where it is.
pub(super) struct Found {
    pub(super) number: u64,
    pub(super) segment: u64,
    pub(super) at: u64,
    pub(super) bytes: Bytes,
    changes: Vec<(Place, Result<WriteOp, DamagedValue>)>,
}

impl Found {
    fn new(frame: &Frame, bytes: &Bytes, at: usize, home: Home) -> Self {
        let changes = frame.records.iter().filter_map(|record| {
            let read = format::read_record(&bytes.slice(at + record.start..at + record.end), home)?;
            let (at, length) = ((at + record.start) as u64, record.len() as u32);
            Some((Place { segment: home.segment, at, length }, read))
        });
        Self {
            number: frame.number,
            segment: home.segment,
            at: at as u64,
            changes: changes.collect(),
            bytes: bytes.slice(at..at + frame.length()),
        }
    }

    pub(super) fn end(&self) -> Position {
        Position { segment: self.segment, at: self.at + self.bytes.len() as u64 }
    }

    fn is_whole(&self) -> bool {
        self.changes.iter().all(|(_, change)| change.is_ok())
    }
}

impl<'a> Replay<'a> {
    /// Replays all segments from `from` on.
    pub(super) fn run(
        log: u64,
        from: Position,
        mark: Mark,
        segments: &Segments,
        apply: Apply<'a>,
    ) -> io::Result<Self> {
        let mut replay = Self {
            log,
            from,
            apply,
            last: None,
            next: None,
            torn: None,
            ends_unreadable: false,
            gap: None,
        };
        for segment in segments.numbers(from.segment..) {
            replay.segment(segment, segments)?;
        }
        replay.finish(mark, segments)?;
        Ok(replay)
    }

    /// Reads the next segment.
    fn segment(&mut self, segment: u64, segments: &Segments) -> io::Result<()> {
        let Some(file) = segments.get(segment) else { return Ok(()) };
        let (bytes, unreadable) = read_all(&*file)?;
        let (bytes, home) = (Bytes::from(bytes), Home { log: self.log, segment });
        let mut at = 0;
        while let Some((start, frame)) = self.find(&bytes, at, home) {
            if !self.follows(&frame, segment, start) {
                self.note_gap();
            }
            if self.next.as_ref().is_some_and(|next| next.number < frame.number) {
                self.take();
            }
            self.next = Some(Found::new(&frame, &bytes, start, home));
            (self.torn, self.ends_unreadable) = (None, false);
            at = start + frame.length();
        }
        if let Some(begun) = format::begun_frame(&bytes.slice(at..), home) {
            self.torn = Some(begun);
        }
        self.ends_unreadable |= unreadable.iter().any(|piece| piece.contains(&at));
        Ok(())
    }

    /// The next frame from `at` on, and where it begins. Older ones are copies within values, or what remains
    /// of a torn frame.
    fn find(&self, bytes: &Bytes, at: usize, home: Home) -> Option<(usize, Frame)> {
        let oldest = self.next.as_ref().map_or(0, |next| next.number + u64::from(next.is_whole()));
        let read = |at: usize| {
            let frame = Frame::read(&bytes[at..], home)?;
            (frame.number >= oldest).then_some((at, frame))
        };
        let behind = || {
            let places = memchr::memmem::find_iter(&bytes[at..], format::MAGIC);
            places.map(|found| at + found).find_map(read)
        };
        read(at).or_else(behind)
    }

    /// Whether no frame is missing before this one.
    fn follows(&self, frame: &Frame, segment: u64, at: usize) -> bool {
        match &self.next {
            // A log that was empty after a start begins anew, in a later segment.
            None => frame.number == 1 || (segment, at) == (self.from.segment, 0),
            // A torn frame was left out by an earlier start, and its number given to this one.
            Some(next) => frame.number <= next.number + 1,
        }
    }

    fn take(&mut self) {
        let Some(mut frame) = self.next.take() else { return };
        for (place, change) in frame.changes.drain(..) {
            // Before a gap, an old change would hide a newer one that a table has.
            if (Position { segment: place.segment, at: place.end() }) > self.from {
                (self.apply)(place, change);
            }
        }
        self.last = Some(frame);
    }

    /// Ends the replay, with or without the last frame.
    fn finish(&mut self, mark: Mark, segments: &Segments) -> io::Result<()> {
        let synced = mark.end.max(self.from);
        if self.next.as_ref().is_some_and(|next| next.is_whole() || next.end() <= synced) {
            self.take();
        } else if let Some(torn) = self.next.take() {
            self.torn = Some(torn.bytes.len() as u64);
        }
        // In an earlier segment, tables know the keys of what is missing.
        let marked =
            segments.get(mark.end.segment).filter(|_| mark.end.segment >= self.from.segment);
        let length = marked.map(|file| file.length()).transpose()?;
        let is_truncated = length.is_some_and(|length| length < mark.segment_bytes);
        if self.ends_unreadable || is_truncated || self.reached() < synced {
            self.note_gap();
        }
        Ok(())
    }

    /// The end of the last frame that was found.
    fn reached(&self) -> Position {
        let last = self.next.as_ref().or(self.last.as_ref());
        last.map_or(Position { at: 0, ..self.from }, Found::end)
    }

    fn note_gap(&mut self) {
        self.gap = self.gap.or(Some(Gap { after: self.reached() }));
    }
}

/// All bytes of a file, and which of them the disk can't read. Those are zeros here, which no checksum matches.
fn read_all(file: &dyn ReadFile) -> io::Result<(Vec<u8>, Vec<Range<usize>>)> {
    let mut bytes = vec![0; file.length()? as usize];
    let is_read = |read: io::Result<()>| match read {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(false),
        read => read.map(|()| true),
    };
    let mut unreadable = Vec::new();
    if !is_read(file.read_at(&mut bytes, 0))? {
        for (number, piece) in bytes.chunks_mut(PIECE).enumerate() {
            let at = number * PIECE;
            if !is_read(file.read_at(piece, at as u64))? {
                piece.fill(0);
                unreadable.push(at..at + piece.len());
            }
        }
    }
    Ok((bytes, unreadable))
}
