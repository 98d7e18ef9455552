//! The receiving end of a peer's connection: decrypts records and cuts them into frames.
//!
//! Invariant: bytes that can't be decrypted or are no frame end this connection and harm nothing else.

use std::io;

use bytes::{Bytes, BytesMut};
use stator_wire::frame::{FrameError, FrameReader};
use stator_wire::hello::supports_chunking;
use stator_wire::transport::{Opener, TransportError};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The read size for a connection with little traffic. This is the memory that an idle connection costs.
const READ_LITTLE: usize = 8 * 1024;
/// The read size for a connection that fills every read.
const READ_MUCH: usize = 64 * 1024;

/// Why reading a connection ended.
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
    CutOff(usize),
}

/// The readable half of a connection that a peer made.
#[derive(Debug)]
pub(crate) struct Incoming {
    stream: OwnedReadHalf,
    /// Nothing is ever written to this half. Dropping it tells the peer that no more is accepted.
    other_half: Option<OwnedWriteHalf>,
    decoder: Decoder,
    read: usize,
}

/// What it takes to decode a connection's bytes, without the socket, so that both can move to another
/// thread.
#[derive(Debug)]
pub(crate) struct Decoder {
    opener: Opener,
    /// Bytes received and not yet decrypted.
    raw: BytesMut,
    frames: FrameReader,
}

impl Decoder {
    /// Starts after the handshake; `raw` has the bytes received beyond it.
    pub(super) fn new(opener: Opener, raw: BytesMut, protocol: u32) -> Self {
        Self { opener, raw, frames: FrameReader::new().with_chunking(supports_chunking(protocol)) }
    }

    /// Reads until a first record has been decrypted, which proves that the peer is live and has the
    /// secret. False if the connection ends first.
    pub(super) async fn prove_peer(&mut self, stream: &mut TcpStream) -> Result<bool, ReadError> {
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
        let (stream, other_half) = stream.into_split();
        Self { stream, other_half: Some(other_half), decoder, read: READ_LITTLE }
    }

    /// Takes the half whose closing tells the peer to send no more. What the peer has sent by then is
    /// still read.
    pub(crate) const fn take_other_half(&mut self) -> Option<OwnedWriteHalf> {
        self.other_half.take()
    }

    /// The next frame if it has been received. Otherwise, and after an error, call [`Self::next_frame`].
    pub(crate) fn received_frame(&mut self) -> Option<Bytes> {
        self.decoder.frames.next_frame().ok()?
    }

    /// The next frame; none if the peer closed the connection between two frames.
    pub(crate) async fn next_frame(&mut self) -> Result<Option<Bytes>, ReadError> {
        let Decoder { opener, raw, frames } = &mut self.decoder;
        loop {
            if let Some(frame) = frames.next_frame()? {
                return Ok(Some(frame));
            }
            raw.reserve(self.read);
            let room = raw.capacity() - raw.len();
            let read = self.stream.read_buf(raw).await?;
            if read == 0 {
                let left = raw.len() + frames.pending();
                return if left == 0 { Ok(None) } else { Err(ReadError::CutOff(left)) };
            }
            self.read = if read == room { READ_MUCH } else { READ_LITTLE };
            opener.feed(raw, frames.input())?;
        }
    }
}
