//! Stores the objects of an import, unless they are already up to date, and judges the errors.

mod totals;

use std::collections::BTreeSet;

use bytes::Bytes;
use stator_client::{ClientError, ObjectName, Outcome, StoredValue};
use stator_core::quote::shell_word;
use tokio::sync::Mutex;

pub use self::totals::Totals;
use crate::cluster::Remote;
use crate::failure::Failure;
use crate::writer::{Marking, NewValues, Writer};

/// The outcome of storing an object.
pub enum StoreOutcome {
    Put {
        bytes: u64,
        /// Whether older siblings were dropped because the bucket keeps only one value.
        newest_only: bool,
    },
    Skipped,
    Expired,
}

pub enum StoreError {
    Failed {
        reason: String,
        outcome: Outcome,
    },
    /// The user lacks permission. This isn't fatal, since permissions can differ by key prefix.
    Denied(String),
    /// The object was not sent, since its bucket is known to be full.
    BucketFull,
    /// An error that affects all objects and aborts the import.
    Fatal(Failure),
}

/// Whether an import writes to one bucket or several.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Buckets {
    One,
    /// A full bucket doesn't end the import.
    Several,
}

impl From<&NewValues> for StoreOutcome {
    fn from(object: &NewValues) -> Self {
        Self::Put { bytes: object.bytes(), newest_only: object.newest_only }
    }
}

/// Writes to a cluster, and replaces whatever differs there.
pub struct Importer {
    pub writer: Writer,
    buckets: Buckets,
    /// The operation's name in error messages.
    pub(crate) operation: &'static str,
    /// The buckets that have reached their `max_bytes`.
    full_buckets: Mutex<BTreeSet<Bytes>>,
}

impl Importer {
    pub fn new(cluster: &Remote, buckets: Buckets) -> Self {
        let writer = Writer::new(cluster.with_confirmed_reads());
        Self { writer, buckets, operation: "import", full_buckets: Mutex::default() }
    }

    pub async fn store(
        &self,
        bucket: &Bytes,
        key: &[u8],
        values: Vec<StoredValue>,
    ) -> Result<StoreOutcome, StoreError> {
        match self.try_store(bucket, key, values).await {
            Ok(outcome) => outcome.ok_or(StoreError::BucketFull),
            Err(error) => Err(self.classify(bucket, error).await),
        }
    }

    /// Decides whether an error affects one object, its bucket or all of them.
    pub(crate) async fn classify(&self, bucket: &Bytes, error: ClientError) -> StoreError {
        match error {
            error if is_full(&error) && self.buckets == Buckets::Several => {
                if !self.full_buckets.lock().await.insert(bucket.clone()) {
                    return StoreError::BucketFull;
                }
                let advice = bucket_full_advice(bucket);
                StoreError::refused(format!("{error}; its other objects are left out: {advice}"))
            }
            error if is_denied(&error) => StoreError::Denied(error.to_string()),
            // The HTTP library rejects oversized headers itself, without an explanation.
            ClientError::Problem(problem) if problem.status == 431 => StoreError::refused(
                "its metadata has too many entries or more than 16 KiB: move it into the value"
                    .to_owned(),
            ),
            error => match fatal_error(self.operation, &error, bucket) {
                Some(failure) => StoreError::Fatal(failure),
                None => StoreError::Failed { reason: error.to_string(), outcome: error.outcome() },
            },
        }
    }

    /// Stores an object. Returns `None` if it needs writing but its bucket is known to be full.
    async fn try_store(
        &self,
        bucket: &Bytes,
        key: &[u8],
        values: Vec<StoredValue>,
    ) -> Result<Option<StoreOutcome>, ClientError> {
        let object = self.writer.adapt(bucket, values).await?;
        if object.values.is_empty() {
            return Ok(Some(StoreOutcome::Expired));
        }
        self.writer.watch_drops(bucket).await?;
        let name = ObjectName { bucket, key };
        let existing = self.writer.read(name, None).await?;
        if object.equals(&existing.values) {
            return Ok(Some(StoreOutcome::Skipped));
        }
        if self.full_buckets.lock().await.contains(bucket) {
            return Ok(None);
        }
        self.writer
            .replace(name, &object.values, existing.context.as_ref(), Marking::Unmarked)
            .await?;
        Ok(Some(StoreOutcome::from(&object)))
    }
}

/// Returns the failure that aborts an import, if `error` would affect every other object in the bucket.
pub fn fatal_import_error(error: &ClientError, bucket: &[u8]) -> Option<Failure> {
    fatal_error("import", error, bucket)
}

fn fatal_error(operation: &str, error: &ClientError, bucket: &[u8]) -> Option<Failure> {
    let retry_advice =
        format!("run the same {operation} again: objects already stored are skipped");
    let advice = match error {
        // The node was unreachable, or a read timed out, on every attempt.
        ClientError::Unreachable { .. }
        | ClientError::TimedOut { outcome: Outcome::Refused, .. } => retry_advice,
        ClientError::Problem(problem) if problem.status == 401 => error.advice()?,
        ClientError::Problem(problem) if problem.slug == "foreign-host" => retry_advice,
        _ if is_full(error) => format!("{}, and {retry_advice}", bucket_full_advice(bucket)),
        _ => return None,
    };
    Some(Failure::new(format!("the {operation} has stopped: {error}")).with_advice(advice))
}

pub fn is_denied(error: &ClientError) -> bool {
    matches!(error, ClientError::Problem(problem) if problem.slug == "no-right")
}

fn is_full(error: &ClientError) -> bool {
    matches!(error, ClientError::Problem(problem) if problem.slug == "bucket-full")
}

fn bucket_full_advice(bucket: &[u8]) -> String {
    let bucket = shell_word(bucket);
    format!("delete objects or raise the limit with `stator bucket set {bucket} max_bytes=SIZE`")
}

impl StoreError {
    pub const fn refused(reason: String) -> Self {
        Self::Failed { reason, outcome: Outcome::Refused }
    }

    pub fn panicked() -> Self {
        Self::refused("it triggers a bug in Stator: please report it".to_owned())
    }
}
