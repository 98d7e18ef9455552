//! Parses requests from the bytes of a connection as they arrive: arrays of bulk strings, and inline
//! commands.
//!
//! The rule: only the first 4 KiB of a request are ever scanned twice, and a declared length
//! allocates nothing: only received bytes are stored. An argument above its limit is skipped instead
//! of stored, so that the connection stays in step and the client learns which limit it exceeded.
//!
//! Why this is no external crate: `docs/internals/decisions/0008-requests-of-the-redis-protocol.md`.

mod inline;

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use memchr::memchr;
use smallvec::SmallVec;
use stator_redis::parse_integer;

/// The longest line that declares a count or a length, as in Redis.
const HEAD_BYTES: usize = 64 * 1024;
/// The longest inline command, as in Redis.
const INLINE_BYTES: usize = 64 * 1024;
/// The longest argument that may be declared at all, as in Redis. An argument between the configured
/// limit and this one is skipped; a longer one ends the connection.
const DECLARED_BYTES: usize = 512 * 1024 * 1024;
/// Arguments up to this size are copied out of the connection's buffer, so that a small value never
/// keeps a large buffer alive. Larger ones share the buffer.
const COPIED_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug)]
pub(super) struct RequestLimits {
    /// The most arguments, including the command's name.
    pub(super) arguments: usize,
    /// The longest argument.
    pub(super) argument_bytes: usize,
    pub(super) request_bytes: usize,
}

/// One request: the command's name and its arguments; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) arguments: Vec<Bytes>,
}

/// What the parser took from the front of a connection's bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Taken {
    Request(Request),
    /// A request above a limit, which was skipped.
    Excess(Excess),
}

/// The limit that a skipped request exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Excess {
    #[error("an argument has {bytes} bytes: at most {most} are allowed")]
    Argument { bytes: usize, most: usize },
    #[error("the arguments have more than {most} bytes together: send fewer at a time")]
    Request { most: usize },
}

/// Bytes that are no request. The parser can't know where the next request begins.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtocolError {
    #[error("Protocol error: too big mbulk count string")]
    LongCount,
    #[error("Protocol error: invalid multibulk length")]
    Count,
    #[error("Protocol error: too big bulk count string")]
    LongLength,
    #[error("Protocol error: expected '$', got '{}'", .0.escape_ascii())]
    NoBulk(u8),
    #[error("Protocol error: invalid bulk length")]
    Length,
    #[error("Protocol error: a bulk string does not end where its length says")]
    Unterminated,
    #[error("Protocol error: too big inline request")]
    LongInline,
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
}

/// Takes requests from the front of a connection's bytes.
#[derive(Debug)]
pub(super) struct Parser {
    limits: RequestLimits,
    under_way: Option<UnderWay>,
}

/// An incomplete request whose number of arguments is known.
#[derive(Debug)]
struct UnderWay {
    /// Arguments that are still to come.
    missing: usize,
    arguments: Vec<Bytes>,
    /// The size of the arguments that have arrived.
    bytes: usize,
    /// The declared length of the next argument.
    coming: Option<usize>,
    /// How many bytes are left to skip of an argument that is not stored.
    skipping: usize,
    excess: Option<Excess>,
}

impl Parser {
    pub(super) fn new(limits: RequestLimits) -> Self {
        Self { limits, under_way: None }
    }

    /// The size of the arguments that an incomplete request has so far.
    pub(super) fn held(&self) -> usize {
        self.under_way.as_ref().map_or(0, |request| request.bytes)
    }

    /// The same once the next argument has arrived, as far as its length is known.
    pub(super) fn announced(&self) -> usize {
        let next = self.under_way.as_ref().and_then(|request| request.coming);
        self.held() + next.map_or(0, |length| length + 2)
    }

    /// Whether a request has begun but is not complete.
    pub(super) fn is_under_way(&self) -> bool {
        self.under_way.is_some()
    }

    #[inline]
    pub(super) fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Taken>, ProtocolError> {
        if buffer.is_empty() && self.under_way.is_none() { Ok(None) } else { self.parse(buffer) }
    }

    fn parse(&mut self, buffer: &mut BytesMut) -> Result<Option<Taken>, ProtocolError> {
        loop {
            if let Some(request) = &mut self.under_way {
                if !request.advance(buffer, self.limits)? {
                    return Ok(None);
                }
                return Ok(self.under_way.take().map(UnderWay::finish));
            }
            let Some(&first) = buffer.first() else { return Ok(None) };
            if first != b'*' {
                match self.inline(buffer)? {
                    Some(arguments) if arguments.is_empty() => continue,
                    arguments => {
                        let request = |arguments| Taken::Request(Request { arguments });
                        return Ok(arguments.map(request));
                    }
                }
            }
            if let Some(arguments) = self.small(buffer) {
                return Ok(Some(Taken::Request(Request { arguments })));
            }
            let count = match head(buffer) {
                Head::Incomplete => return Ok(None),
                Head::TooLong => return Err(ProtocolError::LongCount),
                Head::Number(number) => number.ok_or(ProtocolError::Count)?,
            };
            // An empty array requests nothing, and neither does a negative count, as in Redis.
            let Some(count) = usize::try_from(count).ok().filter(|&count| count > 0) else {
                continue;
            };
            if count > self.limits.arguments {
                return Err(ProtocolError::Count);
            }
            self.under_way = Some(UnderWay::new(count));
        }
    }

    /// Takes a small, valid request that has arrived whole, as most do. Its arguments share one copy.
    fn small(&self, buffer: &mut BytesMut) -> Option<Vec<Bytes>> {
        let RequestLimits { arguments, argument_bytes, request_bytes } = self.limits;
        let bytes =
            &buffer[..buffer.len().min(COPIED_BYTES.min(argument_bytes).min(request_bytes))];
        let (count, mut rest) =
            short_head(b'*', bytes).filter(|(count, _)| (1..=arguments).contains(count))?;
        let mut ranges = SmallVec::<[Range<usize>; 8]>::new();
        for _ in 0..count {
            let (length, argument) = short_head(b'$', rest)?;
            let start = bytes.len() - argument.len();
            rest = argument.get(length..)?.strip_prefix(b"\r\n")?;
            ranges.push(start..start + length);
        }
        let copy = Bytes::copy_from_slice(&bytes[..bytes.len() - rest.len()]);
        if copy.len() == buffer.len() {
            buffer.clear();
        } else {
            buffer.advance(copy.len());
        }
        Some(ranges.iter().map(|range| copy.slice(range.clone())).collect())
    }

    fn inline(&self, buffer: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let Some(end) = line_end(buffer, INLINE_BYTES) else {
            let is_too_long = buffer.len() >= INLINE_BYTES;
            return if is_too_long { Err(ProtocolError::LongInline) } else { Ok(None) };
        };
        let arguments = inline::split(&buffer[..end]).ok_or(ProtocolError::Quotes)?;
        buffer.advance(end + 1);
        if arguments.len() > self.limits.arguments {
            return Err(ProtocolError::Count);
        }
        Ok(Some(arguments))
    }
}

impl UnderWay {
    fn new(count: usize) -> Self {
        Self {
            missing: count,
            // Enough for most commands; there is more room once more arguments arrive.
            arguments: Vec::with_capacity(count.min(4)),
            bytes: 0,
            coming: None,
            skipping: 0,
            excess: None,
        }
    }

    fn finish(self) -> Taken {
        match self.excess {
            Some(excess) => Taken::Excess(excess),
            None => Taken::Request(Request { arguments: self.arguments }),
        }
    }

    /// Takes what has arrived. Returns whether the request is complete.
    fn advance(
        &mut self,
        buffer: &mut BytesMut,
        limits: RequestLimits,
    ) -> Result<bool, ProtocolError> {
        while self.missing > 0 {
            if self.skipping > 0 {
                let skipped = self.skipping.min(buffer.len());
                buffer.advance(skipped);
                self.skipping -= skipped;
                if self.skipping > 0 {
                    return Ok(false);
                }
                self.missing -= 1;
                continue;
            }
            let Some(length) = self.length(buffer)? else { return Ok(false) };
            self.bound(length, limits);
            if self.excess.is_some() {
                self.coming = None;
                self.skipping = length + 2;
                continue;
            }
            if buffer.len() < length + 2 {
                return Ok(false);
            }
            self.take(length, buffer)?;
        }
        Ok(true)
    }

    /// The declared length of the next argument, if it has arrived.
    fn length(&mut self, buffer: &mut BytesMut) -> Result<Option<usize>, ProtocolError> {
        if self.coming.is_some() {
            return Ok(self.coming);
        }
        let Some(&first) = buffer.first() else { return Ok(None) };
        if first != b'$' {
            return Err(ProtocolError::NoBulk(first));
        }
        let length = match head(buffer) {
            Head::Incomplete => return Ok(None),
            Head::TooLong => return Err(ProtocolError::LongLength),
            Head::Number(number) => number.and_then(|length| usize::try_from(length).ok()),
        };
        let length = length.filter(|&length| length <= DECLARED_BYTES);
        self.coming = Some(length.ok_or(ProtocolError::Length)?);
        Ok(self.coming)
    }

    /// Checks an argument of this length against the limits. If it exceeds one, all arguments are
    /// dropped.
    fn bound(&mut self, length: usize, limits: RequestLimits) {
        if self.excess.is_some() {
            return;
        }
        if length > limits.argument_bytes {
            self.excess = Some(Excess::Argument { bytes: length, most: limits.argument_bytes });
        } else if self.bytes + length > limits.request_bytes {
            self.excess = Some(Excess::Request { most: limits.request_bytes });
        }
        if self.excess.is_some() {
            self.arguments = Vec::new();
            self.bytes = 0;
        }
    }

    fn take(&mut self, length: usize, buffer: &mut BytesMut) -> Result<(), ProtocolError> {
        if &buffer[length..length + 2] != b"\r\n" {
            return Err(ProtocolError::Unterminated);
        }
        let argument = if length <= COPIED_BYTES {
            let copied = Bytes::copy_from_slice(&buffer[..length]);
            buffer.advance(length);
            copied
        } else {
            buffer.split_to(length).freeze()
        };
        buffer.advance(2);
        self.arguments.push(argument);
        self.bytes += length;
        self.missing -= 1;
        self.coming = None;
        Ok(())
    }
}

/// The content of a line that declares a count or a length.
enum Head {
    /// The end of the line has not arrived.
    Incomplete,
    TooLong,
    /// The number after the first byte, if there is one.
    Number(Option<i64>),
}

/// Takes such a line from the front of the buffer, if it is complete.
fn head(buffer: &mut BytesMut) -> Head {
    let Some(end) = line_end(buffer, HEAD_BYTES) else {
        return if buffer.len() >= HEAD_BYTES { Head::TooLong } else { Head::Incomplete };
    };
    let line = buffer[..end].get(1..).unwrap_or_default();
    let number = parse_integer(line.strip_suffix(b"\r").unwrap_or(line));
    buffer.advance(end + 1);
    Head::Number(number)
}

/// The number in a line of this kind with up to four digits, and the bytes after the line.
#[inline]
fn short_head(kind: u8, bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (mut number, mut rest) = match bytes {
        [first, digit @ b'0'..=b'9', rest @ ..] if *first == kind => {
            (usize::from(digit - b'0'), rest)
        }
        _ => return None,
    };
    while let (1..1000, [digit @ b'0'..=b'9', more @ ..]) = (number, rest) {
        (number, rest) = (number * 10 + usize::from(digit - b'0'), more);
    }
    Some((number, rest.strip_prefix(b"\r\n")?))
}

/// Where the first line ends, if it ends within this many bytes.
fn line_end(buffer: &[u8], most: usize) -> Option<usize> {
    memchr(b'\n', &buffer[..buffer.len().min(most)])
}

#[cfg(test)]
mod tests;
