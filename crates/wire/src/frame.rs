//! Frames, which separate messages in a connection's plaintext.
//!
//! A frame is a length (u32, little-endian, at most [`MAX_FRAME`]) followed by that many payload bytes. A
//! large message may be split into chunks, so that it doesn't block others ([`queue`]). The top two bits of
//! the length mark a chunk and the last chunk. Unchunked messages may be interleaved with the chunks, but
//! chunks of another message may not.
//!
//! Invariant: the reader never allocates based on a declared length. Its memory grows only with the bytes
//! received, and a length above the limit is an error as soon as it is read.

pub mod queue;

use bytes::{Buf, Bytes, BytesMut};
use stator_core::feature::{Feature, PeerVersion, supports};

/// The maximum frame payload: 64 MiB. This allows for eight maximum-size values.
pub const MAX_FRAME: usize = 64 * 1024 * 1024;

/// The maximum size of a chunked message, if the peer supports more than [`MAX_FRAME`]. A message must hold a
/// whole object (rule 3), and each node may accept 32 MiB of siblings while it is cut off from the others.
pub const MAX_LARGE_MESSAGE: usize = 2 << 30;

/// The maximum size of a message in this peer protocol.
pub const fn max_message_len(protocol: u32) -> usize {
    if supports(PeerVersion::Protocol(protocol), Feature::LargeMessages) {
        MAX_LARGE_MESSAGE
    } else {
        MAX_FRAME
    }
}

/// The length of a frame's header in bytes.
pub const HEADER_LEN: usize = size_of::<u32>();

/// Set in the header of every chunk except the last.
const CHUNK: u32 = 1 << 31;
/// Set in the header of a message's last chunk.
const LAST_CHUNK: u32 = 1 << 30;

/// A frame that is, or claims to be, too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error(
        "a message of {len} bytes is too long for this connection: the object has too many or too large siblings; read it, merge them and put the result"
    )]
    TooLong {
        /// The message's length in bytes.
        len: usize,
    },
    #[error(
        "the peer announced a frame of {len} bytes, but at most {max_len} are allowed: the stream is damaged or the message too large, the connection must be closed"
    )]
    Oversized { len: u32, max_len: usize },
}

/// Appends a frame to `out`. `encode` writes the payload in place, and the length is filled in afterwards. If
/// the payload is too long, `out` is left unchanged.
pub fn append_frame(
    out: &mut BytesMut,
    encode: impl FnOnce(&mut BytesMut),
) -> Result<(), FrameError> {
    append_up_to(MAX_FRAME, out, encode)
}

fn append_up_to(
    max_len: usize,
    out: &mut BytesMut,
    encode: impl FnOnce(&mut BytesMut),
) -> Result<(), FrameError> {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);
    encode(out);
    let len = out.len() - start - HEADER_LEN;
    if len > max_len {
        out.truncate(start);
        return Err(FrameError::TooLong { len });
    }
    out[start..start + HEADER_LEN].copy_from_slice(&(len as u32).to_le_bytes());
    Ok(())
}

/// Splits a plaintext stream into frames.
///
/// Unchunked payloads share the reader's buffer, so holding a small slice of one keeps the whole buffer
/// alive.
#[derive(Debug)]
pub struct FrameReader {
    buffer: BytesMut,
    /// Whether chunked messages are accepted.
    allow_chunks: bool,
    /// The chunks of the current large message received so far.
    chunks: BytesMut,
    max_len: usize,
}

impl Default for FrameReader {
    fn default() -> Self {
        Self::with_max_len(MAX_FRAME)
    }
}

impl FrameReader {
    /// A reader that accepts only unchunked messages.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets whether chunked messages are accepted.
    #[must_use]
    pub fn with_chunking(self, allow_chunks: bool) -> Self {
        Self { allow_chunks, ..self }
    }

    /// A reader for messages of at most `max_len` bytes. Those above [`MAX_FRAME`] must be chunked.
    pub fn with_max_len(max_len: usize) -> Self {
        let (buffer, chunks) = (BytesMut::new(), BytesMut::new());
        Self { buffer, allow_chunks: false, chunks, max_len }
    }

    /// The declared length of the current frame, including its header, or `None` until the header has
    /// arrived.
    pub fn declared_len(&self) -> Option<usize> {
        let header = self.buffer.first_chunk::<HEADER_LEN>()?;
        Some(HEADER_LEN + FrameHeader::parse(*header, self.allow_chunks).bytes as usize)
    }

    /// The buffer for arriving plaintext; [`Opener::feed`](crate::transport::Opener::feed) writes to it
    /// without another copy.
    pub fn input(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Returns the payload of the next complete message, or `None` if more input is needed.
    ///
    /// After an error the rest of the stream is meaningless, and every later call returns the error
    /// again.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        while let Some(header) = self.buffer.first_chunk::<HEADER_LEN>() {
            let FrameHeader { bytes: len, kind } = FrameHeader::parse(*header, self.allow_chunks);
            let buffered = if kind == FrameKind::Complete { 0 } else { self.chunks.len() };
            let max_len = self.max_len.min(buffered + MAX_FRAME);
            if buffered + len as usize > max_len {
                let len = (buffered + len as usize) as u32;
                return Err(FrameError::Oversized { len, max_len });
            }
            if self.buffer.len() - HEADER_LEN < len as usize {
                return Ok(None);
            }
            self.buffer.advance(HEADER_LEN);
            let payload = self.buffer.split_to(len as usize);
            if kind == FrameKind::Complete {
                return Ok(Some(payload.freeze()));
            }
            self.chunks.extend_from_slice(&payload);
            if kind == FrameKind::LastChunk {
                return Ok(Some(std::mem::take(&mut self.chunks).freeze()));
            }
        }
        Ok(None)
    }

    /// The number of buffered bytes of incomplete messages. Non-zero at the end of a stream means that it was
    /// truncated.
    pub fn pending(&self) -> usize {
        self.buffer.len() + self.chunks.len()
    }
}

#[derive(Clone, Copy)]
struct FrameHeader {
    bytes: u32,
    kind: FrameKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FrameKind {
    Complete,
    Chunk,
    LastChunk,
}

impl FrameHeader {
    /// If chunks aren't allowed, or both flag bits are set, the bits count as part of the length, which then
    /// exceeds every limit.
    const fn parse(header: [u8; HEADER_LEN], allow_chunks: bool) -> Self {
        let raw = u32::from_le_bytes(header);
        match raw & (CHUNK | LAST_CHUNK) {
            CHUNK if allow_chunks => Self { bytes: raw ^ CHUNK, kind: FrameKind::Chunk },
            LAST_CHUNK if allow_chunks => {
                Self { bytes: raw ^ LAST_CHUNK, kind: FrameKind::LastChunk }
            }
            _ => Self { bytes: raw, kind: FrameKind::Complete },
        }
    }
}

#[cfg(test)]
mod tests;
