//! Replies, and their encoding in RESP2 and RESP3. Only this module depends on which of the two a
//! client uses.

use bytes::{Bytes, BytesMut};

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

/// The replies that follow the head of an array or a map.
pub type Elements = Box<dyn Iterator<Item = Reply> + Send>;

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

    /// About how much memory the reply takes, if no two of its values share their bytes.
    pub fn bytes(&self) -> usize {
        let content = match self {
            Self::Status(text) | Self::Error(text) => text.len(),
            Self::Bulk(bytes) => bytes.len(),
            Self::Array(replies)
            | Self::Push(replies)
            | Self::Set(replies)
            | Self::Several(replies) => replies.iter().map(Self::bytes).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) => {
                pairs.iter().map(|(key, value)| key.bytes() + value.bytes()).sum()
            }
            _ => 0,
        };
        size_of::<Self>() + content
    }

    /// Writes what precedes the bytes of a bulk string, so that a large one need not be copied.
    pub fn write_bulk_head(length: usize, out: &mut BytesMut) {
        number_line(out, '$', length);
    }

    /// Writes what follows them.
    pub fn write_bulk_end(out: &mut BytesMut) {
        out.extend_from_slice(b"\r\n");
    }

    pub fn write(self, protocol: Protocol, out: &mut BytesMut) {
        for element in self.write_head(protocol, out).into_iter().flatten() {
            element.write(protocol, out);
        }
    }

    /// Writes a reply without its elements, and returns those. So a large reply can be sent in pieces.
    pub fn write_head(self, protocol: Protocol, out: &mut BytesMut) -> Option<Elements> {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Self::Simple(word) => line(out, '+', word),
            Self::Status(text) => line(out, '+', &text.replace(['\r', '\n'], " ")),
            Self::Error(text) => line(out, '-', &text.replace(['\r', '\n'], " ")),
            Self::Integer(number) => number_line(out, ':', number),
            Self::Bulk(bytes) => {
                Self::write_bulk_head(bytes.len(), out);
                out.extend_from_slice(&bytes);
                Self::write_bulk_end(out);
            }
            Self::Score(score) if is_resp3 => line(out, ',', &Self::score_text(score)),
            Self::Score(score) => Self::text(Self::score_text(score)).write(protocol, out),
            Self::Null => out.extend_from_slice(match protocol {
                Protocol::Resp2 => b"$-1\r\n",
                Protocol::Resp3 => b"_\r\n",
            }),
            Self::NullArray => out.extend_from_slice(match protocol {
                Protocol::Resp2 => b"*-1\r\n",
                Protocol::Resp3 => b"_\r\n",
            }),
            Self::Later => {}
            Self::ArrayOf(count) => number_line(out, '*', count),
            Self::Several(replies) => return Some(Box::new(replies.into_iter())),
            Self::Push(replies) if is_resp3 => return Some(list(out, '>', replies)),
            Self::Set(replies) if is_resp3 => return Some(list(out, '~', replies)),
            Self::Array(replies) | Self::Push(replies) | Self::Set(replies) => {
                return Some(list(out, '*', replies));
            }
            Self::Pairs(pairs) if is_resp3 => {
                number_line(out, '*', pairs.len());
                let nested = |(key, value)| [Self::ArrayOf(2), key, value];
                return Some(Box::new(pairs.into_iter().flat_map(nested)));
            }
            Self::Map(pairs) | Self::Pairs(pairs) => {
                let (kind, count) =
                    if is_resp3 { ('%', pairs.len()) } else { ('*', 2 * pairs.len()) };
                number_line(out, kind, count);
                return Some(Box::new(pairs.into_iter().flat_map(<[_; 2]>::from)));
            }
        }
        None
    }
}

fn list(out: &mut BytesMut, kind: char, replies: Vec<Reply>) -> Elements {
    number_line(out, kind, replies.len());
    Box::new(replies.into_iter())
}

fn number_line(out: &mut BytesMut, kind: char, number: impl itoa::Integer) {
    line(out, kind, itoa::Buffer::new().format(number));
}

#[inline]
fn line(out: &mut BytesMut, kind: char, text: &str) {
    out.extend_from_slice(&[kind as u8]);
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests;
