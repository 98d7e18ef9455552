//! An incremental parser for RESP requests, which are either arrays of bulk strings or inline commands.
//!
//! Only the first 4 KiB of a request are ever scanned twice. A declared length allocates nothing: only
//! received bytes are stored. An oversized argument is skipped, so that the connection stays in sync and the
//! client learns which limit it exceeded.
//!
//! See `docs/internals/decisions/0008-requests-of-the-redis-protocol.md` for why no external crate is used.

mod inline;

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use memchr::memchr;
use smallvec::SmallVec;
use stator_redis::parse_integer;

/// The longest line that declares a count or a length, as in Redis.
const MAX_HEAD_BYTES: usize = 64 * 1024;
/// The longest inline command, as in Redis.
const MAX_INLINE_BYTES: usize = 64 * 1024;
/// The hard limit on an argument's declared length, as in Redis. Exceeding it closes the connection, whereas
/// an argument that only exceeds the configured limit is skipped.
const MAX_DECLARED_BYTES: usize = 512 * 1024 * 1024;
/// Arguments up to this size are copied out of the connection's buffer, so that a small value never
/// keeps a large buffer alive. Larger ones share the buffer.
const COPY_THRESHOLD: usize = 4096;

#[derive(Clone, Copy, Debug)]
pub(super) struct RequestLimits {
    /// The maximum number of arguments, including the command name.
    pub(super) max_arguments: usize,
    /// The maximum size of one argument.
    pub(super) max_argument_bytes: usize,
    pub(super) max_request_bytes: usize,
}

/// One request: the command's name and its arguments; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) arguments: Vec<Bytes>,
}

/// One item parsed from the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ParseOutcome {
    Request(Request),
    /// A request that was skipped because it exceeded a limit.
    TooLarge(LimitError),
}

/// The limit that a skipped request exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LimitError {
    #[error("an argument has {bytes} bytes: at most {max} are allowed")]
    Argument { bytes: usize, max: usize },
    #[error("the arguments have more than {max} bytes together: send fewer at a time")]
    Request { max: usize },
}

/// Malformed input. Fatal, since the parser can't find the start of the next request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtocolError {
    #[error("Protocol error: too big mbulk count string")]
    LongCount,
    #[error("Protocol error: invalid multibulk length")]
    Count,
    #[error("Protocol error: too big bulk count string")]
    LongLength,
    #[error("Protocol error: expected '$', got '{}'", .0.escape_ascii())]
    ExpectedBulk(u8),
    #[error("Protocol error: invalid bulk length")]
    Length,
    #[error("Protocol error: a bulk string does not end where its length says")]
    Unterminated,
    #[error("Protocol error: too big inline request")]
    LongInline,
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
}

/// An incremental request parser.
#[derive(Debug)]
pub(super) struct Parser {
    limits: RequestLimits,
    partial: Option<PartialRequest>,
}

/// An incomplete request whose number of arguments is known.
#[derive(Debug)]
struct PartialRequest {
    /// The number of arguments still to be read.
    remaining: usize,
    arguments: Vec<Bytes>,
    /// The size of the arguments that have arrived.
    bytes: usize,
    /// The declared length of the next argument.
    next_len: Option<usize>,
    /// The bytes left to skip in an oversized argument.
    skip_bytes: usize,
    limit_error: Option<LimitError>,
}

impl Parser {
    pub(super) fn new(limits: RequestLimits) -> Self {
        Self { limits, partial: None }
    }

    /// The total size of a partial request's arguments so far.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |request| request.bytes)
    }

    /// Like [`Self::buffered_bytes`], plus the next argument if its length is known.
    pub(super) fn expected_bytes(&self) -> usize {
        let next = self.partial.as_ref().and_then(|request| request.next_len);
        self.buffered_bytes() + next.map_or(0, |length| length + 2)
    }

    /// Whether a request has begun but is not complete.
    pub(super) fn is_mid_request(&self) -> bool {
        self.partial.is_some()
    }

    #[inline]
    pub(super) fn next(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<ParseOutcome>, ProtocolError> {
        if buffer.is_empty() && self.partial.is_none() { Ok(None) } else { self.parse(buffer) }
    }

    fn parse(&mut self, buffer: &mut BytesMut) -> Result<Option<ParseOutcome>, ProtocolError> {
        loop {
            if let Some(request) = &mut self.partial {
                if !request.advance(buffer, self.limits)? {
                    return Ok(None);
                }
                return Ok(self.partial.take().map(PartialRequest::finish));
            }
            let Some(&first) = buffer.first() else { return Ok(None) };
            if first != b'*' {
                match self.parse_inline(buffer)? {
                    Some(arguments) if arguments.is_empty() => continue,
                    arguments => {
                        let request = |arguments| ParseOutcome::Request(Request { arguments });
                        return Ok(arguments.map(request));
                    }
                }
            }
            if let Some(arguments) = self.parse_small(buffer) {
                return Ok(Some(ParseOutcome::Request(Request { arguments })));
            }
            let count = match parse_head(buffer) {
                Head::Incomplete => return Ok(None),
                Head::TooLong => return Err(ProtocolError::LongCount),
                Head::Number(number) => number.ok_or(ProtocolError::Count)?,
            };
            // As in Redis, an empty array or a negative count is ignored.
            let Some(count) = usize::try_from(count).ok().filter(|&count| count > 0) else {
                continue;
            };
            if count > self.limits.max_arguments {
                return Err(ProtocolError::Count);
            }
            self.partial = Some(PartialRequest::new(count));
        }
    }

    /// Fast path for the common case: a small, valid, fully buffered request. Its arguments share one
    /// allocation.
    fn parse_small(&self, buffer: &mut BytesMut) -> Option<Vec<Bytes>> {
        let RequestLimits { max_arguments, max_argument_bytes, max_request_bytes } = self.limits;
        let bytes = &buffer
            [..buffer.len().min(COPY_THRESHOLD.min(max_argument_bytes).min(max_request_bytes))];
        let (count, mut rest) =
            short_head(b'*', bytes).filter(|(count, _)| (1..=max_arguments).contains(count))?;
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

    fn parse_inline(&self, buffer: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let Some(end) = line_end(buffer, MAX_INLINE_BYTES) else {
            let is_too_long = buffer.len() >= MAX_INLINE_BYTES;
            return if is_too_long { Err(ProtocolError::LongInline) } else { Ok(None) };
        };
        let arguments = inline::split(&buffer[..end]).ok_or(ProtocolError::Quotes)?;
        buffer.advance(end + 1);
        if arguments.len() > self.limits.max_arguments {
            return Err(ProtocolError::Count);
        }
        Ok(Some(arguments))
    }
}

impl PartialRequest {
    fn new(count: usize) -> Self {
        Self {
            remaining: count,
            // Enough for most commands. The declared count isn't trusted for allocation.
            arguments: Vec::with_capacity(count.min(4)),
            bytes: 0,
            next_len: None,
            skip_bytes: 0,
            limit_error: None,
        }
    }

    fn finish(self) -> ParseOutcome {
        match self.limit_error {
            Some(limit_error) => ParseOutcome::TooLarge(limit_error),
            None => ParseOutcome::Request(Request { arguments: self.arguments }),
        }
    }

    /// Consumes the available input. Returns whether the request is complete.
    fn advance(
        &mut self,
        buffer: &mut BytesMut,
        limits: RequestLimits,
    ) -> Result<bool, ProtocolError> {
        while self.remaining > 0 {
            if self.skip_bytes > 0 {
                let skipped = self.skip_bytes.min(buffer.len());
                buffer.advance(skipped);
                self.skip_bytes -= skipped;
                if self.skip_bytes > 0 {
                    return Ok(false);
                }
                self.remaining -= 1;
                continue;
            }
            let Some(length) = self.read_length(buffer)? else { return Ok(false) };
            self.check_limits(length, limits);
            if self.limit_error.is_some() {
                self.next_len = None;
                self.skip_bytes = length + 2;
                continue;
            }
            if buffer.len() < length + 2 {
                return Ok(false);
            }
            self.take_argument(length, buffer)?;
        }
        Ok(true)
    }

    /// Reads the next argument's declared length. Returns `None` if more input is needed.
    fn read_length(&mut self, buffer: &mut BytesMut) -> Result<Option<usize>, ProtocolError> {
        if self.next_len.is_some() {
            return Ok(self.next_len);
        }
        let Some(&first) = buffer.first() else { return Ok(None) };
        if first != b'$' {
            return Err(ProtocolError::ExpectedBulk(first));
        }
        let length = match parse_head(buffer) {
            Head::Incomplete => return Ok(None),
            Head::TooLong => return Err(ProtocolError::LongLength),
            Head::Number(number) => number.and_then(|length| usize::try_from(length).ok()),
        };
        let length = length.filter(|&length| length <= MAX_DECLARED_BYTES);
        self.next_len = Some(length.ok_or(ProtocolError::Length)?);
        Ok(self.next_len)
    }

    /// Checks an argument's length against the limits. If a limit is exceeded, records the error and discards
    /// the arguments read so far.
    fn check_limits(&mut self, length: usize, limits: RequestLimits) {
        if self.limit_error.is_some() {
            return;
        }
        if length > limits.max_argument_bytes {
            self.limit_error =
                Some(LimitError::Argument { bytes: length, max: limits.max_argument_bytes });
        } else if self.bytes + length > limits.max_request_bytes {
            self.limit_error = Some(LimitError::Request { max: limits.max_request_bytes });
        }
        if self.limit_error.is_some() {
            self.arguments = Vec::new();
            self.bytes = 0;
        }
    }

    fn take_argument(&mut self, length: usize, buffer: &mut BytesMut) -> Result<(), ProtocolError> {
        if &buffer[length..length + 2] != b"\r\n" {
            return Err(ProtocolError::Unterminated);
        }
        let argument = if length <= COPY_THRESHOLD {
            let copied = Bytes::copy_from_slice(&buffer[..length]);
            buffer.advance(length);
            copied
        } else {
            buffer.split_to(length).freeze()
        };
        buffer.advance(2);
        self.arguments.push(argument);
        self.bytes += length;
        self.remaining -= 1;
        self.next_len = None;
        Ok(())
    }
}

/// The result of parsing an array or bulk string header.
enum Head {
    /// The end of the line has not arrived.
    Incomplete,
    TooLong,
    /// The number after the type marker, or `None` if it is malformed.
    Number(Option<i64>),
}

/// Consumes a count or length line from the buffer, if it is complete.
fn parse_head(buffer: &mut BytesMut) -> Head {
    let Some(end) = line_end(buffer, MAX_HEAD_BYTES) else {
        return if buffer.len() >= MAX_HEAD_BYTES { Head::TooLong } else { Head::Incomplete };
    };
    let line = buffer[..end].get(1..).unwrap_or_default();
    let number = parse_integer(line.strip_suffix(b"\r").unwrap_or(line));
    buffer.advance(end + 1);
    Head::Number(number)
}

/// Parses a line with the marker `kind` and up to four digits. Returns the number and the remaining bytes.
#[inline]
fn short_head(kind: u8, bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (mut number, mut rest) = match bytes {
        [first, digit @ b'0'..=b'9', rest @ ..] if *first == kind => {
            (usize::from(digit - b'0'), rest)
        }
        _ => return None,
    };
    while let (1..1000, [digit @ b'0'..=b'9', tail @ ..]) = (number, rest) {
        (number, rest) = (number * 10 + usize::from(digit - b'0'), tail);
    }
    Some((number, rest.strip_prefix(b"\r\n")?))
}

/// The position of the first newline within `max` bytes.
fn line_end(buffer: &[u8], max: usize) -> Option<usize> {
    memchr(b'\n', &buffer[..buffer.len().min(max)])
}

#[cfg(test)]
mod tests;
