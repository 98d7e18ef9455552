//! The two formats of a batch request and response: a single JSON document, or NDJSON.

use bytes::Bytes;
use futures_util::future::Either;
use futures_util::stream::{self, Stream, StreamExt};
use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};

use super::MAX_OPERATIONS;
use super::line::{self, Lines};
use crate::http::accept;
use crate::http::problem::{Problem, kind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchFormat {
    /// `{"operations": […]}` or just the list. The response is `{"results": […]}`.
    Json,
    /// One operation per line. The response has one outcome per line.
    Ndjson,
}

const NDJSON_MEDIA_TYPE: &str = "application/x-ndjson";

impl BatchFormat {
    /// The request's format: NDJSON if its content type says so, otherwise JSON.
    pub(super) fn for_request(headers: &HeaderMap) -> Self {
        let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type =
            content_type.and_then(|text| text.split(';').next()).unwrap_or_default().trim();
        let names = [NDJSON_MEDIA_TYPE, "application/ndjson", "application/jsonl"];
        let is_ndjson = names.iter().any(|name| media_type.eq_ignore_ascii_case(name));
        if is_ndjson { Self::Ndjson } else { Self::Json }
    }

    /// The response's format: the one that `Accept` prefers, or else the request's.
    pub(super) fn for_response(headers: &HeaderMap) -> Self {
        let request_format = Self::for_request(headers);
        if !headers.contains_key(ACCEPT) {
            return request_format;
        }
        let json = accept::preference(headers, "application", "json");
        let ndjson = accept::preference(headers, "application", "x-ndjson");
        match json.cmp(&ndjson) {
            std::cmp::Ordering::Greater => Self::Json,
            std::cmp::Ordering::Less => Self::Ndjson,
            std::cmp::Ordering::Equal => request_format,
        }
    }

    pub(super) const fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Ndjson => NDJSON_MEDIA_TYPE,
        }
    }

    /// Splits a document into unparsed operations.
    pub(super) fn split(self, text: &str) -> Result<Vec<&str>, Problem> {
        let Lines { lines, has_more } = match self {
            Self::Json => line::split_json(text)?,
            Self::Ndjson => line::split_ndjson(text),
        };
        if has_more {
            let detail = format!("the batch has more than {MAX_OPERATIONS} operations: split it");
            return Err(Problem::new(kind::BATCH_TOO_LARGE, detail));
        }
        Ok(lines)
    }

    /// Joins the JSON-encoded outcomes into a response body.
    pub(super) fn frame(
        self,
        outcomes: impl Stream<Item = Bytes> + Send + 'static,
    ) -> impl Stream<Item = Bytes> + Send + 'static {
        let text = |text: &'static str| Bytes::from_static(text.as_bytes());
        if self == Self::Ndjson {
            return Either::Left(
                outcomes.flat_map(move |outcome| stream::iter([outcome, text("\n")])),
            );
        }
        let items = outcomes.enumerate().flat_map(move |(index, outcome)| {
            let separator = if index == 0 { "\n" } else { ",\n" };
            stream::iter([text(separator), outcome])
        });
        let prefix = stream::iter([text("{\"results\":[")]);
        Either::Right(prefix.chain(items).chain(stream::iter([text("\n]}\n")])))
    }
}

#[cfg(test)]
mod tests;
