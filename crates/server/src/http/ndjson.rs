//! Streams a long response as lines of JSON.
//!
//! Nothing is read while the client is slow. If the work can't continue, the last line is a problem document and the
//! connection is cut, so that no client takes a part for the whole.
//!
//! A proxy may turn a cut connection into a proper end. So a client can ask for an end mark, a last line that only a
//! complete response has. It asks with a header, which older nodes ignore; they would refuse a query parameter.

use std::io;

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::http::json;
use crate::http::problem::{Answer, Intent, Problem};

const MEDIA_TYPE: &str = "application/x-ndjson";
/// Asks for the end mark in a request, and promises it in a response.
const END_MARK: HeaderName = HeaderName::from_static("stator-end-mark");
const END_LINE: &[u8] = b"{\"end\":true}\n";

/// Work whose results are streamed.
pub(super) trait Source: Send + 'static {
    const INTENT: Intent;

    fn is_done(&self) -> bool;

    /// Does the next piece of work, and returns its lines, if any.
    fn step(&mut self) -> impl Future<Output = Result<Bytes, Problem>> + Send;
}

enum State<S> {
    Running(Box<S>),
    Failed,
}

/// The first step comes before the status, so that a request that can't begin gets an ordinary error.
pub(super) async fn respond<S: Source>(mut source: S) -> Answer {
    let first = Some(source.step().await?).filter(|lines| !lines.is_empty());
    let rest = stream::unfold(State::Running(Box::new(source)), next);
    let mut response = Response::new(Body::from_stream(stream::iter(first.map(Ok)).chain(rest)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}

async fn next<S: Source>(state: State<S>) -> Option<(io::Result<Bytes>, State<S>)> {
    let State::Running(mut source) = state else {
        // The line with the problem must leave before the connection is cut.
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
    headers.get(END_MARK).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

/// Appends the end mark to a response in NDJSON. A body that fails is cut before it.
pub(super) fn with_end_mark(mut response: Response) -> Response {
    let is_ndjson = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == MEDIA_TYPE);
    // A stored value may have this type too, but its length is known.
    if !is_ndjson || response.body().size_hint().exact().is_some() {
        return response;
    }
    response.headers_mut().insert(END_MARK, HeaderValue::from_static("true"));
    let end = stream::iter([Ok(Bytes::from_static(END_LINE))]);
    response.map(|body| Body::from_stream(body.into_data_stream().chain(end)))
}

pub(super) fn line(document: &impl serde::Serialize) -> Vec<u8> {
    let mut line = json::text(document);
    line.push(b'\n');
    line
}
