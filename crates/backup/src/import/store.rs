//! Stores one object with all its values, unless it is there already.

use std::collections::{HashMap, HashSet};
use std::time::SystemTime;

use bytes::Bytes;
use serde_json::Value;
use stator_client::types::{Document, Update, json};
use stator_client::{
    Client, ClientError, Context, Expiry, ObjectName, Outcome, RingClient, RingOptions,
    StoredValue, human,
};
use stator_tool::failure::Failure;
use stator_tool::keys::show;
use tokio::sync::Mutex;

use crate::collection::{PART_BYTES, in_parts, is_typed, members_of};
use crate::files;
use crate::same::is_same;

/// What became of an object.
pub(super) enum Stored {
    Put {
        bytes: u64,
        /// Whether it had more values than its bucket keeps.
        newest_only: bool,
    },
    Skipped,
    Expired,
}

pub(super) enum NotStored {
    Failed {
        why: String,
        outcome: Outcome,
    },
    /// The user lacks a permission, which may be limited to a prefix of keys.
    Denied(String),
    /// It was not sent, since its bucket has been reported as full.
    BucketIsFull,
    /// No other object can be stored either.
    Fatal(Failure),
}

/// Where the objects of an import go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Buckets {
    One,
    /// A full one does not end the import.
    Several,
}

/// What an import must know of a bucket.
#[derive(Clone, Copy)]
struct Rules {
    /// Whether its objects have one value each.
    keeps_one: bool,
    /// Whether its values expire by default.
    has_ttl: bool,
}

/// Writes to a cluster.
pub(super) struct Store {
    client: Client,
    buckets: Buckets,
    /// What its work is called in errors.
    pub(super) noun: &'static str,
    rules: Mutex<HashMap<Bytes, Rules>>,
    /// The buckets that have reached their `max_bytes`.
    full: Mutex<HashSet<Bytes>>,
}

impl Store {
    pub(super) fn new(client: Client, buckets: Buckets) -> Self {
        Self { client, buckets, noun: "import", rules: Mutex::default(), full: Mutex::default() }
    }

    pub(super) async fn store(
        &self,
        bucket: &Bytes,
        key: &[u8],
        values: Vec<StoredValue>,
    ) -> Result<Stored, NotStored> {
        match self.try_store(bucket, key, values).await {
            Ok(stored) => stored.ok_or(NotStored::BucketIsFull),
            Err(error) if is_full(&error) && self.buckets == Buckets::Several => {
                if !self.full.lock().await.insert(bucket.clone()) {
                    return Err(NotStored::BucketIsFull);
                }
                let advice = make_room(bucket);
                Err(NotStored::refused(format!(
                    "{error}; its other objects are left out: {advice}"
                )))
            }
            Err(error) if is_denied(&error) => Err(NotStored::Denied(error.to_string())),
            // The HTTP library refuses this itself, without a reason.
            Err(ClientError::Problem(problem)) if problem.status == 431 => Err(NotStored::refused(
                "its metadata has too many entries or more than 16 KiB: move it into the value"
                    .to_owned(),
            )),
            Err(error) => Err(match stopped(self.noun, &error, bucket) {
                Some(failure) => NotStored::Fatal(failure),
                None => NotStored::Failed { why: error.to_string(), outcome: error.outcome() },
            }),
        }
    }

    /// None if the object would have to be written to a bucket that is known to be full.
    async fn try_store(
        &self,
        bucket: &Bytes,
        key: &[u8],
        mut values: Vec<StoredValue>,
    ) -> Result<Option<Stored>, ClientError> {
        let now = SystemTime::now();
        values.retain(|value| !matches!(value.expiry, Expiry::At(at) if at <= now));
        if values.is_empty() {
            return Ok(Some(Stored::Expired));
        }
        for value in &mut values {
            // As it will be stored, so that a second import finds it unchanged.
            if let Expiry::At(at) = &mut value.expiry {
                *at = human::clamp_time(*at);
            }
        }
        let rules = self.rules(bucket).await?;
        let newest_only = rules.keeps_one && values.len() > 1;
        if newest_only {
            // RFC 3339 in UTC sorts by time. Of equal times, the last counts.
            let newest =
                values.into_iter().max_by(|one, other| one.written_at.cmp(&other.written_at));
            values = newest.into_iter().collect();
        }
        let name = ObjectName { bucket, key };
        let there = files::retried(|| self.client.get_stored(name)).await?;
        let is_there = |value: &StoredValue| {
            there.values.iter().any(|stored| is_same(stored, value, rules.has_ttl))
        };
        if there.values.len() == values.len() && values.iter().all(is_there) {
            return Ok(Some(Stored::Skipped));
        }
        if self.full.lock().await.contains(bucket) {
            return Ok(None);
        }
        // A typed value replaces all that is there, so it comes first.
        values.sort_by_key(|value| !is_typed(value));
        let bytes = values.iter().map(|value| value.value.len() as u64).sum();
        for value in values {
            // All with the same context: each replaces what was there before, and none another one.
            let context = there.context.as_ref();
            match parts(bucket, &value) {
                Some(parts) => self.put_in_parts(name, value, parts, context).await?,
                None => {
                    _ = files::retried(|| self.client.store(name, value.clone(), context)).await?;
                }
            }
        }
        Ok(Some(Stored::Put { bytes, newest_only }))
    }

    /// The first part replaces the object, and the others add their members to it.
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
        files::retried(|| self.client.store(name, first.clone(), context)).await?;
        let begun = files::retried(|| self.client.get_stored(name)).await?;
        // Without a value, it has expired already.
        let Some(expiry) =
            begun.values.iter().find(|value| is_typed(value)).map(|value| value.expiry)
        else {
            return Ok(());
        };
        let typed = RingClient::new(RingOptions::new(self.client.endpoint().clone()))
            .typed(name.bucket, name.key);
        for update in parts.map(Update::with_members_of) {
            files::retried(|| typed.update(&update)).await?;
        }
        // If it has expired on the way, later parts have begun a collection that doesn't.
        if let Expiry::At(at) = expiry {
            files::retried(|| typed.expire(Some(at))).await?;
        }
        Ok(())
    }

    async fn rules(&self, bucket: &Bytes) -> Result<Rules, ClientError> {
        let mut known = self.rules.lock().await;
        if let Some(rules) = known.get(bucket) {
            return Ok(*rules);
        }
        let found = files::retried(|| self.client.bucket(bucket)).await?;
        let is_lww = found.get("conflicts").is_some_and(|conflicts| conflicts == "lww");
        let rules = Rules {
            keeps_one: is_lww || bucket.starts_with(b"strong."),
            has_ttl: found.get("ttl").is_some_and(|ttl| *ttl != Value::Null),
        };
        known.insert(bucket.clone(), rules);
        Ok(rules)
    }
}

/// The parts of a large set or map. A strong bucket stores it as one value.
fn parts(bucket: &[u8], value: &StoredValue) -> Option<Vec<Document>> {
    if value.value.len() <= PART_BYTES || !is_typed(value) || bucket.starts_with(b"strong.") {
        return None;
    }
    let whole = json::read(&value.value).ok()?;
    Some(in_parts(whole.kind().container()?, members_of(whole).iter()))
        .filter(|parts| parts.len() > 1)
}

/// The end of an import, if no other object of the bucket could be stored after this error.
pub(super) fn fatal(error: &ClientError, bucket: &[u8]) -> Option<Failure> {
    stopped("import", error, bucket)
}

fn stopped(noun: &str, error: &ClientError, bucket: &[u8]) -> Option<Failure> {
    let again = format!("run the same {noun} again: objects already stored are skipped");
    let advice = match error {
        // A read has timed out on every attempt.
        ClientError::Unreachable { .. }
        | ClientError::TimedOut { outcome: Outcome::Refused, .. } => again,
        ClientError::Problem(problem) if problem.status == 401 => error.advice()?,
        ClientError::Problem(problem) if problem.slug == "foreign-host" => again,
        _ if is_full(error) => format!("{}, and {again}", make_room(bucket)),
        _ => return None,
    };
    Some(Failure::new(format!("the {noun} has stopped: {error}")).try_next(advice))
}

pub(super) fn is_denied(error: &ClientError) -> bool {
    matches!(error, ClientError::Problem(problem) if problem.slug == "no-right")
}

fn is_full(error: &ClientError) -> bool {
    matches!(error, ClientError::Problem(problem) if problem.slug == "bucket-full")
}

fn make_room(bucket: &[u8]) -> String {
    let bucket = show(bucket);
    format!("delete objects or raise the limit with `stator bucket set {bucket} max_bytes=SIZE`")
}

impl NotStored {
    pub(super) const fn refused(why: String) -> Self {
        Self::Failed { why, outcome: Outcome::Refused }
    }

    pub(super) fn panicked() -> Self {
        Self::refused("it triggers a bug in Stator: please report it".to_owned())
    }
}
