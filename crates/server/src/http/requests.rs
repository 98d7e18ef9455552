//! Assigns request ids, counts responses by status, and logs server errors.
//!
//! A client may supply a well-formed id (`X-Request-Id`, or the trace id of a `traceparent`); otherwise the
//! node assigns one. The id appears in the `Stator-Request-Id` response header, as `request_id` in problem
//! documents, and in the request's log lines.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use stator_node::{LogLimit, RequestTag};

use crate::http::problem::{HandlerResult, Intent};
use crate::http::request_headers::RareHeaders;

const REQUEST_ID: HeaderName = HeaderName::from_static("stator-request-id");
const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// The rate limit for logging failed requests.
const MAX_LOGS_PER_SECOND: u32 = 10;

/// Request ids and response counters.
#[derive(Debug)]
pub(super) struct RequestTracker {
    next_id: AtomicU64,
    responses: [AtomicU64; 5],
    log_limit: LogLimit,
}

impl RequestTracker {
    /// Ids start at `first_id`, which must differ between nodes and between restarts.
    pub(super) fn new(first_id: u64) -> Self {
        Self {
            next_id: AtomicU64::new(first_id),
            responses: Default::default(),
            log_limit: LogLimit::new(MAX_LOGS_PER_SECOND),
        }
    }

    pub(super) fn tag(&self, headers: &HeaderMap) -> RequestTag {
        let from_client =
            headers.find(&X_REQUEST_ID).map(HeaderValue::as_bytes).and_then(RequestTag::parse);
        let from_trace = || headers.find(&TRACEPARENT).and_then(|value| trace_id(value.as_bytes()));
        let generate = || RequestTag::from_u64(self.next_id.fetch_add(1, Ordering::Relaxed));
        let tag = from_client.or_else(from_trace).unwrap_or_else(generate);
        #[cfg(feature = "otlp")]
        let tag = tag.with_parent(
            headers
                .find(&TRACEPARENT)
                .and_then(|value| stator_node::TraceParent::parse(value.as_bytes())),
        );
        tag
    }

    /// Adds the request id to the response, counts it, and logs server errors.
    pub(super) fn finish(
        &self,
        tag: &RequestTag,
        method: &Method,
        result: HandlerResult,
    ) -> Response {
        let intent = Intent::from_method(method);
        let mut response = result.unwrap_or_else(|problem| {
            if problem.is_server_error() {
                self.log(*tag, method, problem.detail());
            }
            problem.into_response(intent, *tag)
        });
        let id = HeaderValue::from_bytes(tag.as_bytes()).expect("a tag is plain ASCII");
        response.headers_mut().insert(REQUEST_ID, id);
        self.count(response.status());
        response
    }

    /// Response counts by status class.
    pub(super) fn responses(&self) -> [u64; 5] {
        std::array::from_fn(|class| self.responses[class].load(Ordering::Relaxed))
    }

    fn count(&self, status: StatusCode) {
        let class = usize::from(status.as_u16() / 100).saturating_sub(1);
        if let Some(count) = self.responses.get(class) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn log(&self, tag: RequestTag, method: &Method, detail: &str) {
        let Some(left_out) = self.log_limit.try_acquire(Instant::now()) else { return };
        tracing::warn!(request_id = tag.as_str(), %method, detail, left_out, "request failed");
    }
}

/// Extracts the trace id from a `traceparent` header (W3C Trace Context). The id is the second field and must
/// not be all zeros.
fn trace_id(value: &[u8]) -> Option<RequestTag> {
    let id = value.split(|byte| *byte == b'-').nth(1)?;
    let is_valid = id.len() == 32
        && id.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        && id.iter().any(|byte| *byte != b'0');
    is_valid.then(|| RequestTag::parse(id)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_valid_trace_ids() {
        let parse = |text: &str| trace_id(text.as_bytes()).map(|tag| tag.as_str().to_owned());
        let good = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        assert_eq!(parse(good).as_deref(), Some("0af7651916cd43dd8448eb211c80319c"));
        let zeros = format!("00-{}-b7ad6b7169203331-01", "0".repeat(32));
        for bad in [zeros.as_str(), "", "00", "00-0af7", "00-0AF7651916CD43DD8448EB211C80319C-1-1"]
        {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
