//! Answers in NDJSON, read line by line as they arrive.

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;

use crate::error::ClientError;
use crate::outcome::Effect;
use crate::problem::Problem;
use crate::transport::{Call, Client};

#[derive(Debug)]
pub(crate) struct Lines {
    pub(crate) client: Client,
    body: Incoming,
    unread: BytesMut,
    /// How much of what is unread has no end of a line.
    searched: usize,
    longest: usize,
    effect: Effect,
}

impl Lines {
    /// Sends a request. Lines of more than `longest` bytes are invalid.
    pub(crate) async fn open(
        client: Client,
        call: Call,
        longest: usize,
    ) -> Result<Self, ClientError> {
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
            });
        }
        let text = body.collect().await.map_err(|error| client.broken(&error, effect))?;
        Err(Box::new(Problem::read(head.status, &head.headers, &text.to_bytes(), effect)).into())
    }

    /// The next line that has arrived, if any.
    pub(crate) fn take(&mut self) -> Option<BytesMut> {
        while let Some(end) = self.unread[self.searched..].iter().position(|&byte| byte == b'\n') {
            let line = self.unread.split_to(std::mem::take(&mut self.searched) + end + 1);
            if line.len() > 1 {
                return Some(line);
            }
        }
        self.searched = self.unread.len();
        None
    }

    /// Waits for more once all lines are taken; false at the end.
    pub(crate) async fn receive(&mut self) -> Result<bool, ClientError> {
        let invalid = |detail| Err(self.client.not_understood(detail, self.effect));
        if self.unread.len() > self.longest {
            return invalid("a line is longer than any can be");
        }
        let Some(frame) = self.body.frame().await else {
            return if self.unread.is_empty() {
                Ok(false)
            } else {
                invalid("the last line is incomplete")
            };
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
