//! Replies, and their encoding in RESP2 and RESP3. Only this module depends on which of the two a
//! client uses.

use bytes::{Bytes, BytesMut};
use stator_core::types::format_score;

/// The version of the protocol that a client uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The default for new connections.
    #[default]
    Resp2,
    /// Requested with `HELLO 3`.
    Resp3,
}

impl Protocol {
    pub const fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A status, such as `OK`.
    Simple(&'static str),
    /// A status returned by a script.
    Status(String),
    /// An error, beginning with its prefix.
    Error(String),
    Integer(i64),
    /// A double in RESP3, and a bulk string in RESP2.
    Score(f64),
    Bulk(Bytes),
    Null,
    /// The reply to an aborted transaction.
    NullArray,
    /// A placeholder for a reply that a later operation will provide.
    Deferred,
    Array(Vec<Reply>),
    /// A message pushed to a subscriber; an array in RESP2.
    Push(Vec<Reply>),
    /// Consecutive top-level replies.
    Sequence(Vec<Reply>),
    /// An array header. The following replies are its elements.
    ArrayHeader(usize),
    /// A map in RESP3, and an array of alternating keys and values in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// Pairs whose keys may repeat. Encoded like [`Self::Map`] in RESP2.
    Pairs(Vec<(Reply, Reply)>),
    /// A set in RESP3, and an array in RESP2.
    Set(Vec<Reply>),
}

/// The replies that follow the header of an array or map.
pub type Elements = Box<dyn Iterator<Item = Reply> + Send>;

impl Reply {
    pub const OK: Self = Self::Simple("OK");

    /// A bulk string, or a null.
    pub fn bulk(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bulk)
    }

    /// A boolean as the integer 1 or 0.
    pub fn flag(is_true: bool) -> Self {
        Self::Integer(is_true.into())
    }

    /// Text as a bulk string.
    pub fn text(text: impl AsRef<str>) -> Self {
        Self::Bulk(Bytes::copy_from_slice(text.as_ref().as_bytes()))
    }

    /// A count as an integer reply.
    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Estimates the reply's memory usage, assuming that its values share no buffers.
    pub fn bytes(&self) -> usize {
        let content = match self {
            Self::Status(text) | Self::Error(text) => text.len(),
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(replies)
            | Self::Push(replies)
            | Self::Set(replies)
            | Self::Sequence(replies) => replies.iter().map(Self::bytes).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) => {
                pairs.iter().map(|(key, value)| key.bytes() + value.bytes()).sum()
            }
            _ => 0,
        };
        size_of::<Self>() + content
    }

    /// Writes the header of a bulk string, so that a large body can be sent without copying.
    pub fn write_bulk_header(length: usize, out: &mut BytesMut) {
        write_number(out, '$', length);
    }

    /// Writes the terminator of a bulk string.
    pub fn write_bulk_end(out: &mut BytesMut) {
        out.extend_from_slice(b"\r\n");
    }

    pub fn write(self, protocol: Protocol, out: &mut BytesMut) {
        for element in self.write_header(protocol, out).into_iter().flatten() {
            element.write(protocol, out);
        }
    }

    /// Writes a reply's header, or all of a scalar reply. Returns any unwritten elements, so that a large
    /// reply can be sent in chunks.
    pub fn write_header(self, protocol: Protocol, out: &mut BytesMut) -> Option<Elements> {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Self::Simple(status) => write_line(out, '+', status),
            Self::Status(text) => write_line(out, '+', &text.replace(['\r', '\n'], " ")),
            Self::Error(text) => write_line(out, '-', &text.replace(['\r', '\n'], " ")),
            Self::Integer(number) => write_number(out, ':', number),
            Self::Bulk(bytes) => {
                Self::write_bulk_header(bytes.len(), out);
                out.extend_from_slice(&bytes);
                Self::write_bulk_end(out);
            }
            Self::Score(score) if is_resp3 => write_line(out, ',', &format_score(score)),
            Self::Score(score) => Self::text(format_score(score)).write(protocol, out),
            Self::Null => out.extend_from_slice(match protocol {
                Protocol::Resp2 => b"$-1\r\n",
                Protocol::Resp3 => b"_\r\n",
            }),
            Self::NullArray => out.extend_from_slice(match protocol {
                Protocol::Resp2 => b"*-1\r\n",
                Protocol::Resp3 => b"_\r\n",
            }),
            Self::Deferred => {}
            Self::ArrayHeader(count) => write_number(out, '*', count),
            Self::Sequence(replies) => return Some(Box::new(replies.into_iter())),
            Self::Push(replies) if is_resp3 => return Some(write_list_header(out, '>', replies)),
            Self::Set(replies) if is_resp3 => return Some(write_list_header(out, '~', replies)),
            Self::Array(replies) | Self::Push(replies) | Self::Set(replies) => {
                return Some(write_list_header(out, '*', replies));
            }
            Self::Pairs(pairs) if is_resp3 => {
                write_number(out, '*', pairs.len());
                let nested = |(key, value)| [Self::ArrayHeader(2), key, value];
                return Some(Box::new(pairs.into_iter().flat_map(nested)));
            }
            Self::Map(pairs) | Self::Pairs(pairs) => {
                let (kind, count) =
                    if is_resp3 { ('%', pairs.len()) } else { ('*', 2 * pairs.len()) };
                write_number(out, kind, count);
                return Some(Box::new(pairs.into_iter().flat_map(<[_; 2]>::from)));
            }
        }
        None
    }
}

fn write_list_header(out: &mut BytesMut, kind: char, replies: Vec<Reply>) -> Elements {
    write_number(out, kind, replies.len());
    Box::new(replies.into_iter())
}

fn write_number(out: &mut BytesMut, kind: char, number: impl itoa::Integer) {
    write_line(out, kind, itoa::Buffer::new().format(number));
}

#[inline]
fn write_line(out: &mut BytesMut, kind: char, text: &str) {
    out.extend_from_slice(&[kind as u8]);
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests;
