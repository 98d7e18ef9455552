//! Reads the first bytes of a connection to detect the HTTP version and to extract a request target that is
//! too long for [`http::Uri`].
//!
//! A key can be 64 KiB, or three times that when percent-encoded, but a `Uri` holds at most 65,534 bytes.
//! This module therefore reads the first request line itself and extracts an oversized target, leaving just
//! enough of it for routing. The connection then serves only that request, which avoids having to find the
//! end of its body. An oversized target in a later request gets a 414 and closes the connection; the client
//! can retry on a new connection.

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::http::path::LongTarget;
use crate::memory::{Memory, Reservation};

/// The HTTP/2 connection preface, sent by clients with prior knowledge.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Targets up to this many bytes are left to the HTTP parser, which accepts 65,534.
const MAX_INLINE_TARGET: usize = 65_000;

/// The maximum length of a request line: a fully percent-encoded 64 KiB key and 1 KiB bucket name, plus a
/// query. Longer lines get a 414.
const MAX_LINE_BYTES: usize = 3 * (64 * 1024 + 1024) + 4096;

/// How much of a long target stays in the request line.
const TARGET_PREFIX_LEN: usize = 16;

/// Enough for most request lines. Small, since idle connections hold it too.
const FIRST_READ_SIZE: usize = 1024;
/// Bytes per later read. A longer line must reserve memory.
const READ_SIZE: usize = 16 * 1024;

/// The version of HTTP that a connection uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    Http1,
    Http2,
}

/// The result of reading the first bytes of a connection.
#[derive(Debug)]
pub(super) struct Preamble {
    pub(super) version: Version,
    /// Bytes already read, to be replayed to the parser.
    pub(super) buffered: Bytes,
    /// The first request's target, if it was extracted.
    pub(super) target: Option<LongTarget>,
    /// Memory reserved for a long line while its request is in flight.
    pub(super) reservation: Option<Reservation>,
}

/// Why a connection can't be served.
#[derive(Debug)]
pub(super) enum PreambleError {
    /// The request line exceeds `MAX_LINE_BYTES`.
    TooLong,
    /// There is no memory left for a long line.
    NoMemory,
    Io,
}

impl Preamble {
    /// Reads until the preamble is complete. Reserves memory for a long request line.
    pub(super) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        memory: &Memory,
    ) -> Result<Self, PreambleError> {
        let mut buf = BytesMut::with_capacity(FIRST_READ_SIZE);
        let mut reservation = None;
        loop {
            let is_eof = stream.read_buf(&mut buf).await.map_err(|_| PreambleError::Io)? == 0;
            if let Some(preamble) = Self::parse(&buf, is_eof) {
                return Ok(Self { reservation, ..preamble });
            }
            if buf.len() > MAX_LINE_BYTES {
                return Err(PreambleError::TooLong);
            }
            if reservation.is_none() && buf.len() >= READ_SIZE {
                // Reserve enough for both the line and a copy of its target.
                reservation =
                    Some(memory.try_reserve(2 * MAX_LINE_BYTES).ok_or(PreambleError::NoMemory)?);
            }
            if buf.len() == buf.capacity() {
                buf.reserve(if reservation.is_some() { READ_SIZE } else { READ_SIZE - buf.len() });
            }
        }
    }

    /// Parses the bytes read so far. Returns `None` if more are needed.
    fn parse(buf: &BytesMut, is_eof: bool) -> Option<Self> {
        let pass_through = |version| {
            Some(Self {
                version,
                buffered: Bytes::copy_from_slice(buf),
                target: None,
                reservation: None,
            })
        };
        if buf.starts_with(PREFACE) {
            return pass_through(Version::Http2);
        }
        if is_eof {
            return pass_through(Version::Http1);
        }
        if PREFACE.starts_with(buf) {
            return None;
        }
        match memchr::memchr(b'\n', buf) {
            Some(end) if end <= MAX_INLINE_TARGET => pass_through(Version::Http1),
            Some(end) => Self::extract_target(buf, end).or_else(|| pass_through(Version::Http1)),
            None => None,
        }
    }

    /// Extracts the target from the line ending at `end`, if it is a path. Anything else is left to the HTTP
    /// parser.
    fn extract_target(buf: &[u8], end: usize) -> Option<Self> {
        let (line, rest) = buf.split_at(end);
        let mut parts = line.split(|&byte| byte == b' ');
        let (method, target, version) = (parts.next()?, parts.next()?, parts.next()?);
        let printable = target.iter().all(u8::is_ascii_graphic);
        let is_path = target.starts_with(b"/") && printable && target.len() > TARGET_PREFIX_LEN;
        if !is_path || parts.next().is_some() {
            return None;
        }
        let mut rewritten = BytesMut::with_capacity(TARGET_PREFIX_LEN + rest.len() + 32);
        for part in [method, b" ", &target[..TARGET_PREFIX_LEN], b" ", version, rest] {
            rewritten.extend_from_slice(part);
        }
        Some(Self {
            version: Version::Http1,
            buffered: rewritten.freeze(),
            target: Some(LongTarget(Bytes::copy_from_slice(target))),
            reservation: None,
        })
    }
}

#[cfg(test)]
mod tests;
