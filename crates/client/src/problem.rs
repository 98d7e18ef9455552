//! Errors as servers report them: RFC 9457 problem documents.

use std::fmt;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use serde::Deserialize;

use crate::outcome::{Effect, Outcome};

/// A problem that a server reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The HTTP status.
    pub status: u16,
    /// The last segment of the problem's `type` URI, such as `context-invalid`. Empty if the response has no
    /// `type`.
    pub slug: String,
    /// A short summary of the problem type.
    pub title: String,
    /// A description of this occurrence, often with a remedy.
    pub detail: String,
    /// The outcome, if the request was a write.
    pub outcome: Outcome,
    /// How long the server asks clients to wait before the next attempt.
    pub retry_after: Option<Duration>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Document {
    r#type: String,
    title: String,
    detail: String,
    outcome: Option<String>,
}

impl Problem {
    /// Parses an error response. If it isn't a problem document, its text becomes the detail.
    pub(crate) fn from_response(
        status: StatusCode,
        headers: &HeaderMap,
        body: &[u8],
        effect: Effect,
    ) -> Self {
        let document: Document = serde_json::from_slice(body).unwrap_or_else(|_| Document {
            // Keep a proxy's gateway error page, since it explains the failure.
            detail: if body.trim_ascii_start().starts_with(b"<")
                && !matches!(status.as_u16(), 502..=504)
            {
                "the answer is a web page: is this the HTTP address of a Stator node?".to_owned()
            } else {
                String::from_utf8_lossy(&body[..body.len().min(300)]).trim().to_owned()
            },
            ..Document::default()
        });
        let outcome = match document.outcome.as_deref() {
            Some("refused") => Outcome::Refused,
            Some("indeterminate") => Outcome::Indeterminate,
            _ => outcome_for_status(status, headers, effect),
        };
        let reason = status.canonical_reason().unwrap_or("unknown status");
        Self {
            status: status.as_u16(),
            slug: document.r#type.rsplit('/').next().unwrap_or_default().to_owned(),
            title: if document.title.is_empty() { reason.to_owned() } else { document.title },
            detail: document.detail,
            outcome,
            retry_after: retry_after(headers),
        }
    }

    /// Whether the object has reached its bucket's sibling limit. Retries will fail until the siblings are
    /// merged.
    pub(crate) fn needs_merge(&self) -> bool {
        self.slug == "too-many-siblings"
    }

    /// Whether a counter has no room for another id, or a nested collection for another member.
    pub(crate) fn is_full(&self) -> bool {
        self.slug == "too-many-entries"
    }

    /// Suggests a next step, unless the problem's detail already includes one.
    pub(crate) fn advice(&self) -> Option<String> {
        let advice = match (self.status, self.slug.as_str()) {
            (_, "context-invalid") => "get the object again and use its new context".to_owned(),
            (_, "too-many-siblings") => {
                "get the object, merge its siblings, and put the result with the context of that \
                 get"
                .to_owned()
            }
            // Only cluster and bucket changes return this problem.
            (_, "unreachable") => {
                "see which members are down with `stator cluster status`: changes require a \
                 majority of them"
                    .to_owned()
            }
            (_, "not-signed-in") => "name a user with --user or STATOR_USER and its password in \
                 STATOR_PASSWORD, or set STATOR_TOKEN; operators can set STATOR_SECRET"
                .to_owned(),
            (_, "wrong-password") => "check STATOR_USER and STATOR_PASSWORD, or STATOR_TOKEN, or \
                 the operator's STATOR_SECRET; administrators see all users with `stator user list`"
                .to_owned(),
            (503 | 429, _) => match self.retry_after {
                Some(wait) => format!("try again in {} s, or ask another node", wait.as_secs()),
                None => "try again shortly, or ask another node".to_owned(),
            },
            (504, _) if self.outcome == Outcome::Indeterminate => {
                "read the object to see whether the write succeeded; if not, write again with the \
                 context of that read. With region_confirms, write again in any case"
                    .to_owned()
            }
            (504, _) => "try again in a few seconds, or ask another node".to_owned(),
            (413, _) => "store less in one object, or raise the server's limit".to_owned(),
            (409, "stale-version") => {
                "run `stator cluster plan` and commit the version that it shows".to_owned()
            }
            _ => return None,
        };
        Some(advice)
    }
}

/// Infers the outcome from the status. The API guarantees that nothing was written after a 4xx, 501 or 503.
/// But a proxy may also respond with 503 after it has forwarded the request.
pub(crate) fn outcome_for_status(
    status: StatusCode,
    headers: &HeaderMap,
    effect: Effect,
) -> Outcome {
    // A node that rejects a connection sends no id.
    let is_from_node = headers.contains_key("stator-request-id") || retry_after(headers).is_some();
    let is_refused = status.is_client_error()
        || status == StatusCode::NOT_IMPLEMENTED
        || status == StatusCode::SERVICE_UNAVAILABLE && is_from_node;
    if is_refused || effect == Effect::Read { Outcome::Refused } else { Outcome::Indeterminate }
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(http::header::RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds))
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = if self.detail.is_empty() { &self.title } else { &self.detail };
        write!(f, "{text} ({}", self.status)?;
        if !self.slug.is_empty() {
            write!(f, " {}", self.slug)?;
        }
        f.write_str(")")
    }
}

impl std::error::Error for Problem {}

#[cfg(test)]
mod tests;
