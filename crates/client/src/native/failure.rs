//! Converts node errors to the same types as HTTP errors, and decides whether to retry on another node.

use stator_core::protocol::request::Outcome as CoreOutcome;
use stator_core::protocol::request::RequestError;
use stator_wire::client::{CallError, Denial, OversizedPart};

use crate::error::ClientError;
use crate::outcome::{Effect, Outcome};
use crate::problem::Problem;

/// Where a failed call can be retried safely and usefully.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// On another node, and on all nodes again after a backoff.
    Anywhere,
    /// On one other node, which may reach more of the cluster.
    Once,
    /// The request is invalid, or its outcome is unknown.
    Never,
}

impl Retry {
    /// Where to retry a call that ended with this error.
    pub(super) const fn for_error(error: &CallError, effect: Effect) -> Self {
        match error {
            CallError::Behind | CallError::Unsupported { .. } => Self::Anywhere,
            CallError::Request(error) => match error {
                RequestError::Overloaded
                | RequestError::NotMember
                | RequestError::Expired
                | RequestError::Moving { .. }
                | RequestError::DiskReserve => Self::Anywhere,
                RequestError::NotEnoughReplicas { .. } | RequestError::ReadTimeout { .. } => {
                    Self::Once
                }
                RequestError::Damaged(_) if matches!(effect, Effect::Read) => Self::Once,
                _ => Self::Never,
            },
            _ => Self::Never,
        }
    }
}

/// Converts a node's error to the HTTP API's status and slug, so that callers need not know which protocol
/// was used.
pub(super) fn client_error(error: &CallError, effect: Effect) -> ClientError {
    let (status, slug, title) = kind(error, effect);
    let outcome = match error {
        CallError::Request(error) if error.outcome() == CoreOutcome::Indeterminate => {
            effect.unacked_outcome()
        }
        _ => Outcome::Refused,
    };
    problem((status, slug, title), error.to_string(), outcome)
}

/// The error for a request that fails local validation. Nothing was sent.
pub(super) fn refused(kind: (u16, &str, &str), detail: String) -> ClientError {
    problem(kind, detail, Outcome::Refused)
}

fn problem(
    (status, slug, title): (u16, &str, &str),
    detail: String,
    outcome: Outcome,
) -> ClientError {
    let (slug, title) = (slug.to_owned(), title.to_owned());
    ClientError::Problem(Box::new(Problem {
        status,
        slug,
        title,
        detail,
        outcome,
        retry_after: None,
    }))
}

const fn kind(error: &CallError, effect: Effect) -> (u16, &'static str, &'static str) {
    match error {
        CallError::Request(error) => request_kind(error, effect),
        CallError::TooLarge { part: OversizedPart::Key, .. } => {
            (413, "key-too-large", "The key is too long")
        }
        CallError::TooLarge { part: OversizedPart::Metadata, .. } => {
            (431, "metadata-too-large", "The metadata is too large")
        }
        CallError::TooLarge { .. } => (413, "object-too-large", "The object is too large"),
        CallError::Denied { reason: Denial::SignIn, .. } => (401, "not-signed-in", "Sign in first"),
        CallError::Denied { reason: Denial::NoPermission, .. } => {
            (403, "no-right", "The user has no right to do this")
        }
        CallError::Denied { reason: Denial::Limit, .. } => {
            (429, "too-fast", "Too many requests a second")
        }
        CallError::Behind => (503, "behind", "The replicas are behind what this session has seen"),
        CallError::Unsupported { .. } => (501, "not-built", "Not supported"),
        _ => (503, "refused", "Refused"),
    }
}

const fn request_kind(error: &RequestError, effect: Effect) -> (u16, &'static str, &'static str) {
    match error {
        RequestError::Context(_) => (400, "context-invalid", "The context is invalid"),
        RequestError::Quorum(_) => (422, "impossible-quorum", "Impossible quorum"),
        RequestError::NotEnoughReplicas { .. } => {
            (503, "not-enough-replicas", "Not enough healthy replicas")
        }
        RequestError::TooManySiblings { .. } => (429, "too-many-siblings", "Too many siblings"),
        RequestError::Overloaded => (503, "overloaded", "Overloaded"),
        RequestError::Moving { .. } => (503, "moving", "The partition is about to change owners"),
        RequestError::NotMember => (503, "not-member", "Not a member of a cluster"),
        RequestError::Expired => (503, "expired", "The deadline passed before the request started"),
        RequestError::Indeterminate { .. } => {
            (504, "indeterminate", "The write may or may not appear")
        }
        RequestError::ReadTimeout { .. } => match effect {
            Effect::Write => {
                (503, "read-timeout", "Too few replicas could be read before the write")
            }
            Effect::Read => (504, "read-timeout", "Too few replicas answered"),
        },
        RequestError::Damaged(_) => (503, "damaged", "The object can't be read here"),
        RequestError::Changed { .. } => (412, "condition-failed", "The object has changed"),
        RequestError::MajorityOnly => (400, "query-invalid", "Invalid query parameter"),
        _ => (503, "refused", "Refused"),
    }
}

#[cfg(test)]
mod tests;
