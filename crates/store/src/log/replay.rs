//! Replays the log at startup.
//!
//! Frames are numbered consecutively, and at most one is unsynced at a time. A crash can therefore tear only
//! the last frame, which is discarded unless the end mark covers it. All other frames were synced, so an
//! error in one of them is damage.
//!
//! A damaged value affects only its key. If a frame is missing or its keys are unreadable, the extent of the
//! loss is unknown, and the log has a gap. Frames after a gap are still replayed, so that they can be
//! salvaged.

use std::io;

use bytes::Bytes;

use super::end_mark::EndMark;
use super::format::{self, Frame, SegmentId};
use super::segments::Segments;
use super::{Change, DamagedValue, Gap, Location, Position};
use crate::disk::read_all;

/// A callback that receives the log's changes, oldest first.
pub(super) type Apply<'a> = &'a mut dyn FnMut(Location, Result<Change, DamagedValue>);

/// Follows the frames from segment to segment.
pub(super) struct Replay<'a> {
    log_id: u64,
    /// Changes up to this position have already been flushed to tables.
    from: Position,
    apply: Apply<'a>,
    /// The last frame that was applied.
    pub(super) last: Option<LoadedFrame>,
    /// The frame after `last`. It is applied if it is intact or another frame follows it.
    pending: Option<LoadedFrame>,
    /// The size of the torn frame at the end of the log.
    pub(super) torn_bytes: Option<u64>,
    /// Whether the bytes after the last frame are unreadable, and so could hide another frame.
    is_tail_unreadable: bool,
    /// The first gap.
    pub(super) gap: Option<Gap>,
}

/// A frame and its position in the log.
pub(super) struct LoadedFrame {
    pub(super) number: u64,
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
    pub(super) changes: Vec<(Location, Result<Change, DamagedValue>)>,
}

impl LoadedFrame {
    /// Loads the frame at `offset` of `bytes`, which begin at `base` in their segment.
    pub(super) fn new(
        frame: &Frame,
        bytes: &Bytes,
        base: u64,
        offset: usize,
        segment_id: SegmentId,
    ) -> Self {
        let changes = frame.records.iter().filter_map(|record| {
            let change = format::read_record(
                &bytes.slice(offset + record.start..offset + record.end),
                segment_id,
            )?;
            let (offset, length) = (base + (offset + record.start) as u64, record.len() as u32);
            Some((Location { segment: segment_id.segment, offset, length }, change))
        });
        Self {
            number: frame.number,
            segment: segment_id.segment,
            offset: base + offset as u64,
            changes: changes.collect(),
            bytes: bytes.slice(offset..offset + frame.length()),
        }
    }

    pub(super) fn end(&self) -> Position {
        Position { segment: self.segment, offset: self.offset + self.bytes.len() as u64 }
    }

    fn is_intact(&self) -> bool {
        self.changes.iter().all(|(_, change)| change.is_ok())
    }
}

impl<'a> Replay<'a> {
    /// Replays all segments starting at `from`.
    pub(super) fn run(
        log_id: u64,
        from: Position,
        mark: EndMark,
        segments: &Segments,
        apply: Apply<'a>,
    ) -> io::Result<Self> {
        let mut replay = Self {
            log_id,
            from,
            apply,
            last: None,
            pending: None,
            torn_bytes: None,
            is_tail_unreadable: false,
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
        let (bytes, segment_id) = (Bytes::from(bytes), SegmentId { log: self.log_id, segment });
        let mut offset = 0;
        while let Some((start, frame)) = self.find_frame(&bytes, offset, segment_id) {
            if !self.is_contiguous(&frame, segment, start) {
                self.record_gap();
            }
            if self.pending.as_ref().is_some_and(|pending| pending.number < frame.number) {
                self.apply_pending();
            }
            self.pending = Some(LoadedFrame::new(&frame, &bytes, 0, start, segment_id));
            (self.torn_bytes, self.is_tail_unreadable) = (None, false);
            offset = start + frame.length();
        }
        if let Some(length) = format::torn_frame_len(&bytes.slice(offset..), segment_id) {
            self.torn_bytes = Some(length);
        }
        self.is_tail_unreadable |= unreadable.iter().any(|range| range.contains(&offset));
        Ok(())
    }

    /// Finds the next frame at or after `offset`, and returns it with its start. Skips frames with older
    /// numbers, which are copies inside values or remnants of a torn frame.
    fn find_frame(
        &self,
        bytes: &Bytes,
        offset: usize,
        segment_id: SegmentId,
    ) -> Option<(usize, Frame)> {
        let min_number = self
            .pending
            .as_ref()
            .map_or(0, |pending| pending.number + u64::from(pending.is_intact()));
        let read = |offset: usize| {
            let frame = Frame::read(&bytes[offset..], segment_id)?;
            (frame.number >= min_number).then_some((offset, frame))
        };
        let search_forward = || {
            let candidates = memchr::memmem::find_iter(&bytes[offset..], format::MAGIC);
            candidates.map(|distance| offset + distance).find_map(read)
        };
        read(offset).or_else(search_forward)
    }

    /// Whether no frame is missing before this one.
    fn is_contiguous(&self, frame: &Frame, segment: u64, offset: usize) -> bool {
        match &self.pending {
            // The tables have everything before this frame.
            _ if segment == self.from.segment && offset as u64 <= self.from.offset => true,
            // A log that was empty at startup restarts at frame 1, in a later segment.
            None => frame.number == 1,
            // A number repeats if an earlier recovery discarded a torn frame.
            Some(pending) => frame.number <= pending.number + 1,
        }
    }

    fn apply_pending(&mut self) {
        let Some(mut frame) = self.pending.take() else { return };
        for (location, change) in frame.changes.drain(..) {
            // Skip changes that are already flushed. If the log has a gap, they could shadow newer entries in
            // the tables.
            if (Position { segment: location.segment, offset: location.end() }) > self.from {
                (self.apply)(location, change);
            }
        }
        self.last = Some(frame);
    }

    /// Finishes the replay, and decides whether to keep the last frame.
    fn finish(&mut self, mark: EndMark, segments: &Segments) -> io::Result<()> {
        let synced_end = mark.end.max(self.from);
        if self
            .pending
            .as_ref()
            .is_some_and(|pending| pending.is_intact() || pending.end() <= synced_end)
        {
            self.apply_pending();
        } else if let Some(torn_frame) = self.pending.take() {
            self.torn_bytes = Some(torn_frame.bytes.len() as u64);
        }
        // Truncation of an earlier segment is not a gap, since the tables have the affected keys.
        let marked_segment =
            segments.get(mark.end.segment).filter(|_| mark.end.segment >= self.from.segment);
        let length = marked_segment.map(|file| file.length()).transpose()?;
        let is_truncated = length.is_some_and(|length| length < mark.segment_bytes);
        if self.is_tail_unreadable || is_truncated || self.end_position() < synced_end {
            self.record_gap();
        }
        Ok(())
    }

    /// The end of the last frame that was found.
    fn end_position(&self) -> Position {
        let last = self.pending.as_ref().or(self.last.as_ref());
        last.map_or(Position { offset: 0, ..self.from }, LoadedFrame::end)
    }

    fn record_gap(&mut self) {
        self.gap = self.gap.or(Some(Gap { after: self.end_position() }));
    }
}
