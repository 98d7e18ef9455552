//! Batches of gets, puts and deletes. Each operation has its own outcome, and outcomes are returned in
//! request order.
//!
//! A batch is not a transaction: each operation executes as if it had been sent alone. Operations run
//! concurrently, except that those on the same object keep their order. A batch that is malformed or exceeds
//! a rate limit is refused before anything is written. A well-formed but invalid operation (too large, an
//! impossible quorum, another key's context) fails individually.
//!
//! Outcomes are streamed in order. An operation starts at most [`MAX_CONCURRENCY`] positions ahead of the
//! next outcome to send, so a batch buffers few responses and pauses when its client stops reading. If the
//! connection breaks, operations without an outcome may or may not have been executed.

mod format;
mod line;
pub(super) mod operation;
pub(super) mod outcome;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method};
use tokio::sync::oneshot;

use self::format::BatchFormat;
use self::operation::ParsedOperation;
use crate::access::RequestCounts;
use crate::clock;
use crate::http::api_state::SharedApi;
use crate::http::body::{self, BufferedBody};
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{OBJECT_PARAMS, QueryParams};
use crate::memory::{Reservation, with_guard};

pub(super) const MAX_OPERATIONS: usize = 1000;

/// The maximum number of concurrent operations per batch.
const MAX_CONCURRENCY: usize = 32;

const MAX_JOINED_BYTES: usize = 64 << 10;

/// `POST /v1/batch`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    let params = QueryParams::parse(Target::from_request(&request).query, OBJECT_PARAMS)?;
    let (parts, mut content) = request.into_parts();
    let (operations, reservation) =
        parse_batch(&api, &params, &parts.headers, &mut content).await?;
    api.admit(|| {
        let mut counts = RequestCounts::new();
        for key in operations.iter().filter_map(ParsedOperation::key) {
            *counts.entry(key.bucket().clone()).or_default() += 1;
        }
        counts
    })?;
    Ok(respond(api, operations, reservation, BatchFormat::for_response(&parts.headers)))
}

/// Parses a request's operations, and returns them with their memory reservation.
async fn parse_batch(
    api: &SharedApi,
    params: &QueryParams,
    headers: &HeaderMap,
    content: &mut Body,
) -> Result<(Vec<ParsedOperation>, Reservation), Problem> {
    // Validate the query parameters up front, so that an error is reported once rather than per operation.
    params.quorum()?;
    let confirms_reads = crate::http::kv::headers::confirms_read(headers)?;
    let BufferedBody { bytes, reservation } = body::read_batch(api, headers, content).await?;
    api.budget().spend(bytes.len()).await;
    let text = bytes.strip_prefix(body::BYTE_ORDER_MARK).unwrap_or(&bytes);
    let text = std::str::from_utf8(text).map_err(|error| {
        Problem::new(kind::BATCH_MALFORMED, format!("the batch is not UTF-8: {error}"))
    })?;
    let lines = BatchFormat::for_request(headers).split(text)?;
    let mut operations = Vec::with_capacity(lines.len());
    for (index, line) in lines.into_iter().enumerate() {
        let result = ParsedOperation::parse(api, params, line, confirms_reads);
        operations.push(result.map_err(|problem| problem.with_member("index", index.into()))?);
    }
    Ok((operations, reservation))
}

fn respond(
    api: SharedApi,
    operations: Vec<ParsedOperation>,
    reservation: Reservation,
    format: BatchFormat,
) -> Response {
    let outcomes = execute_all(api, operations, reservation);
    // Each chunk costs its client a step, and often a switch of threads.
    let chunks = format.frame(outcomes).ready_chunks(2 * MAX_CONCURRENCY).flat_map(join_if_small);
    let body = Body::from_stream(chunks.map(Ok::<_, std::convert::Infallible>));
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(format.content_type()));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response
}

/// The pieces keep their memory reserved until their copy is sent.
fn join_if_small(pieces: Vec<Bytes>) -> impl Stream<Item = Bytes> {
    if pieces.iter().map(Bytes::len).sum::<usize>() > MAX_JOINED_BYTES {
        return stream::iter(pieces);
    }
    stream::iter(vec![with_guard(pieces.concat().into(), pieces)])
}

/// Executes the operations, and streams their outcomes in order, one per line.
fn execute_all(
    api: SharedApi,
    operations: Vec<ParsedOperation>,
    reservation: Reservation,
) -> impl Stream<Item = Bytes> + Send + 'static {
    let sequenced = assign_tickets(operations).into_iter().enumerate();
    let sent_count = Arc::new(AtomicUsize::new(0));
    let shared_count = Arc::clone(&sent_count);
    let lines = stream::iter(sequenced).map(move |(index, (operation, ticket))| {
        // Only the oldest operation may wait for a large memory grant. Otherwise, the buffered results of
        // later ones could hold the memory that it needs.
        let sent_count = Arc::clone(&shared_count);
        let is_next = Box::new(move || sent_count.load(Ordering::Relaxed) >= index);
        let line = api.execute(Some(is_next), move |api| {
            Box::pin(async move {
                let outcome = ticket.run_in_order(operation.execute(&api)).await;
                outcome.into_line(index, api.budget(), clock::now()).await
            })
        });
        async move {
            let (line, workspace) = line.await;
            workspace.finish(line.len());
            with_guard(line, workspace)
        }
    });
    lines.buffered(MAX_CONCURRENCY).inspect(move |_| {
        // Hold the memory reservation for the operations until the last outcome is sent.
        let _reservation = &reservation;
        sent_count.fetch_add(1, Ordering::Relaxed);
    })
}

/// Orders an operation after the previous one on the same object.
struct Ticket {
    predecessor: Option<oneshot::Receiver<()>>,
    /// Dropped when the operation is done, so that the next one can start.
    _done: oneshot::Sender<()>,
}

impl Ticket {
    /// Runs `work` once the earlier operations on the object are done.
    async fn run_in_order<T>(self, work: impl Future<Output = T>) -> T {
        if let Some(predecessor) = self.predecessor {
            // Nothing is ever sent on this channel. It signals completion by closing, so the error is
            // expected.
            let _ = predecessor.await;
        }
        work.await
    }
}

/// Gives each operation a ticket. An operation waits only for earlier ones, which [`StreamExt::buffered`] has
/// already started, so this can't deadlock.
fn assign_tickets(operations: Vec<ParsedOperation>) -> Vec<(ParsedOperation, Ticket)> {
    let mut last_by_key = HashMap::new();
    operations
        .into_iter()
        .map(|operation| {
            let (done_tx, done_rx) = oneshot::channel();
            let predecessor =
                operation.key().and_then(|key| last_by_key.insert(key.clone(), done_rx));
            (operation, Ticket { predecessor, _done: done_tx })
        })
        .collect()
}
