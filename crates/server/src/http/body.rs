//! Reads request bodies, limiting their size, their upload time and their combined memory.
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
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use stator_db::SizeLimit;
use tokio::time::{Instant, timeout_at};

use crate::http::api_state::ApiState;
use crate::http::problem::{Kind, Problem, kind};
use crate::http::query::DbOptions;
use crate::memory::{Memory, Reservation, StallTracker};

/// Bodies up to this size are never aborted to free memory for other requests.
const SMALL_BODY_BYTES: usize = 64 * 1024;

/// The minimum upload rate, enforced after the initial timeout. Without it, a client could hold a request
/// open for hours by trickling bytes.
const MIN_BYTES_PER_SECOND: u64 = 1024;
/// The byte order mark that some programs prepend to UTF-8 files.
pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The largest accepted JSON document, in bytes.
const MAX_DOCUMENT_BYTES: usize = 256 * 1024;

pub(super) fn no_memory() -> Problem {
    let detail = "the memory reserved for request bodies is exhausted: try again \
                  shortly";
    Problem::new(kind::OVERLOADED, detail)
}

/// A body that was read, and the memory reserved for it.
#[derive(Debug)]
pub(super) struct BufferedBody {
    pub(super) bytes: Bytes,
    pub(super) reservation: Reservation,
}

/// The maximum size of a body, and the error if it is exceeded.
#[derive(Clone, Copy, Debug)]
struct BodyLimit {
    max_size: SizeLimit,
    kind: Kind,
}

impl BodyLimit {
    fn exceeded(self) -> Problem {
        let SizeLimit { bytes, name } = self.max_size;
        let detail = format!("the body has more than {bytes} bytes, which is {name}");
        Problem::new(self.kind, detail)
    }
}

/// Reads an object's bytes.
pub(super) async fn read_object(
    api: &ApiState,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<BufferedBody, Problem> {
    let max_size = api.db(DbOptions::default()).size_limit();
    read(api, headers, body, BodyLimit { max_size, kind: kind::OBJECT_TOO_LARGE }).await
}

/// Reads a typed value or update. Any field that Redis accepts must fit, or its backup couldn't be restored. JSON
/// needs six bytes for a control character.
pub(super) async fn read_typed(
    api: &ApiState,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<BufferedBody, Problem> {
    let max_size = SizeLimit::new(7 * api.db(DbOptions::default()).size_limit().bytes);
    read(api, headers, body, BodyLimit { max_size, kind: kind::OBJECT_TOO_LARGE }).await
}

/// Reads a batch's document. Reserves memory for its decoded content as well.
pub(super) async fn read_batch(
    api: &ApiState,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<BufferedBody, Problem> {
    let max_size = SizeLimit::new(api.config.max_batch_bytes());
    let limit = BodyLimit { max_size, kind: kind::BATCH_TOO_LARGE };
    let mut buffered = read(api, headers, body, limit).await?;
    if !buffered.reservation.grow_to(2 * buffered.bytes.len()) {
        return Err(no_memory());
    }
    Ok(buffered)
}

/// Reads a JSON document, which must be an object. An empty body counts as an empty object.
pub(super) async fn read_json(
    api: &ApiState,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<Map<String, Value>, Problem> {
    read_json_up_to(api, headers, body, MAX_DOCUMENT_BYTES).await
}

/// Like [`read_json`], for larger documents. Parsing them into a `Map` could take twenty times their size.
pub(super) async fn read_json_up_to<T: DeserializeOwned + Default>(
    api: &ApiState,
    headers: &HeaderMap,
    body: &mut Body,
    max_bytes: usize,
) -> Result<T, Problem> {
    let buffered = read_up_to(api, headers, body, max_bytes).await?;
    if buffered.bytes.is_empty() {
        return Ok(T::default());
    }
    let text = buffered.bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&buffered.bytes);
    serde_json::from_slice(text).map_err(|error| {
        Problem::new(kind::BODY_MALFORMED, format!("the body is not a JSON object: {error}"))
    })
}

pub(super) async fn read_up_to(
    api: &ApiState,
    headers: &HeaderMap,
    body: &mut Body,
    max_bytes: usize,
) -> Result<BufferedBody, Problem> {
    let limit = BodyLimit { max_size: SizeLimit::new(max_bytes), kind: kind::BODY_TOO_LARGE };
    read(api, headers, body, limit).await
}

/// Reads a body. Memory is reserved as data arrives rather than from `Content-Length`, since a client can
/// declare any length for free.
async fn read(
    api: &ApiState,
    headers: &HeaderMap,
    body: &mut Body,
    limit: BodyLimit,
) -> Result<BufferedBody, Problem> {
    let content_length = content_length(headers);
    if content_length.is_some_and(|length| length > limit.max_size.bytes) {
        return Err(limit.exceeded());
    }
    let started_at = Instant::now();
    let mut reservation = api.memory.try_reserve(0).ok_or_else(no_memory)?;
    let mut buffer = ChunkBuffer::new(content_length.unwrap_or(0));
    let mut upload = UploadTracker::default();
    loop {
        let deadline = chunk_deadline(api.body_timeout, started_at, buffer.len());
        let chunk = tokio::select! {
            biased;
            chunk = next_chunk(body, deadline) => chunk?,
            () = upload.evicted() => return Err(too_slow()),
        };
        let Some(chunk) = chunk else { break };
        let length = buffer.len() + chunk.len();
        if length > limit.max_size.bytes {
            return Err(limit.exceeded());
        }
        if !reservation.grow_or_wait(length).await {
            return Err(no_memory());
        }
        upload.record_progress(chunk.len(), length, &api.memory);
        buffer.push(chunk);
    }
    Ok(BufferedBody { bytes: buffer.finish(), reservation })
}

/// Tracks an upload's progress. An upload larger than `SMALL_BODY_BYTES` is aborted if it stalls while other
/// requests need its memory.
#[derive(Default)]
struct UploadTracker(Option<Arc<StallTracker>>);

impl UploadTracker {
    fn record_progress(&mut self, bytes: usize, total: usize, memory: &Memory) {
        if total > SMALL_BODY_BYTES {
            let holder = self.0.get_or_insert_with(|| StallTracker::register(memory));
            holder.set_holding(true);
            holder.record(bytes);
        }
    }

    async fn evicted(&self) {
        match &self.0 {
            Some(holder) => holder.evicted().await,
            None => std::future::pending().await,
        }
    }
}

fn too_slow() -> Problem {
    let detail = "the body arrived too slowly: a pause was too long, or its speed too low";
    Problem::new(kind::BODY_TIMEOUT, detail)
}

/// Returns the deadline for a body's next chunk, given that `bytes` have arrived since `started_at`.
fn chunk_deadline(timeout: Duration, started_at: Instant, bytes: usize) -> Instant {
    let allowance = Duration::from_millis(bytes as u64 * 1000 / MIN_BYTES_PER_SECOND);
    (Instant::now() + timeout).min(started_at + timeout + allowance)
}

fn content_length(headers: &HeaderMap) -> Option<usize> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

async fn next_chunk(body: &mut Body, deadline: Instant) -> Result<Option<Bytes>, Problem> {
    loop {
        let frame = timeout_at(deadline, body.frame()).await.map_err(|_| too_slow())?;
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

/// Concatenates the chunks of a body. A single-chunk body is never copied.
#[derive(Debug)]
struct ChunkBuffer {
    expected_len: usize,
    first: Bytes,
    joined: BytesMut,
}

impl ChunkBuffer {
    fn new(expected_len: usize) -> Self {
        Self { expected_len, first: Bytes::new(), joined: BytesMut::new() }
    }

    fn len(&self) -> usize {
        self.first.len() + self.joined.len()
    }

    fn push(&mut self, chunk: Bytes) {
        if self.len() == 0 {
            self.first = chunk;
            return;
        }
        if self.joined.is_empty() {
            self.joined.reserve(self.expected_len.max(self.first.len() + chunk.len()));
            self.joined.extend_from_slice(&std::mem::take(&mut self.first));
        }
        self.joined.extend_from_slice(&chunk);
    }

    fn finish(self) -> Bytes {
        if self.joined.is_empty() { self.first } else { self.joined.freeze() }
    }
}
