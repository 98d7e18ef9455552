//! Messages that wait for encryption. Small ones overtake what is left of large ones.
//!
//! Invariant: no message waits for more than one piece of a large message, and between two pieces a
//! large message waits only for small ones queued in the meantime. Small messages keep their order, and
//! so do large ones, which leave one after the other in pieces of one record each.

use std::collections::VecDeque;

use bytes::{Buf, BytesMut};

use super::{FrameError, HEADER, LAST_PIECE, PIECE, append_frame};
use crate::transport::{MAX_PLAINTEXT, Sealer, TransportError};

/// The longest message that is sent whole, in bytes: 2 ms at a gigabit a second. Each piece costs a
/// write, and a copy where the message is put together.
pub const LARGE: usize = 256 * 1024;
/// The longest piece in bytes: with its header it fills one record.
const MOST_OF_PIECE: usize = MAX_PLAINTEXT - HEADER;
/// A batch of this many bytes takes no more messages, since none of them is read before all have arrived.
pub const MAX_BATCH: usize = 32 * 1024;
/// An empty buffer keeps at most this much memory for its next use.
const KEPT_CAPACITY: usize = 1024 * 1024;

/// The messages that wait to be encrypted for one peer.
#[derive(Debug)]
pub struct FrameQueue {
    /// Whether the peer supports pieces.
    pieces: bool,
    /// Frames of messages that are sent whole.
    whole: BytesMut,
    /// What is left of each large message, with room for a header before it.
    large: VecDeque<BytesMut>,
    large_bytes: usize,
    /// Where the last frame in `whole` begins, if it is a batch.
    batch: Option<usize>,
}

impl FrameQueue {
    /// An empty queue. Large messages are cut if the peer supports `pieces`.
    pub fn new(pieces: bool) -> Self {
        Self { pieces, whole: BytesMut::new(), large: VecDeque::new(), large_bytes: 0, batch: None }
    }

    /// Queues one message; `encode` appends its payload. A message that is too long is dropped
    /// completely.
    pub fn push(&mut self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), FrameError> {
        let start = self.whole.len();
        self.batch = None;
        append_frame(&mut self.whole, encode)?;
        if self.pieces && self.whole.len() - start - HEADER > LARGE {
            let large = self.whole.split_off(start);
            self.large_bytes += large.len();
            self.large.push_back(large);
        }
        Ok(())
    }

    /// Appends a message to the current batch. The first argument of `encode` is true for a batch's first message.
    #[inline]
    pub fn push_batched(&mut self, encode: impl FnOnce(bool, &mut BytesMut)) {
        let open = self.batch.filter(|start| self.whole.len() - start < MAX_BATCH);
        let start = open.unwrap_or(self.whole.len());
        if open.is_none() {
            self.whole.extend_from_slice(&[0; HEADER]);
        }
        encode(open.is_none(), &mut self.whole);
        let len = (self.whole.len() - start - HEADER) as u32;
        self.whole[start..][..HEADER].copy_from_slice(&len.to_le_bytes());
        self.batch = Some(start);
    }

    #[cfg(test)]
    pub(crate) fn whole(&self) -> &[u8] {
        &self.whole
    }

    /// The number of waiting bytes, including headers.
    pub fn len(&self) -> usize {
        self.whole.len() + self.large_bytes
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Encrypts all whole messages and the next piece of a large one. Call this again only when `out`
    /// has been sent, so that messages queued until then overtake the remaining pieces.
    pub fn seal_next(
        &mut self,
        sealer: &mut Sealer,
        out: &mut BytesMut,
    ) -> Result<(), TransportError> {
        if !self.whole.is_empty() {
            sealer.seal(&self.whole, out)?;
            clear(&mut self.whole);
            self.batch = None;
        }
        self.seal_piece(sealer, out)
    }

    fn seal_piece(
        &mut self,
        sealer: &mut Sealer,
        out: &mut BytesMut,
    ) -> Result<(), TransportError> {
        let Some(mut large) = self.large.pop_front() else { return Ok(()) };
        self.large_bytes -= large.len();
        let left = large.len() - HEADER;
        let len = left.min(MOST_OF_PIECE);
        let part = if len < left { PIECE } else { LAST_PIECE };
        large[..HEADER].copy_from_slice(&(len as u32 | part).to_le_bytes());
        sealer.seal(&large[..HEADER + len], out)?;
        if len < left {
            // The next header overwrites bytes that have just been encrypted.
            large.advance(len);
            self.large_bytes += large.len();
            self.large.push_front(large);
        }
        Ok(())
    }
}

/// Empties a buffer, and frees memory that only a burst needed.
pub fn clear(buffer: &mut BytesMut) {
    if buffer.capacity() > KEPT_CAPACITY {
        *buffer = BytesMut::new();
    } else {
        buffer.clear();
    }
}

#[cfg(test)]
mod tests;
