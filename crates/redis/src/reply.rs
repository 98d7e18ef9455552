//! Replies, and their encoding in RESP2 and RESP3. Only this module depends on which of the two a
//! client uses.

use std::fmt::Write;

use bytes::{BufMut, Bytes, BytesMut};

/// The version of the protocol that a client uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The version of every new connection.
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
    /// The same, as a script has written it.
    Status(String),
    /// An error, beginning with its prefix.
    Error(String),
    Integer(i64),
    /// A bulk string in RESP2.
    Score(f64),
    Bulk(Bytes),
    /// A bulk string whose memory is reserved until it is dropped.
    Reserved(Bytes),
    Null,
    /// Of a transaction that was not carried out.
    NullArray,
    /// Nothing yet: an operation at the node follows, and its reply is that of the command.
    Later,
    Array(Vec<Reply>),
    /// What a subscriber gets; an array in RESP2.
    Push(Vec<Reply>),
    /// Any number of replies, one after the other.
    Several(Vec<Reply>),
    /// The beginning of an array. The next replies are its elements.
    ArrayOf(usize),
    /// Pairs; in RESP2 an array in which keys and values alternate.
    Map(Vec<(Reply, Reply)>),
    /// Pairs whose keys may repeat; in RESP2 as a map.
    Pairs(Vec<(Reply, Reply)>),
    /// An array in RESP2.
    Set(Vec<Reply>),
}

impl Reply {
    pub const OK: Self = Self::Simple("OK");

    /// A bulk string, or a null.
    pub fn bulk(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bulk)
    }

    /// 1 or 0.
    pub fn flag(is_true: bool) -> Self {
        Self::Integer(is_true.into())
    }

    /// Text as a bulk string.
    pub fn text(text: impl AsRef<str>) -> Self {
        Self::Bulk(Bytes::copy_from_slice(text.as_ref().as_bytes()))
    }

    /// The shortest text that reads as this score.
    pub fn score_text(score: f64) -> String {
        match score.abs() {
            0.0 | 1e-6..1e17 => score.to_string(),
            ..1.0 => format!("{score:e}"),
            _ => format!("{score:e}").replace('e', "e+"),
        }
    }

    /// A number of things.
    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Collects the bulk strings that have more than `size` bytes and no reservation.
    pub(crate) fn find_values_above<'a>(&'a mut self, size: usize, found: &mut Vec<&'a mut Self>) {
        if matches!(self, Self::Bulk(bytes) if bytes.len() > size) {
            return found.push(self);
        }
        match self {
            Self::Array(replies) | Self::Set(replies) => {
                for reply in replies {
                    reply.find_values_above(size, found);
                }
            }
            Self::Map(pairs) | Self::Pairs(pairs) => {
                for (_, value) in pairs {
                    value.find_values_above(size, found);
                }
            }
            _ => {}
        }
    }

    /// Writes what precedes the bytes of a bulk string, so that a large one need not be copied.
    pub fn write_bulk_head(length: usize, out: &mut BytesMut) {
        line(out, '$', length);
    }

    /// Writes what follows them.
    pub fn write_bulk_end(out: &mut BytesMut) {
        out.put_slice(b"\r\n");
    }

    pub fn write(&self, protocol: Protocol, out: &mut BytesMut) {
        match self {
            Self::Simple(word) => line(out, '+', word),
            Self::Status(text) => line(out, '+', text.replace(['\r', '\n'], " ")),
            Self::Error(text) => line(out, '-', text.replace(['\r', '\n'], " ")),
            Self::Integer(number) => line(out, ':', number),
            Self::Bulk(bytes) | Self::Reserved(bytes) => {
                Self::write_bulk_head(bytes.len(), out);
                out.put_slice(bytes);
                Self::write_bulk_end(out);
            }
            Self::Score(score) if protocol == Protocol::Resp3 => {
                line(out, ',', Self::score_text(*score));
            }
            Self::Score(score) => Self::text(Self::score_text(*score)).write(protocol, out),
            Self::Null => out.put_slice(match protocol {
                Protocol::Resp2 => b"$-1\r\n",
                Protocol::Resp3 => b"_\r\n",
            }),
            Self::NullArray => out.put_slice(match protocol {
                Protocol::Resp2 => b"*-1\r\n",
                Protocol::Resp3 => b"_\r\n",
            }),
            Self::Later => {}
            Self::Array(replies)
            | Self::Push(replies)
            | Self::Set(replies)
            | Self::Several(replies) => {
                match (self, protocol) {
                    (Self::Several(_), _) => {}
                    (Self::Push(_), Protocol::Resp3) => line(out, '>', replies.len()),
                    (Self::Set(_), Protocol::Resp3) => line(out, '~', replies.len()),
                    _ => line(out, '*', replies.len()),
                }
                for reply in replies {
                    reply.write(protocol, out);
                }
            }
            Self::ArrayOf(count) => line(out, '*', count),
            Self::Map(pairs) | Self::Pairs(pairs) => {
                let is_nested = protocol == Protocol::Resp3 && matches!(self, Self::Pairs(_));
                match protocol {
                    Protocol::Resp2 => line(out, '*', pairs.len() * 2),
                    Protocol::Resp3 => line(out, if is_nested { '*' } else { '%' }, pairs.len()),
                }
                for (key, value) in pairs {
                    if is_nested {
                        line(out, '*', 2);
                    }
                    key.write(protocol, out);
                    value.write(protocol, out);
                }
            }
        }
    }
}

fn line(out: &mut BytesMut, kind: char, what: impl std::fmt::Display) {
    // Writing to a growing buffer can't fail.
    let _ = write!(out, "{kind}{what}\r\n");
}

#[cfg(test)]
mod tests;
