//! Stores one object with all its values, unless it is already up to date.

use std::collections::{HashMap, HashSet};
use std::time::SystemTime;

use bytes::Bytes;
use serde_json::Value;
use stator_client::types::{Document, Kind, TypedObject, Update, json};
use stator_client::{
    Client, ClientError, Context, Expiry, ObjectName, Outcome, RingClient, RingOptions,
    StoredValue, human,
};
use stator_core::quote::shell_word;
use stator_tool::failure::Failure;
use tokio::sync::Mutex;

use crate::collection::{PART_BYTES, into_members, is_typed, split_into_parts};
use crate::compare::is_same;
use crate::{DropWatch, files};

/// The outcome of storing an object.
pub(super) enum StoreOutcome {
    Put {
        bytes: u64,
        /// Whether older siblings were dropped because the bucket keeps only one value.
        newest_only: bool,
    },
    Skipped,
    Expired,
}

pub(super) enum StoreError {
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
pub(super) enum Buckets {
    One,
    /// A full bucket doesn't end the import.
    Several,
}

/// The bucket properties that affect an import.
#[derive(Clone, Copy)]
struct BucketRules {
    /// Whether the bucket keeps only one value per object.
    is_single_valued: bool,
    /// Whether the bucket has a default TTL.
    has_ttl: bool,
}

/// An object's values, as its new bucket keeps them.
#[derive(Default)]
pub(super) struct NewValues {
    pub(super) values: Vec<StoredValue>,
    newest_only: bool,
    has_ttl: bool,
}

impl NewValues {
    fn equals(&self, existing: &[StoredValue]) -> bool {
        let is_stored = |value| existing.iter().any(|stored| is_same(stored, value, self.has_ttl));
        existing.len() == self.values.len() && self.values.iter().all(is_stored)
    }

    pub(super) fn outcome(&self) -> StoreOutcome {
        let bytes = self.values.iter().map(|value| value.value.len() as u64).sum();
        StoreOutcome::Put { bytes, newest_only: self.newest_only }
    }
}

/// Writes to a cluster.
pub(super) struct Store {
    client: Client,
    buckets: Buckets,
    /// The operation's name in error messages.
    pub(super) operation: &'static str,
    /// Whether to repeat a collection's update whose response was lost. That could undo another client's delete.
    pub(super) retries_updates: bool,
    rules: Mutex<HashMap<Bytes, BucketRules>>,
    /// The buckets that have reached their `max_bytes`.
    full_buckets: Mutex<HashSet<Bytes>>,
    drops: DropWatch,
}

impl Store {
    pub(super) fn new(client: Client, buckets: Buckets) -> Self {
        Self {
            client: client.with_confirmed_reads(),
            buckets,
            operation: "import",
            retries_updates: true,
            rules: Mutex::default(),
            full_buckets: Mutex::default(),
            drops: DropWatch::default(),
        }
    }

    /// Fails if stored objects have been dropped with their bucket.
    pub(super) async fn check_drops(&self) -> Result<(), Failure> {
        self.drops.check(&self.client).await
    }

    pub(super) async fn store(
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
    pub(super) async fn classify(&self, bucket: &Bytes, error: ClientError) -> StoreError {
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
        let object = self.adapt(bucket, values).await?;
        if object.values.is_empty() {
            return Ok(Some(StoreOutcome::Expired));
        }
        self.drops.watch(&self.client, bucket).await?;
        let name = ObjectName { bucket, key };
        let existing = files::retry(|| self.client.get_stored(name)).await?;
        if object.equals(&existing.values) {
            return Ok(Some(StoreOutcome::Skipped));
        }
        if self.full_buckets.lock().await.contains(bucket) {
            return Ok(None);
        }
        self.replace(name, &object, existing.context.as_ref()).await?;
        Ok(Some(object.outcome()))
    }

    /// Selects the values that the bucket would keep.
    pub(super) async fn adapt(
        &self,
        bucket: &Bytes,
        mut values: Vec<StoredValue>,
    ) -> Result<NewValues, ClientError> {
        let now = SystemTime::now();
        values.retain(|value| !matches!(value.expiry, Expiry::At(at) if at <= now));
        if values.is_empty() {
            return Ok(NewValues::default());
        }
        for value in &mut values {
            // Clamp the expiry as it will be stored, so that a second import finds it unchanged.
            if let Expiry::At(at) = &mut value.expiry {
                *at = human::clamp_time(*at);
            }
        }
        let BucketRules { is_single_valued, has_ttl } = self.rules(bucket).await?;
        let newest_only = is_single_valued && values.len() > 1;
        if newest_only {
            // RFC 3339 in UTC sorts chronologically. On a tie, the last value wins.
            let newest = values.into_iter().max_by(|a, b| a.written_at.cmp(&b.written_at));
            values = newest.into_iter().collect();
        }
        for value in
            values.iter_mut().filter(|value| bucket.starts_with(b"strong.") && is_typed(value))
        {
            // A strong key stores a counter as plain digits.
            if value.meta.get("type").is_some_and(|kind| kind == Kind::Counter.name())
                && value.meta.len() == 1
            {
                (value.content_type, value.meta) = Default::default();
            }
        }
        // A typed value replaces all existing values, so it is written first.
        values.sort_by_key(|value| !is_typed(value));
        Ok(NewValues { values, newest_only, has_ttl })
    }

    /// Writes every sibling with the same context, so that they replace the old versions but not each other.
    pub(super) async fn replace(
        &self,
        name: ObjectName<'_>,
        object: &NewValues,
        context: Option<&Context>,
    ) -> Result<(), ClientError> {
        for value in &object.values {
            match split_collection(name.bucket, value) {
                Some(parts) => self.put_in_parts(name, value.clone(), parts, context).await?,
                None => {
                    _ = files::retry(|| self.client.store(name, value.clone(), context)).await?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn update(
        &self,
        object: &TypedObject,
        update: &Update,
    ) -> Result<(), ClientError> {
        let send = || async {
            if self.retries_updates {
                object.update(update).await
            } else {
                object.update_once(update).await
            }
        };
        files::retry(send).await.map(drop)
    }

    /// Stores a large collection in several requests. The first part replaces the object, and the rest add
    /// their members to it.
    async fn put_in_parts(
        &self,
        name: ObjectName<'_>,
        value: StoredValue,
        parts: Vec<Document>,
        context: Option<&Context>,
    ) -> Result<(), ClientError> {
        let mut parts = parts.into_iter();
        let first = StoredValue {
            value: parts.next().map(|part| json::write(&part)).unwrap_or_default().into(),
            ..value
        };
        files::retry(|| self.client.store(name, first.clone(), context)).await?;
        let partial = files::retry(|| self.client.get_stored(name)).await?;
        // No value means that the object has already expired.
        let Some(expiry) =
            partial.values.iter().find(|value| is_typed(value)).map(|value| value.expiry)
        else {
            return Ok(());
        };
        let typed = RingClient::pinned(RingOptions::new(self.client.endpoint().clone()))
            .typed(name.bucket, name.key);
        for update in parts.map(Update::with_members_of) {
            self.update(&typed, &update).await?;
        }
        // Reapply the expiry: if the object expired midway, later parts recreated it without one.
        if let Expiry::At(at) = expiry {
            files::retry(|| typed.expire(Some(at))).await?;
        }
        Ok(())
    }

    async fn rules(&self, bucket: &Bytes) -> Result<BucketRules, ClientError> {
        let mut cache = self.rules.lock().await;
        if let Some(rules) = cache.get(bucket) {
            return Ok(*rules);
        }
        let properties = files::retry(|| self.client.bucket(bucket)).await?;
        let is_lww = properties.get("conflicts").is_some_and(|conflicts| conflicts == "lww");
        let rules = BucketRules {
            is_single_valued: is_lww || bucket.starts_with(b"strong."),
            has_ttl: properties.get("ttl").is_some_and(|ttl| *ttl != Value::Null),
        };
        cache.insert(bucket.clone(), rules);
        Ok(rules)
    }
}

/// Splits a large set or map into parts, except in a strong bucket, which stores it as one value.
fn split_collection(bucket: &[u8], value: &StoredValue) -> Option<Vec<Document>> {
    if value.value.len() <= PART_BYTES || !is_typed(value) || bucket.starts_with(b"strong.") {
        return None;
    }
    let document = json::read(&value.value).ok()?;
    Some(split_into_parts(document.kind().container()?, into_members(document).iter()))
        .filter(|parts| parts.len() > 1)
}

/// Returns the failure that aborts an import, if `error` would affect every other object in the bucket.
pub(super) fn fatal_import_error(error: &ClientError, bucket: &[u8]) -> Option<Failure> {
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

pub(super) fn is_denied(error: &ClientError) -> bool {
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
    pub(super) const fn refused(reason: String) -> Self {
        Self::Failed { reason, outcome: Outcome::Refused }
    }

    pub(super) fn panicked() -> Self {
        Self::refused("it triggers a bug in Stator: please report it".to_owned())
    }
}
