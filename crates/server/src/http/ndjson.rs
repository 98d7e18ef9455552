//! Streams a long response as lines of JSON.
//!
//! A slow client applies backpressure. On failure, the last line is a problem document and the connection is
//! aborted, so that no client mistakes a partial response for a complete one.
//!
//! A proxy may turn an aborted connection into a clean end of stream, so a client can request an end mark: a
//! final line that is only sent if the response is complete. The mark is requested with a header, because
//! older nodes ignore unknown headers but reject unknown query parameters.
//!
//! HTTP/1.0 has no chunks, so there an aborted stream looks like a complete one. Without an end mark, its client gets
//! the whole response with its length, or a refusal.

use std::io;

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::{BodyExt, LengthLimitError, Limited};

use crate::http::json;
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::request_headers::RareHeaders;

const MEDIA_TYPE: &str = "application/x-ndjson";
/// Requests the end mark, or confirms in a response that it will be sent.
const END_MARK: HeaderName = HeaderName::from_static("stator-end-mark");
const END_LINE: &[u8] = b"{\"end\":true}\n";

/// The longest response that is collected for a client of HTTP/1.0.
const MAX_COLLECTED_BYTES: usize = 1 << 20;

/// Marks a response whose client can tell only from the end of the stream that it has all lines.
#[derive(Clone, Copy)]
struct EndsWithStream;

/// A producer of streamed lines.
pub(super) trait Source: Send + 'static {
    const INTENT: Intent;

    fn is_done(&self) -> bool;

    /// Performs the next step and returns its lines, if any.
    fn step(&mut self) -> impl Future<Output = Result<Bytes, Problem>> + Send;
}

enum State<S> {
    Running(Box<S>),
    Failed,
}

/// Streams `source`. The first step runs before the status is sent, so that an immediate failure gets an
/// ordinary error response.
pub(super) async fn respond<S: Source>(mut source: S) -> HandlerResult {
    let first = Some(source.step().await?).filter(|lines| !lines.is_empty());
    let rest = stream::unfold(State::Running(Box::new(source)), next);
    let mut response = Response::new(Body::from_stream(stream::iter(first.map(Ok)).chain(rest)));
    if S::INTENT == Intent::Read {
        response.extensions_mut().insert(EndsWithStream);
    }
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}

async fn next<S: Source>(state: State<S>) -> Option<(io::Result<Bytes>, State<S>)> {
    let State::Running(mut source) = state else {
        // Let the error line be flushed before the connection is aborted.
        tokio::task::yield_now().await;
        return Some((Err(io::Error::other("the response could not continue")), state));
    };
    while !source.is_done() {
        match source.step().await {
            Ok(lines) if lines.is_empty() => {}
            Ok(lines) => return Some((Ok(lines), State::Running(source))),
            Err(problem) => {
                return Some((Ok(line(&problem.document(S::INTENT)).into()), State::Failed));
            }
        }
    }
    None
}

pub(super) fn wants_end_mark(headers: &HeaderMap) -> bool {
    headers.find(&END_MARK).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

/// Appends the end mark to an NDJSON response. A failing body is aborted before the mark.
pub(super) fn with_end_mark(mut response: Response) -> Response {
    let is_ndjson = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == MEDIA_TYPE);
    // Leave stored NDJSON values unchanged. Unlike streams, they have a known length.
    if !is_ndjson || response.body().size_hint().exact().is_some() {
        return response;
    }
    response.headers_mut().insert(END_MARK, HeaderValue::from_static("true"));
    let end = stream::iter([Ok(Bytes::from_static(END_LINE))]);
    response.map(|body| Body::from_stream(body.into_data_stream().chain(end)))
}

/// Gives a streamed listing a length, for a client of HTTP/1.0.
pub(super) async fn with_length(response: Response) -> HandlerResult {
    if response.extensions().get::<EndsWithStream>().is_none() {
        return Ok(response);
    }
    let (parts, body) = response.into_parts();
    match Limited::new(body, MAX_COLLECTED_BYTES).collect().await {
        Ok(collected) => Ok(Response::from_parts(parts, collected.to_bytes().into())),
        Err(error) if error.is::<LengthLimitError>() => {
            let detail = "over HTTP/1.0, a listing of more than 1 MiB would look complete even if it broke off: use \
                          HTTP/1.1 (in nginx, set `proxy_http_version 1.1`), a smaller `limit`, or `Stator-End-Mark: true`";
            Err(Problem::new(kind::HTTP_VERSION, detail))
        }
        Err(_) => Err(Problem::new(kind::OVERLOADED, "the listing broke off: try again")),
    }
}

pub(super) fn line(document: &impl serde::Serialize) -> Vec<u8> {
    let mut line = json::to_vec(document);
    line.push(b'\n');
    line
}
