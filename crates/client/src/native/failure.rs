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
    /// Nowhere, because the request is invalid or its outcome is unknown.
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
                RequestError::NotEnoughReplicas { .. }
                | RequestError::NotEnoughRegions { .. }
                | RequestError::ReadTimeout { .. } => Self::Once,
                RequestError::Damaged(_) if matches!(effect, Effect::Read) => Self::Once,
                _ => Self::Never,
            },
            _ => Self::Never,
        }
    }
}

/// A problem type of the HTTP API.
#[derive(Clone, Copy)]
pub(super) struct ProblemKind {
    status: u16,
    slug: &'static str,
    title: &'static str,
}

pub(super) const fn kind(status: u16, slug: &'static str, title: &'static str) -> ProblemKind {
    ProblemKind { status, slug, title }
}

/// Converts a node's error to the HTTP API's status and slug, so that callers need not know which protocol
/// was used.
pub(super) fn client_error(error: &CallError, effect: Effect) -> ClientError {
    let outcome = match error {
        CallError::Request(error) if error.outcome() == CoreOutcome::Indeterminate => {
            effect.unacked_outcome()
        }
        _ => Outcome::Refused,
    };
    problem(call_kind(error, effect), error.to_string(), outcome)
}

/// The error for a request that fails local validation. Nothing was sent.
pub(super) fn refused(kind: ProblemKind, detail: String) -> ClientError {
    problem(kind, detail, Outcome::Refused)
}

fn problem(kind: ProblemKind, detail: String, outcome: Outcome) -> ClientError {
    ClientError::Problem(Box::new(Problem {
        status: kind.status,
        slug: kind.slug.to_owned(),
        title: kind.title.to_owned(),
        detail,
        outcome,
        retry_after: None,
    }))
}

const fn call_kind(error: &CallError, effect: Effect) -> ProblemKind {
    match error {
        CallError::Request(error) => request_kind(error, effect),
        CallError::TooLarge { part: OversizedPart::Key, .. } => {
            kind(413, "key-too-large", "The key is too long")
        }
        CallError::TooLarge { part: OversizedPart::Metadata, .. } => {
            kind(431, "metadata-too-large", "The metadata is too large")
        }
        CallError::TooLarge { .. } => kind(413, "object-too-large", "The object is too large"),
        CallError::Denied { reason: Denial::SignIn, .. } => {
            kind(401, "not-signed-in", "Sign in first")
        }
        CallError::Denied { reason: Denial::NoPermission, .. } => {
            kind(403, "no-right", "The user has no right to do this")
        }
        CallError::Denied { reason: Denial::Limit, .. } => {
            kind(429, "too-fast", "Too many requests a second")
        }
        CallError::Behind => {
            kind(503, "behind", "The replicas are behind what this session has seen")
        }
        CallError::Unsupported { .. } => kind(501, "not-built", "Not supported"),
        _ => kind(503, "refused", "Refused"),
    }
}

const fn request_kind(error: &RequestError, effect: Effect) -> ProblemKind {
    match error {
        RequestError::Context(_) => kind(400, "context-invalid", "The context is invalid"),
        RequestError::Quorum(_) => kind(422, "impossible-quorum", "Impossible quorum"),
        RequestError::NotEnoughReplicas { .. } | RequestError::NotEnoughRegions { .. } => {
            kind(503, "not-enough-replicas", "Not enough healthy replicas")
        }
        RequestError::TooManySiblings { .. } => kind(429, "too-many-siblings", "Too many siblings"),
        RequestError::Overloaded => kind(503, "overloaded", "Overloaded"),
        RequestError::Moving { .. } => {
            kind(503, "moving", "The partition is about to change owners")
        }
        RequestError::NotMember => kind(503, "not-member", "Not a member of a cluster"),
        RequestError::Expired | RequestError::Stalled => {
            kind(503, "expired", "The deadline passed before the request started")
        }
        RequestError::Indeterminate { .. } => {
            kind(504, "indeterminate", "The write may or may not appear")
        }
        RequestError::ReadTimeout { .. } => match effect {
            Effect::Write => {
                kind(503, "read-timeout", "Too few replicas could be read before the write")
            }
            Effect::Read => kind(504, "read-timeout", "Too few replicas answered"),
        },
        RequestError::Damaged(_) => kind(503, "damaged", "The object can't be read here"),
        RequestError::Changed { .. } => kind(412, "condition-failed", "The object has changed"),
        RequestError::MajorityOnly => kind(400, "query-invalid", "Invalid query parameter"),
        _ => kind(503, "refused", "Refused"),
    }
}

#[cfg(test)]
mod tests;
