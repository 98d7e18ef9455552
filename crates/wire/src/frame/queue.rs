//! The queue of messages awaiting encryption. Small messages overtake the unsent chunks of large ones.
//!
//! Invariant: a small message waits for at most one chunk of a large message, and between two chunks a large
//! message waits only for the small messages queued in the meantime. Order is preserved within each size
//! class. Large messages are sent one at a time, one chunk per record.

use std::collections::VecDeque;

use bytes::{Buf, BytesMut};

use super::{CHUNK, FrameError, HEADER_LEN, LAST_CHUNK, MAX_FRAME, append_up_to};
use crate::transport::{MAX_PLAINTEXT, Sealer, TransportError};

/// Messages above this size (2 ms at 1 Gbit/s) are chunked. Each chunk costs a write, and a copy on
/// reassembly.
pub const MAX_UNCHUNKED_LEN: usize = 256 * 1024;
/// The maximum chunk size. A chunk and its header fill one record.
const MAX_CHUNK_LEN: usize = MAX_PLAINTEXT - HEADER_LEN;
/// The chunk size for a link that may be slow: 65 ms at 500 kbit/s.
const SMALL_CHUNK_LEN: usize = 4 * 1024;
/// A batch is closed at this size, since the receiver can't read any of its messages until all have arrived.
pub const MAX_BATCH: usize = 32 * 1024;
/// An empty buffer keeps at most this much memory for its next use.
const MAX_IDLE_CAPACITY: usize = 1024 * 1024;

/// One peer's outgoing messages, awaiting encryption.
#[derive(Debug)]
pub struct FrameQueue {
    /// Whether the peer supports chunked messages.
    chunking: bool,
    max_len: usize,
    max_unchunked_len: usize,
    max_chunk_len: usize,
    /// The frames of unchunked messages.
    frames: BytesMut,
    /// The unsent remainder of each large message, preceded by space for a header.
    large: VecDeque<BytesMut>,
    large_bytes: usize,
    /// How many large messages have been sent completely.
    large_count: u64,
    are_chunks_paused: bool,
    /// The offset of the last frame in `frames`, if it is a batch.
    batch_start: Option<usize>,
}

/// How far the oldest large message has been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkProgress {
    /// The number of large messages before it.
    pub message: u64,
    pub remaining_bytes: usize,
}

impl FrameQueue {
    /// Creates an empty queue. With `chunking`, small messages may overtake a large one.
    pub fn new(chunking: bool) -> Self {
        Self {
            chunking,
            max_len: MAX_FRAME,
            max_unchunked_len: MAX_UNCHUNKED_LEN,
            max_chunk_len: MAX_CHUNK_LEN,
            frames: BytesMut::new(),
            large: VecDeque::new(),
            large_bytes: 0,
            large_count: 0,
            are_chunks_paused: false,
            batch_start: None,
        }
    }

    /// Sets the maximum size of a chunked message.
    #[must_use]
    pub fn with_max_len(self, max_len: usize) -> Self {
        if self.chunking { Self { max_len, ..self } } else { self }
    }

    /// Cuts more messages, and into smaller chunks, so that others wait only briefly even on a slow link.
    pub const fn use_small_chunks(&mut self) {
        self.max_unchunked_len = MAX_BATCH;
        self.max_chunk_len = SMALL_CHUNK_LEN;
    }

    /// Queues one message; `encode` appends its payload. A message that is too long is dropped
    /// completely.
    pub fn push(&mut self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), FrameError> {
        let start = self.frames.len();
        self.batch_start = None;
        append_up_to(self.max_len, &mut self.frames, encode)?;
        if self.chunking && self.frames.len() - start - HEADER_LEN > self.max_unchunked_len {
            let large = self.frames.split_off(start);
            self.large_bytes += large.len();
            self.large.push_back(large);
        }
        Ok(())
    }

    /// Appends a message to the current batch. The first argument of `encode` is true for a batch's first message.
    #[inline]
    pub fn push_batched(&mut self, encode: impl FnOnce(bool, &mut BytesMut)) {
        let open_batch = self.batch_start.filter(|start| self.frames.len() - start < MAX_BATCH);
        let start = open_batch.unwrap_or(self.frames.len());
        if open_batch.is_none() {
            self.frames.extend_from_slice(&[0; HEADER_LEN]);
        }
        encode(open_batch.is_none(), &mut self.frames);
        let len = (self.frames.len() - start - HEADER_LEN) as u32;
        self.frames[start..][..HEADER_LEN].copy_from_slice(&len.to_le_bytes());
        self.batch_start = Some(start);
    }

    #[cfg(test)]
    pub(crate) fn frames(&self) -> &[u8] {
        &self.frames
    }

    /// Moves the unchunked frames to `out` without encrypting them, for the simulator.
    pub fn drain_plaintext(&mut self, out: &mut BytesMut) {
        out.extend_from_slice(&self.frames);
        clear(&mut self.frames);
        self.batch_start = None;
    }

    /// The number of queued bytes, including headers.
    pub fn len(&self) -> usize {
        self.frames.len() + self.large_bytes
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether [`Self::seal_next`] has anything to send.
    pub fn is_ready(&self) -> bool {
        !self.frames.is_empty() || (!self.large.is_empty() && !self.are_chunks_paused)
    }

    /// Holds back the large messages, or lets them go on. Other messages are sent as usual.
    pub const fn pause_chunks(&mut self, is_paused: bool) {
        self.are_chunks_paused = is_paused;
    }

    pub fn chunk_progress(&self) -> Option<ChunkProgress> {
        let remaining_bytes = self.large.front()?.len();
        Some(ChunkProgress { message: self.large_count, remaining_bytes })
    }

    /// Encrypts all unchunked messages and the next chunk of a large one. Call this again only after `out`
    /// has been sent, so that messages queued meanwhile overtake the remaining chunks.
    pub fn seal_next(
        &mut self,
        sealer: &mut Sealer,
        out: &mut BytesMut,
    ) -> Result<(), TransportError> {
        if !self.frames.is_empty() {
            sealer.seal(&self.frames, out)?;
            clear(&mut self.frames);
            self.batch_start = None;
        }
        if self.are_chunks_paused { Ok(()) } else { self.seal_chunk(sealer, out) }
    }

    fn seal_chunk(
        &mut self,
        sealer: &mut Sealer,
        out: &mut BytesMut,
    ) -> Result<(), TransportError> {
        let Some(mut large) = self.large.pop_front() else { return Ok(()) };
        self.large_bytes -= large.len();
        let remaining = large.len() - HEADER_LEN;
        let len = remaining.min(self.max_chunk_len);
        let flag = if len < remaining { CHUNK } else { LAST_CHUNK };
        large[..HEADER_LEN].copy_from_slice(&(len as u32 | flag).to_le_bytes());
        sealer.seal(&large[..HEADER_LEN + len], out)?;
        if len < remaining {
            // The next header overwrites bytes that have just been encrypted.
            large.advance(len);
            self.large_bytes += large.len();
            self.large.push_front(large);
        } else {
            self.large_count += 1;
        }
        Ok(())
    }
}

/// Clears a buffer, and frees its memory if a burst has made it large.
pub fn clear(buffer: &mut BytesMut) {
    if buffer.capacity() > MAX_IDLE_CAPACITY {
        *buffer = BytesMut::new();
    } else {
        buffer.clear();
    }
}

#[cfg(test)]
mod tests;
