//! Why an object wasn't stored, and whether that ends the command.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use stator_client::{ClientError, Outcome};
use stator_core::quote::shell_word;

use crate::failure::Failure;

pub enum StoreError {
    Failed {
        reason: String,
        outcome: Outcome,
    },
    /// The user lacks permission. This isn't fatal, since permissions can differ by key prefix.
    Denied(String),
    TooLarge(String),
    /// The object is another writer's.
    Conflict(String),
    /// The object was not sent, since its bucket is full or the command has stopped. That is reported once.
    NotSent,
    /// An error that affects all objects and aborts the command.
    Fatal(Failure),
}

impl StoreError {
    pub const fn refused(reason: String) -> Self {
        Self::Failed { reason, outcome: Outcome::Refused }
    }

    pub fn panicked() -> Self {
        Self::refused("it triggers a bug in Stator: please report it".to_owned())
    }

    /// What to say about the object, if anything.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Failed { reason, .. }
            | Self::Denied(reason)
            | Self::TooLarge(reason)
            | Self::Conflict(reason) => Some(reason),
            Self::NotSent | Self::Fatal(_) => None,
        }
    }
}

/// For a step that all objects depend on.
impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Fatal(failure) => failure,
            other => Self::new(other.reason().unwrap_or("the command has stopped")),
        }
    }
}

/// Whether a command writes to one bucket or several.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Buckets {
    One,
    /// A full bucket doesn't end the import.
    Several,
}

/// Decides whether an error affects one object, its bucket or all of them.
pub(crate) struct Triage {
    /// The command's name in messages.
    command: &'static str,
    buckets: Buckets,
    /// The buckets that have reached their `max_bytes`.
    full_buckets: RefCell<BTreeSet<Bytes>>,
}

impl Triage {
    pub(crate) fn new(command: &'static str, buckets: Buckets) -> Self {
        Self { command, buckets, full_buckets: RefCell::default() }
    }

    pub(super) fn is_full(&self, bucket: &Bytes) -> bool {
        self.full_buckets.borrow().contains(bucket)
    }

    pub(crate) fn classify(&self, bucket: &Bytes, error: ClientError) -> StoreError {
        if let Some(advice) = self.advice_if_fatal(bucket, &error) {
            let failure = Failure::new(format!("the {} has stopped: {error}", self.command));
            return StoreError::Fatal(failure.with_advice(advice));
        }
        match error {
            ClientError::NotSent => StoreError::NotSent,
            error if has_slug(&error, "bucket-full") => {
                if !self.full_buckets.borrow_mut().insert(bucket.clone()) {
                    return StoreError::NotSent;
                }
                let advice = bucket_full_advice(bucket);
                StoreError::refused(format!("{error}; its other objects are left out: {advice}"))
            }
            error if is_denied(&error) => StoreError::Denied(error.to_string()),
            error if has_slug(&error, "object-too-large") => {
                StoreError::TooLarge(error.to_string())
            }
            // The HTTP library rejects oversized headers itself, without an explanation.
            ClientError::Problem(problem) if problem.status == 431 => StoreError::refused(
                "its metadata has too many entries or more than 16 KiB: move it into the value"
                    .to_owned(),
            ),
            error => StoreError::Failed { reason: error.to_string(), outcome: error.outcome() },
        }
    }

    fn advice_if_fatal(&self, bucket: &[u8], error: &ClientError) -> Option<String> {
        let retry =
            format!("run the same {} again: objects already stored are skipped", self.command);
        match error {
            // The node was unreachable, or a read timed out, on every attempt.
            ClientError::Unreachable { .. }
            | ClientError::TimedOut { outcome: Outcome::Refused, .. } => Some(retry),
            ClientError::Problem(problem) if problem.status == 401 => error.advice(),
            _ if has_slug(error, "foreign-host") => Some(retry),
            _ if self.buckets == Buckets::Several => None,
            _ if has_slug(error, "bucket-full") => {
                Some(format!("{}, and {retry}", bucket_full_advice(bucket)))
            }
            _ if has_slug(error, "database-strong") => {
                Some(format!("name the bucket {}", shell_word([b"strong.", bucket].concat())))
            }
            _ => None,
        }
    }
}

pub(crate) fn is_denied(error: &ClientError) -> bool {
    has_slug(error, "no-right")
}

fn has_slug(error: &ClientError, slug: &str) -> bool {
    matches!(error, ClientError::Problem(problem) if problem.slug == slug)
}

fn bucket_full_advice(bucket: &[u8]) -> String {
    let bucket = shell_word(bucket);
    format!("delete objects or raise the limit with `stator bucket set {bucket} max_bytes=SIZE`")
}
