//! Splits a connection's plaintext into encrypted, authenticated records.
//!
//! A record is a length (u16, big-endian) and one Noise transport message: 0 to 65519 bytes of plaintext and
//! a 16-byte tag, using the negotiated cipher ([`crate::cipher`]). Records are numbered in each direction,
//! and the tag covers the number.
//!
//! Invariant: a modified, replayed, dropped or reordered record is an error. After that, the receiving half
//! returns no more data, and the connection must be closed.

mod key;

use std::fmt;

use bytes::{Buf, BufMut, BytesMut};
use snow::HandshakeState;

use self::key::Key;
use crate::cipher::Cipher;

/// The length of a record's header in bytes.
const HEADER_LEN: usize = size_of::<u16>();
/// The length of a record's authentication tag in bytes.
const TAG_LEN: usize = 16;
/// How much longer a record is than its plaintext, in bytes.
pub const RECORD_OVERHEAD: usize = HEADER_LEN + TAG_LEN;
/// The longest Noise message in bytes.
const MAX_MESSAGE: usize = u16::MAX as usize;

/// The maximum plaintext size of a record, in bytes.
pub const MAX_PLAINTEXT: usize = MAX_MESSAGE - TAG_LEN;

/// Why a connection can't continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// A record was damaged, forged, repeated or lost.
    #[error(
        "a message was damaged or tampered with on the way: the connection must be closed and opened again"
    )]
    Damaged,
    /// This direction has run out of record numbers (after 2^64 - 1 records).
    #[error("the connection has reached its limit of records: it must be opened again")]
    Exhausted,
}

/// The two halves of an encrypted connection, which work independently.
#[derive(Debug)]
pub struct Transport {
    /// Encrypts outgoing data.
    pub sealer: Sealer,
    /// Decrypts incoming data.
    pub opener: Opener,
}

impl Transport {
    /// Creates the transport from a completed handshake.
    pub(crate) fn new(noise: HandshakeState, cipher: Cipher) -> Result<Self, snow::Error> {
        let (send_key, recv_key) = Key::pair(noise, cipher)?;
        Ok(Self {
            sealer: Sealer { key: send_key, next: 0 },
            opener: Opener { key: recv_key, next: 0, broken: None },
        })
    }
}

pub struct Sealer {
    key: Key,
    /// The next record's number. It is the nonce, so it must never be reused.
    next: u64,
}

impl Sealer {
    /// Appends `plaintext` to `out` as records. Empty plaintext becomes one empty record, which proves
    /// to the peer that this side is live (see [`Opener::has_opened`]).
    ///
    /// After an error this half is unusable, and what it appended must not be sent.
    pub fn seal(&mut self, plaintext: &[u8], out: &mut BytesMut) -> Result<(), TransportError> {
        let records = plaintext.len().div_ceil(MAX_PLAINTEXT).max(1);
        out.reserve(plaintext.len() + records * (HEADER_LEN + TAG_LEN));
        if plaintext.is_empty() {
            return self.seal_record(&[], out);
        }
        plaintext.chunks(MAX_PLAINTEXT).try_for_each(|chunk| self.seal_record(chunk, out))
    }

    fn seal_record(&mut self, chunk: &[u8], out: &mut BytesMut) -> Result<(), TransportError> {
        out.put_u16((chunk.len() + TAG_LEN) as u16);
        self.key.seal(self.next, chunk, out)?;
        self.next += 1;
        Ok(())
    }
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").field("next", &self.next).finish_non_exhaustive()
    }
}

pub struct Opener {
    key: Key,
    next: u64,
    broken: Option<TransportError>,
}

impl Opener {
    /// Consumes all complete records in `raw` and appends their plaintext to `out`. At most a partial record
    /// (64 KiB) remains in `raw`.
    ///
    /// After an error this half stays broken and returns the error again. Plaintext appended before the
    /// damaged record is genuine.
    pub fn feed(&mut self, raw: &mut BytesMut, out: &mut BytesMut) -> Result<(), TransportError> {
        if let Some(error) = self.broken {
            return Err(error);
        }
        // Reserve once for all records.
        out.reserve(raw.len());
        while let Some(header) = raw.first_chunk::<HEADER_LEN>() {
            let len = usize::from(u16::from_be_bytes(*header));
            if raw.len() < HEADER_LEN + len {
                break;
            }
            let result = self.open_record(&raw[HEADER_LEN..HEADER_LEN + len], out);
            self.broken = result.err();
            result?;
            raw.advance(HEADER_LEN + len);
        }
        Ok(())
    }

    /// Whether any record has been decrypted, which proves that the peer is live and knows the secret. Until
    /// then, its hello may be a replay.
    pub const fn has_opened(&self) -> bool {
        self.next > 0
    }

    fn open_record(&mut self, record: &[u8], out: &mut BytesMut) -> Result<(), TransportError> {
        if self.next == u64::MAX {
            return Err(TransportError::Exhausted);
        }
        let start = out.len();
        let result = self.key.open(self.next, record, out);
        if result.is_err() {
            out.truncate(start);
            return result;
        }
        self.next += 1;
        Ok(())
    }
}

impl fmt::Debug for Opener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { next, broken, .. } = self;
        f.debug_struct("Opener").field("next", next).field("broken", broken).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
