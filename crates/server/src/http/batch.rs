//! Many gets, puts and deletes in one request. Each has its own outcome, and the outcomes are in the
//! order of the request.
//!
//! A batch only transports operations; it is no transaction. Each operation is carried out as if it
//! had come alone. Operations run at the same time, except that those on one object keep their order.
//! If anything is malformed, the whole batch is refused before anything is written. So is a batch beyond a limit of requests. An operation that
//! is well-formed but impossible (too large, an impossible quorum, a context of another key) fails
//! alone.
//!
//! Outcomes are sent in order as they become ready. An operation starts at most [`SIDE_BY_SIDE`]
//! places ahead of the next outcome to send. So a batch holds few answers in memory, however much it
//! reads, and pauses when its client does. If the connection breaks, operations without an outcome
//! may or may not have been carried out.

mod form;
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

use self::form::Form;
use self::operation::Ordered;
use crate::access::Counts;
use crate::clock;
use crate::http::body::{self, Held};
use crate::http::front::Shared;
use crate::http::path::Target;
use crate::http::problem::{Answer, Problem, kind};
use crate::http::query::{OBJECT_PARAMS, QueryParams};
use crate::memory::{Reservation, keep_with};

pub(super) const MAX_OPERATIONS: usize = 1000;

/// How many operations of one batch run at the same time.
const SIDE_BY_SIDE: usize = 32;

/// `POST /v1/batch`.
pub(super) async fn answer(front: Shared, request: Request) -> Answer {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    let params = QueryParams::parse(Target::of(&request).query, OBJECT_PARAMS)?;
    let (parts, mut content) = request.into_parts();
    let (operations, part) = read(&front, &params, &parts.headers, &mut content).await?;
    front.admit(|| {
        let mut counts = Counts::new();
        for key in operations.iter().filter_map(Ordered::object) {
            *counts.entry(key.bucket().clone()).or_default() += 1;
        }
        counts
    })?;
    Ok(respond(front, operations, part, Form::answered(&parts.headers)))
}

/// The operations of a request, and the memory reserved for them.
async fn read(
    front: &Shared,
    params: &QueryParams,
    headers: &HeaderMap,
    content: &mut Body,
) -> Result<(Vec<Ordered>, Reservation), Problem> {
    // Errors in the request's own parameters are reported once, not for each operation.
    params.quorum()?;
    let Held { bytes, part } = body::batch(front, headers, content).await?;
    front.budget().spend(bytes.len()).await;
    let text = bytes.strip_prefix(body::BYTE_ORDER_MARK).unwrap_or(&bytes);
    let text = std::str::from_utf8(text).map_err(|error| {
        Problem::new(kind::BATCH_MALFORMED, format!("the batch is not UTF-8: {error}"))
    })?;
    let lines = Form::asked(headers).lines(text)?;
    let mut operations = Vec::with_capacity(lines.len());
    for (index, line) in lines.into_iter().enumerate() {
        let read = Ordered::read(front, params, line);
        operations.push(read.map_err(|problem| problem.with_member("index", index.into()))?);
    }
    Ok((operations, part))
}

fn respond(front: Shared, operations: Vec<Ordered>, part: Reservation, form: Form) -> Response {
    let outcomes = carried_out(front, operations, part);
    let body = Body::from_stream(form.framed(outcomes).map(Ok::<_, std::convert::Infallible>));
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(form.content_type()));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response
}

/// Carries out the operations. Returns their outcomes in order, each as a line.
fn carried_out(
    front: Shared,
    operations: Vec<Ordered>,
    part: Reservation,
) -> impl Stream<Item = Bytes> + Send + 'static {
    let ordered = in_order_of_objects(operations).into_iter().enumerate();
    let sent = Arc::new(AtomicUsize::new(0));
    let sent_before = Arc::clone(&sent);
    let lines = stream::iter(ordered).map(move |(index, (ordered, turn))| {
        // Only the oldest operation may take a turn. The lines of later ones would hold the memory that it needs.
        let sent = Arc::clone(&sent_before);
        let is_next = Box::new(move || sent.load(Ordering::Relaxed) >= index);
        let line = front.execute(Some(is_next), move |front| {
            Box::pin(async move {
                let outcome = turn.after(ordered.carry_out(&front)).await;
                outcome.line(index, front.budget(), clock::now()).await
            })
        });
        async move {
            let (line, workspace) = line.await;
            workspace.finish(line.len());
            keep_with(line, workspace)
        }
    });
    lines.buffered(SIDE_BY_SIDE).inspect(move |_| {
        // The operations' bytes, and the memory reserved for them, are held until the last outcome.
        let _held = &part;
        sent.fetch_add(1, Ordering::Relaxed);
    })
}

/// An operation's place among those on the same object.
struct Turn {
    before: Option<oneshot::Receiver<()>>,
    /// Dropped when the operation is done, so that the next one can start.
    _done: oneshot::Sender<()>,
}

impl Turn {
    /// Runs `work` once the earlier operations on the object are done.
    async fn after<T>(self, work: impl Future<Output = T>) -> T {
        if let Some(before) = self.before {
            // Nothing is ever sent here: this always ends with an error, when the sender is dropped.
            let _ = before.await;
        }
        work.await
    }
}

/// Gives each operation its turn. An operation waits only for earlier ones, which
/// [`StreamExt::buffered`] has started already, so none waits for ever.
fn in_order_of_objects(operations: Vec<Ordered>) -> Vec<(Ordered, Turn)> {
    let mut latest = HashMap::new();
    operations
        .into_iter()
        .map(|ordered| {
            let (done, next) = oneshot::channel();
            let before = ordered.object().and_then(|key| latest.insert(key.clone(), next));
            (ordered, Turn { before, _done: done })
        })
        .collect()
}
