//! All errors of the HTTP API, as RFC 9457 problem documents.
//!
//! A failed write reports its outcome: `refused` (no replica has it or ever will) or `indeterminate` (it may
//! appear later). An indeterminate write is never reported as refused (rule 9, three outcomes): every 4xx and
//! 503 means that nothing was written, and an unknown outcome is a 504.

pub(super) mod kind;
mod mapping;

pub(super) use kind::Kind;
pub(super) use mapping::auth_schemes;

use axum::body::Body;
use axum::response::Response;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use serde::Serialize;
use serde_json::{Map, Value};
use stator_core::protocol::request::Outcome;
use stator_node::RequestTag;

use crate::http::json;

/// The result of a route handler.
pub(super) type HandlerResult = Result<Response, Problem>;

/// The prefix of problem type URIs. They are identifiers only and don't resolve.
const TYPE_PREFIX: &str = "https://stator.invalid/problems/";

/// Whether a request reads or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    Read,
    Write,
}

impl Intent {
    /// Classifies safe HTTP methods as reads and all others as writes.
    pub(super) fn from_method(method: &Method) -> Self {
        if method.is_safe() { Self::Read } else { Self::Write }
    }
}

/// A problem document (RFC 9457).
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Problem))]
pub(super) struct Document {
    /// The kind of problem. This is only a name; nothing is served there.
    pub(super) r#type: String,
    /// The title of the kind.
    title: &'static str,
    /// The status of the response.
    status: u16,
    /// What happened this time, and what to do about it.
    pub(super) detail: String,
    /// On a write: `refused` (nothing was written; safe to retry) or `indeterminate` (it may appear
    /// later).
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    /// The id of the request, as in `Stator-Request-Id`; missing in a document within another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<String>,
    /// Further members of some kinds, such as the `version` of the current plan, or the `index` of a
    /// malformed operation in a batch.
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schema(additional_properties))]
    members: Map<String, Value>,
}

/// An API error.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    kind: Kind,
    detail: String,
    outcome: Outcome,
    members: Map<String, Value>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Problem {
    /// Creates a problem. `detail` describes this occurrence and how to fix it.
    pub(super) fn new(kind: Kind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
            outcome: Outcome::Refused,
            members: Map::new(),
            headers: Vec::new(),
        }
    }

    /// The error for a known path that does not allow the method.
    pub(super) fn method_not_allowed(method: &Method, allowed: &'static str) -> Self {
        let detail = format!("{method} is not allowed here: this path allows {allowed}");
        Self::new(kind::METHOD_NOT_ALLOWED, detail)
            .with_header(ALLOW, HeaderValue::from_static(allowed))
    }

    /// Rejects all methods except `GET` and `HEAD`.
    pub(super) fn require_read(method: &Method) -> Result<(), Self> {
        match *method {
            Method::GET | Method::HEAD => Ok(()),
            _ => Err(Self::method_not_allowed(method, "GET, HEAD")),
        }
    }

    /// The error for a response of the wrong type from the node. This is always a bug.
    pub(super) fn unexpected_response(intent: Intent) -> Self {
        let detail = "the node answered a different request: this is a bug, please report it";
        let problem = Self::new(kind::INTERNAL, detail);
        match intent {
            Intent::Read => problem,
            Intent::Write => problem.with_outcome(Outcome::Indeterminate),
        }
    }

    pub(super) fn with_outcome(mut self, outcome: Outcome) -> Self {
        self.outcome = outcome;
        self
    }

    pub(super) fn with_member(mut self, name: &str, value: Value) -> Self {
        self.members.insert(name.to_owned(), value);
        self
    }

    pub(super) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    pub(super) fn status(&self) -> u16 {
        self.kind.status
    }

    /// The title of the problem's kind.
    pub(super) fn title(&self) -> &'static str {
        self.kind.title
    }

    /// A description of this occurrence and how to fix it.
    pub(super) fn detail(&self) -> &str {
        &self.detail
    }

    /// The outcome of the failed write.
    pub(super) fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// Whether the node is at fault rather than the request.
    pub(super) fn is_server_error(&self) -> bool {
        self.kind.status >= 500 && self.kind != kind::UNSUPPORTED
    }

    /// Builds the problem document. The outcome is only included for writes.
    pub(super) fn document(&self, intent: Intent) -> Document {
        let outcome = match self.outcome {
            Outcome::Refused => "refused",
            Outcome::Indeterminate => "indeterminate",
        };
        Document {
            r#type: format!("{TYPE_PREFIX}{}", self.kind.slug),
            title: self.kind.title,
            status: self.kind.status,
            detail: self.detail.clone(),
            outcome: (intent == Intent::Write).then_some(outcome),
            request_id: None,
            members: self.members.clone(),
        }
    }

    /// Like [`Self::document`], but includes the request id.
    pub(super) fn document_with_id(&self, intent: Intent, tag: RequestTag) -> Document {
        Document { request_id: Some(tag.to_string()), ..self.document(intent) }
    }

    /// Converts the problem into an HTTP response.
    pub(super) fn into_response(self, intent: Intent, tag: RequestTag) -> Response {
        let mut response =
            Response::new(Body::from(json::to_vec(&self.document_with_id(intent, tag))));
        let status = StatusCode::from_u16(self.kind.status);
        *response.status_mut() = status.expect("problem kinds have valid status codes");
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        match self.kind.status {
            503 => headers.insert(RETRY_AFTER, HeaderValue::from_static("1")),
            401 => headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
            _ => None,
        };
        for (name, value) in self.headers {
            headers.insert(name, value);
        }
        response
    }
}
