//! The receiving end of a peer's connection: decrypts records and splits them into frames.
//!
//! Invariant: undecryptable or malformed input closes this connection and affects nothing else.

use std::io;

use bytes::{Bytes, BytesMut};
use stator_wire::frame::{FrameError, FrameReader, max_message_len};
use stator_wire::transport::{Opener, TransportError};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The read size for a connection with little traffic. This is the memory that an idle connection costs.
const SMALL_READ_BYTES: usize = 8 * 1024;
/// The read size for a connection that fills every read.
const LARGE_READ_BYTES: usize = 64 * 1024;

/// An error while reading from a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The data was damaged or tampered with.
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The connection ended in the middle of a message.
    #[error("the connection ended in the middle of a message, after {0} bytes")]
    Truncated(usize),
}

/// The read half of an incoming peer connection.
#[derive(Debug)]
pub(crate) struct Incoming {
    stream: OwnedReadHalf,
    /// Never written to. Dropping it signals the peer to stop sending.
    write_half: Option<OwnedWriteHalf>,
    decoder: Decoder,
    read_size: usize,
}

/// A connection's decoding state. It is separate from the socket, so that both can move to another thread.
#[derive(Debug)]
pub(crate) struct Decoder {
    opener: Opener,
    /// Bytes received and not yet decrypted.
    raw: BytesMut,
    frames: FrameReader,
}

impl Decoder {
    /// Creates a decoder after the handshake. `raw` holds any bytes received after the handshake message.
    pub(super) fn new(opener: Opener, raw: BytesMut, protocol: u32) -> Self {
        Self {
            opener,
            raw,
            frames: FrameReader::with_max_len(max_message_len(protocol)).with_chunking(true),
        }
    }

    /// Reads until the first record has been decrypted, which proves that the peer is live and has the
    /// secret. Returns false if the connection closes before that.
    pub(super) async fn authenticate_peer(
        &mut self,
        stream: &mut TcpStream,
    ) -> Result<bool, ReadError> {
        loop {
            self.opener.feed(&mut self.raw, self.frames.input())?;
            if self.opener.has_opened() {
                return Ok(true);
            }
            if stream.read_buf(&mut self.raw).await? == 0 {
                return Ok(false);
            }
        }
    }
}

impl Incoming {
    pub(crate) fn new(stream: TcpStream, decoder: Decoder) -> Self {
        let (stream, write_half) = stream.into_split();
        Self { stream, write_half: Some(write_half), decoder, read_size: SMALL_READ_BYTES }
    }

    /// Takes the write half. Closing it tells the peer to stop sending, but data that was already sent can
    /// still be read.
    pub(crate) const fn take_write_half(&mut self) -> Option<OwnedWriteHalf> {
        self.write_half.take()
    }

    /// Returns the next buffered frame without waiting. On `None`, call [`Self::next_frame`], which waits for
    /// more data or reports the error.
    pub(crate) fn try_next_frame(&mut self) -> Option<Bytes> {
        self.decoder.frames.next_frame().ok()?
    }

    /// Reads the next frame. Returns `None` if the peer closed the connection at a frame boundary.
    pub(crate) async fn next_frame(&mut self) -> Result<Option<Bytes>, ReadError> {
        let Decoder { opener, raw, frames } = &mut self.decoder;
        loop {
            if let Some(frame) = frames.next_frame()? {
                return Ok(Some(frame));
            }
            raw.reserve(self.read_size);
            let spare_capacity = raw.capacity() - raw.len();
            let bytes_read = self.stream.read_buf(raw).await?;
            if bytes_read == 0 {
                let remaining = raw.len() + frames.pending();
                return if remaining == 0 {
                    Ok(None)
                } else {
                    Err(ReadError::Truncated(remaining))
                };
            }
            self.read_size =
                if bytes_read == spare_capacity { LARGE_READ_BYTES } else { SMALL_READ_BYTES };
            opener.feed(raw, frames.input())?;
        }
    }
}
