//! Reads NDJSON responses line by line as they arrive.
//!
//! A proxy may turn a broken connection into a clean end of stream, so every request asks for an end mark.
//! Older nodes don't send one.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;

use crate::error::ClientError;
use crate::outcome::Effect;
use crate::problem::Problem;
use crate::timer;
use crate::transport::{Call, Client};

const END_MARK: HeaderName = HeaderName::from_static("stator-end-mark");
const END_LINE: &[u8] = b"{\"end\":true}\n";
/// The silence after which the node is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Lines {
    pub(crate) client: Client,
    body: Incoming,
    unread: BytesMut,
    /// The length of the prefix of `unread` that is known to contain no newline.
    scanned_len: usize,
    max_line_bytes: usize,
    effect: Effect,
    /// Whether the node announced an end mark that hasn't arrived yet.
    awaits_end_mark: bool,
}

impl Lines {
    /// Sends a request and starts streaming its response. A line longer than `max_line_bytes` is an error.
    pub(crate) async fn open(
        client: Client,
        mut call: Call,
        max_line_bytes: usize,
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
                scanned_len: 0,
                max_line_bytes,
                effect,
                awaits_end_mark: head.headers.contains_key(END_MARK),
            });
        }
        let text = body.collect().await.map_err(|error| client.connection_error(&error, effect))?;
        Err(Box::new(Problem::from_response(head.status, &head.headers, &text.to_bytes(), effect))
            .into())
    }

    /// Takes the next complete line from the buffer, if any.
    pub(crate) fn take(&mut self) -> Option<BytesMut> {
        while let Some(end) = memchr::memchr(b'\n', &self.unread[self.scanned_len..]) {
            let line = self.unread.split_to(std::mem::take(&mut self.scanned_len) + end + 1);
            if line == END_LINE {
                self.awaits_end_mark = false;
            } else if line.len() > 1 {
                return Some(line);
            }
        }
        self.scanned_len = self.unread.len();
        None
    }

    /// Like [`Self::receive`], but fails if the node is frozen. Silence alone doesn't show that.
    pub(crate) async fn receive_while_alive(&mut self) -> Result<bool, ClientError> {
        loop {
            match timer::timeout(PROBE_INTERVAL, self.receive()).await {
                Ok(result) => return result,
                Err(_) if self.client.is_alive().await => {}
                Err(_) => return Err(self.client.timeout_error(PROBE_INTERVAL, self.effect)),
            }
        }
    }

    /// Waits for more data, and returns `false` at the end of the stream. Call this only after taking all
    /// buffered lines.
    pub(crate) async fn receive(&mut self) -> Result<bool, ClientError> {
        if self.unread.len() > self.max_line_bytes {
            return Err(self
                .client
                .protocol_error("a line exceeds the maximum length", self.effect));
        }
        let Some(frame) = self.body.frame().await else {
            let cause = if !self.unread.is_empty() {
                "the last line is incomplete"
            } else if self.awaits_end_mark {
                "the response was cut off before its end mark"
            } else {
                return Ok(false);
            };
            return Err(self.client.connection_error(&std::io::Error::other(cause), self.effect));
        };
        let frame = frame.map_err(|error| self.client.connection_error(&error, self.effect))?;
        self.unread.extend_from_slice(&frame.into_data().unwrap_or_default());
        Ok(true)
    }
}

/// The maximum length of a line that carries an object. Fits the largest object in base64.
pub(crate) const MAX_OBJECT_LINE_BYTES: usize = 128 << 20;

/// Decodes a percent-encoded key from a line.
pub(crate) fn key_bytes(encoded: &str) -> Bytes {
    // The keys `.` and `..` arrive as `?key=…`; in all other keys a question mark is escaped.
    percent_decode_str(encoded.strip_prefix("?key=").unwrap_or(encoded)).collect()
}

/// Parses the problem document that terminates a failed stream.
pub(crate) fn trailing_problem(status: Option<u16>, line: &[u8], effect: Effect) -> Problem {
    let status = status.and_then(|status| StatusCode::from_u16(status).ok());
    let status = status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    Problem::from_response(status, &HeaderMap::new(), line, effect)
}
