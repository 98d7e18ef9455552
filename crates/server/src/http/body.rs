//! Request bodies, with limits on their size, on their time, and on the memory of all of them
//! together.
//!
//! A body is read completely before anything is sent to the node, so an incomplete body writes
//! nothing.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http::header::CONTENT_LENGTH;
use http_body_util::BodyExt;
use serde_json::{Map, Value};
use stator_db::SizeLimit;
use tokio::time::{Instant, timeout_at};

use crate::http::front::Front;
use crate::http::problem::{Kind, Problem, kind};
use crate::http::query::DbOptions;
use crate::memory::{Memory, Reservation, Standing};

/// Bodies up to this size, in bytes, are never cut off because others need their memory.
const LITTLE: usize = 64 * 1024;

/// The minimum pace of a body, in bytes per second, after the time for its first piece. Otherwise a
/// client could keep a request open for hours by sending a byte now and then.
const PACE: u64 = 1024;
/// Some programs put this at the beginning of UTF-8 files.
pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The largest accepted JSON document, in bytes.
const DOCUMENT_BYTES: usize = 256 * 1024;

pub(super) fn no_memory() -> Problem {
    let detail = "the bodies of other requests use all the memory reserved for them: try again \
                  shortly";
    Problem::new(kind::OVERLOADED, detail)
}

/// A body that was read, and the memory reserved for it.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) bytes: Bytes,
    pub(super) part: Reservation,
}

/// The maximum size of a body, and the error if it is exceeded.
#[derive(Clone, Copy, Debug)]
struct Limit {
    most: SizeLimit,
    kind: Kind,
}

impl Limit {
    fn exceeded(self) -> Problem {
        let SizeLimit { bytes, name } = self.most;
        let detail = format!("the body has more than {bytes} bytes, which is {name}");
        Problem::new(self.kind, detail)
    }
}

/// Reads an object's bytes.
pub(super) async fn object(
    front: &Front,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<Held, Problem> {
    let most = front.db(DbOptions::default()).size_limit();
    read(front, headers, body, Limit { most, kind: kind::OBJECT_TOO_LARGE }).await
}

/// Reads a batch's document. Reserves memory for its decoded content as well.
pub(super) async fn batch(
    front: &Front,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<Held, Problem> {
    let most = SizeLimit::new(front.config.max_batch_bytes());
    let limit = Limit { most, kind: kind::BATCH_TOO_LARGE };
    let mut held = read(front, headers, body, limit).await?;
    if !held.part.grow_to(2 * held.bytes.len()) {
        return Err(no_memory());
    }
    Ok(held)
}

/// Reads a JSON document, which must be an object. An empty body counts as an empty object.
pub(super) async fn document(
    front: &Front,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<Map<String, Value>, Problem> {
    let limit = Limit { most: SizeLimit::new(DOCUMENT_BYTES), kind: kind::BODY_TOO_LARGE };
    let held = read(front, headers, body, limit).await?;
    if held.bytes.is_empty() {
        return Ok(Map::new());
    }
    let text = held.bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&held.bytes);
    serde_json::from_slice(text).map_err(|error| {
        Problem::new(kind::BODY_MALFORMED, format!("the body is not a JSON object: {error}"))
    })
}

/// Reads a body. Memory is reserved as the body arrives, not when its length is announced: an
/// announcement costs the client nothing.
async fn read(
    front: &Front,
    headers: &HeaderMap,
    body: &mut Body,
    limit: Limit,
) -> Result<Held, Problem> {
    let declared = declared(headers);
    if declared.is_some_and(|length| length > limit.most.bytes) {
        return Err(limit.exceeded());
    }
    let began = Instant::now();
    let mut part = front.memory.take(0).ok_or_else(no_memory)?;
    let mut gathered = Gathered::expecting(declared.unwrap_or(0));
    let mut sender = Sender::default();
    loop {
        let until = wait(front.patience, began, gathered.len());
        let piece = tokio::select! {
            biased;
            piece = next(body, until) => piece?,
            () = sender.is_cut_off() => return Err(too_slow()),
        };
        let Some(piece) = piece else { break };
        let length = gathered.len() + piece.len();
        if length > limit.most.bytes {
            return Err(limit.exceeded());
        }
        if !part.make_room_to(length).await {
            return Err(no_memory());
        }
        sender.has_sent(piece.len(), length, &front.memory);
        gathered.add(piece);
    }
    Ok(Held { bytes: gathered.finish(), part })
}

/// The sender of a body. Once it has sent more than a little, it must not stall while others need its
/// memory.
#[derive(Default)]
struct Sender(Option<Arc<Standing>>);

impl Sender {
    fn has_sent(&mut self, bytes: usize, all: usize, memory: &Memory) {
        if all > LITTLE {
            let standing = self.0.get_or_insert_with(|| Standing::known_to(memory));
            standing.holds(true);
            standing.moved(bytes);
        }
    }

    async fn is_cut_off(&self) {
        match &self.0 {
            Some(standing) => standing.is_cut_off().await,
            None => std::future::pending().await,
        }
    }
}

fn too_slow() -> Problem {
    let detail = "the body arrived too slowly: a pause was too long, or its speed too low";
    Problem::new(kind::BODY_TIMEOUT, detail)
}

/// How long to wait for the next piece of a body that began at `began` and has `bytes` so far.
fn wait(patience: Duration, began: Instant, bytes: usize) -> Instant {
    let earned = Duration::from_millis(bytes as u64 * 1000 / PACE);
    (Instant::now() + patience).min(began + patience + earned)
}

fn declared(headers: &HeaderMap) -> Option<usize> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

async fn next(body: &mut Body, until: Instant) -> Result<Option<Bytes>, Problem> {
    loop {
        let frame = timeout_at(until, body.frame()).await.map_err(|_| too_slow())?;
        let Some(frame) = frame else { return Ok(None) };
        let frame = frame.map_err(|error| {
            let detail = format!("the body ended before it was complete: {error}");
            Problem::new(kind::BODY_INCOMPLETE, detail)
        })?;
        if let Ok(data) = frame.into_data() {
            return Ok(Some(data));
        }
    }
}

/// Joins the pieces of a body. A body of one piece is never copied.
#[derive(Debug)]
struct Gathered {
    expected: usize,
    first: Bytes,
    joined: BytesMut,
}

impl Gathered {
    fn expecting(expected: usize) -> Self {
        Self { expected, first: Bytes::new(), joined: BytesMut::new() }
    }

    fn len(&self) -> usize {
        self.first.len() + self.joined.len()
    }

    fn add(&mut self, piece: Bytes) {
        if self.len() == 0 {
            self.first = piece;
            return;
        }
        if self.joined.is_empty() {
            self.joined.reserve(self.expected.max(self.first.len() + piece.len()));
            self.joined.extend_from_slice(&std::mem::take(&mut self.first));
        }
        self.joined.extend_from_slice(&piece);
    }

    fn finish(self) -> Bytes {
        if self.joined.is_empty() { self.first } else { self.joined.freeze() }
    }
}
