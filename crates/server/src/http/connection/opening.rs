//! The first bytes of a connection: the version of HTTP, and whether the target of the first request
//! is longer than an [`http::Uri`] can hold.
//!
//! A key may have 64 KiB, and three times that when it is escaped, but a `Uri` ends at 65,534 bytes.
//! So the first request line of a connection is read here. A target that is too long is put aside,
//! and the line keeps only the target's beginning, which is enough to find the route. Such a
//! connection serves only this one request, so that nothing after it has to be told apart from its
//! body. (If a target that long arrives later on a connection, the answer is 414 and the connection
//! closes: the client can repeat the request on a new one.)

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::http::path::LongTarget;
use crate::memory::{Memory, Reservation};

/// The beginning of an HTTP/2 connection with prior knowledge.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Targets up to this many bytes are left to the HTTP parser, which accepts 65,534.
const ORDINARY: usize = 65_000;

/// The longest first line that is accepted: a key of 64 KiB and a bucket of 1 KiB with every byte
/// escaped, and a query. A longer one is answered with 414.
const LINE: usize = 3 * (64 * 1024 + 1024) + 4096;

/// How much of a long target stays in the request line.
const LEFT: usize = 16;

/// How much is read at a time.
const PIECE: usize = 16 * 1024;

/// The version of HTTP that a connection uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    Http1,
    Http2,
}

/// The result of reading the first bytes of a connection.
#[derive(Debug)]
pub(super) struct Opening {
    pub(super) version: Version,
    /// Bytes that were read and must be read again.
    pub(super) read: Bytes,
    /// The first request's target, if it was put aside.
    pub(super) target: Option<LongTarget>,
    /// Memory reserved for a long line while its request is under way.
    pub(super) part: Option<Reservation>,
}

/// Why a connection can't be served.
#[derive(Debug)]
pub(super) enum Unopened {
    /// The first line is longer than the longest that is accepted.
    TooLong,
    /// There is no memory left for a long line.
    NoRoom,
    Broken,
}

impl Opening {
    /// Reads as many of the first bytes as necessary. A long line needs a reservation of memory.
    pub(super) async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        memory: &Memory,
    ) -> Result<Self, Unopened> {
        let mut read = BytesMut::with_capacity(PIECE);
        let mut part = None;
        loop {
            let ended = stream.read_buf(&mut read).await.map_err(|_| Unopened::Broken)? == 0;
            if let Some(opening) = Self::of(&read, ended) {
                return Ok(Self { part, ..opening });
            }
            if read.len() > LINE {
                return Err(Unopened::TooLong);
            }
            if part.is_none() && read.len() == read.capacity() {
                // For the line, and for a copy of its target.
                part = Some(memory.take(2 * LINE).ok_or(Unopened::NoRoom)?);
            }
            read.reserve(PIECE);
        }
    }

    /// What these bytes say; none if more are needed and may still come.
    fn of(read: &BytesMut, ended: bool) -> Option<Self> {
        let ordinary = |version| {
            Some(Self { version, read: Bytes::copy_from_slice(read), target: None, part: None })
        };
        if read.starts_with(PREFACE) {
            return ordinary(Version::Http2);
        }
        if ended {
            return ordinary(Version::Http1);
        }
        if PREFACE.starts_with(read) {
            return None;
        }
        match memchr::memchr(b'\n', read) {
            Some(end) if end <= ORDINARY => ordinary(Version::Http1),
            Some(end) => Self::put_aside(read, end).or_else(|| ordinary(Version::Http1)),
            None => None,
        }
    }

    /// Puts aside the target of the line that ends at `end`, if the target is a path. The parser
    /// judges everything else.
    fn put_aside(read: &[u8], end: usize) -> Option<Self> {
        let (line, rest) = read.split_at(end);
        let mut params = line.split(|&byte| byte == b' ');
        let (method, target, version) = (params.next()?, params.next()?, params.next()?);
        let printable = target.iter().all(u8::is_ascii_graphic);
        let is_path = target.starts_with(b"/") && printable && target.len() > LEFT;
        if !is_path || params.next().is_some() {
            return None;
        }
        let mut short = BytesMut::with_capacity(LEFT + rest.len() + 32);
        for piece in [method, b" ", &target[..LEFT], b" ", version, rest] {
            short.extend_from_slice(piece);
        }
        Some(Self {
            version: Version::Http1,
            read: short.freeze(),
            target: Some(LongTarget(Bytes::copy_from_slice(target))),
            part: None,
        })
    }
}

#[cfg(test)]
mod tests;
