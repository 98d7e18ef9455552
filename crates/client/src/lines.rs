//! Answers in NDJSON, read line by line as they arrive.
//!
//! A proxy may turn a cut connection into a proper end, so every request asks for an end mark. Older nodes promise none.

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;

use crate::error::ClientError;
use crate::outcome::Effect;
use crate::problem::Problem;
use crate::transport::{Call, Client};

const END_MARK: HeaderName = HeaderName::from_static("stator-end-mark");
const END_LINE: &[u8] = b"{\"end\":true}\n";

#[derive(Debug)]
pub(crate) struct Lines {
    pub(crate) client: Client,
    body: Incoming,
    unread: BytesMut,
    /// How much of what is unread has no end of a line.
    searched: usize,
    longest: usize,
    effect: Effect,
    /// Whether the node has promised an end mark that has not come yet.
    awaits_end_mark: bool,
}

impl Lines {
    /// Sends a request. Lines of more than `longest` bytes are invalid.
    pub(crate) async fn open(
        client: Client,
        mut call: Call,
        longest: usize,
    ) -> Result<Self, ClientError> {
        call.headers.insert(END_MARK, HeaderValue::from_static("true"));
        let (node, effect) = (client.current().clone(), call.effect);
        let (head, body) = client.send(call).await?.into_parts();
        let client = node;
        client.check_node(head.status, &head.headers, effect)?;
        if head.status.is_success() {
            return Ok(Self {
                client,
                body,
                unread: BytesMut::new(),
                searched: 0,
                longest,
                effect,
                awaits_end_mark: head.headers.contains_key(END_MARK),
            });
        }
        let text = body.collect().await.map_err(|error| client.broken(&error, effect))?;
        Err(Box::new(Problem::read(head.status, &head.headers, &text.to_bytes(), effect)).into())
    }

    /// The next line that has arrived, if any.
    pub(crate) fn take(&mut self) -> Option<BytesMut> {
        while let Some(end) = self.unread[self.searched..].iter().position(|&byte| byte == b'\n') {
            let line = self.unread.split_to(std::mem::take(&mut self.searched) + end + 1);
            if line == END_LINE {
                self.awaits_end_mark = false;
            } else if line.len() > 1 {
                return Some(line);
            }
        }
        self.searched = self.unread.len();
        None
    }

    /// Waits for more once all lines are taken; false at the end.
    pub(crate) async fn receive(&mut self) -> Result<bool, ClientError> {
        if self.unread.len() > self.longest {
            return Err(self
                .client
                .not_understood("a line is longer than any can be", self.effect));
        }
        let Some(frame) = self.body.frame().await else {
            let cause = if !self.unread.is_empty() {
                "the last line is incomplete"
            } else if self.awaits_end_mark {
                "the response was cut off before its end mark"
            } else {
                return Ok(false);
            };
            return Err(self.client.broken(&std::io::Error::other(cause), self.effect));
        };
        let frame = frame.map_err(|error| self.client.broken(&error, self.effect))?;
        self.unread.extend_from_slice(&frame.into_data().unwrap_or_default());
        Ok(true)
    }
}

/// More than the largest object takes in base64.
pub(crate) const MAX_OBJECT_LINE_BYTES: usize = 128 << 20;

/// The bytes of a key in a line.
pub(crate) fn key_bytes(shown: &str) -> Bytes {
    // The keys `.` and `..` arrive as `?key=…`; in all other keys a question mark is escaped.
    percent_decode_str(shown.strip_prefix("?key=").unwrap_or(shown)).collect()
}

/// The problem with which an answer ends.
pub(crate) fn last_problem(status: Option<u16>, line: &[u8], effect: Effect) -> Problem {
    let status = status.and_then(|status| StatusCode::from_u16(status).ok());
    let status = status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    Problem::read(status, &HeaderMap::new(), line, effect)
}
