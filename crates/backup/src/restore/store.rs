//! Restores a single object from a backup.
//!
//! Restoring an object with members or siblings takes several writes. Until the final write, the object's
//! first value carries a provisional expiry, so that a later restore can distinguish an unfinished object
//! from one written by a client.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use stator_client::types::{Update, json};
use stator_client::{
    BucketSettings, Client, ClientError, Conditions, Context, Decided, Expiry, ObjectName,
    RingClient, StoredObject, StoredValue,
};
use stator_core::object::{ObjectKey, StrongState};

use super::object::{Object, stored_value};
use crate::collection::is_typed;
use crate::compare::is_same;
use crate::format::PackedObject;
use crate::{DropWatch, files};

/// The default provisional expiry, in seconds since 1970: 9876-05-04T03:02:01Z.
const FAR_FUTURE_SECS: u64 = 249_499_969_321;

/// The delays between write retries after creating a bucket. A majority learns of the bucket immediately, but
/// the write's coordinator may lag behind.
const BUCKET_RETRY_DELAYS: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(200), Duration::from_secs(2), Duration::from_secs(10)];

/// The outcome of restoring an object.
pub(super) enum RestoreOutcome {
    Stored {
        bytes: u64,
        /// Whether older siblings were dropped because the bucket keeps only one value.
        newest_only: bool,
    },
    Kept,
    Expired,
    /// The backup contains only a tombstone.
    Deleted,
}

/// Why an object could not be restored.
pub(super) enum RestoreError {
    Failed(String),
    /// The error affects all objects, so the restore must stop.
    Fatal(ClientError),
}

impl From<String> for RestoreError {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

impl From<ClientError> for RestoreError {
    fn from(error: ClientError) -> Self {
        match &error {
            ClientError::Unreachable { .. } => Self::Fatal(error),
            ClientError::Problem(problem) if matches!(problem.status, 401 | 403) => {
                Self::Fatal(error)
            }
            ClientError::Problem(problem) if problem.slug == "too-many-siblings" => Self::Failed(
                "its siblings exceed the bucket's limits: run `stator bucket set BUCKET \
                 max_siblings=1600`, restore again without --delete, and set it back"
                    .to_owned(),
            ),
            _ if may_be_bucket_limit(&error) => Self::Fatal(error),
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// Whether a write may have been refused by the cluster's bucket limit, which the native protocol reports as
/// a missing permission.
fn may_be_bucket_limit(error: &ClientError) -> bool {
    let ClientError::Problem(problem) = error else { return false };
    matches!(problem.slug.as_str(), "too-many-buckets" | "no-right")
}

/// The destination and options of a restore.
pub struct Restore {
    pub client: Client,
    pub ring: RingClient,
    /// Whether to overwrite data written since the backup.
    pub overwrite: bool,
    /// Whether to undo everything since the backup, including new keys and changed properties.
    pub deletes: bool,
    /// The number of objects to write or delete concurrently.
    pub jobs: usize,
    /// Maps bucket names in the backup to different destination buckets.
    pub bucket_renames: BTreeMap<Bytes, Bytes>,
    /// Set for a dry run: receives each planned action, and nothing is written.
    pub dry_run: Option<fn(Action, ObjectName<'_>)>,
    pub drops: DropWatch,
}

/// What a restore does to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    Replace,
    Delete,
}

impl Action {
    const fn for_put(existing: &[StoredValue]) -> Self {
        if existing.is_empty() { Self::Create } else { Self::Replace }
    }
}

impl Restore {
    /// The destination for a bucket in the backup.
    pub(super) fn target_bucket<'a>(&'a self, bucket: &'a Bytes) -> &'a Bytes {
        self.bucket_renames.get(bucket).unwrap_or(bucket)
    }

    /// In a dry run, reports the action and returns `true`.
    pub(super) fn report_if_dry_run(&self, action: Action, name: ObjectName<'_>) -> bool {
        self.dry_run.inspect(|report| report(action, name)).is_some()
    }

    /// Stores an object, with its member rows if it is a set or map. Creates the bucket explicitly if needed:
    /// once the cluster reaches its bucket limit, writes no longer create buckets.
    pub(super) async fn store(
        &self,
        stored: PackedObject,
        members: Vec<(ObjectKey, Bytes)>,
    ) -> Result<RestoreOutcome, RestoreError> {
        self.drops.watch(&self.client, &stored.bucket).await?;
        for delay in BUCKET_RETRY_DELAYS {
            match self.try_store(&stored, members.clone()).await {
                Err(RestoreError::Fatal(error)) if may_be_bucket_limit(&error) => {
                    let defaults = BucketSettings::new();
                    let create = || self.client.set_bucket(&stored.bucket, &defaults);
                    if files::retry(create).await.is_err() {
                        return Err(RestoreError::Fatal(error));
                    }
                    tokio::time::sleep(delay).await;
                }
                result => return result,
            }
        }
        self.try_store(&stored, members).await
    }

    async fn try_store(
        &self,
        stored: &PackedObject,
        members: Vec<(ObjectKey, Bytes)>,
    ) -> Result<RestoreOutcome, RestoreError> {
        let name = ObjectName { bucket: &stored.bucket, key: &stored.key };
        if StrongState::is_encoded(&stored.state) {
            let state = StrongState::decode(&stored.state).map_err(|error| error.to_string())?;
            if state.legacy.is_none() {
                return self.store_strong(name, &state).await;
            }
        }
        let mut object = Object::decode(&stored.state, members)?;
        if object.is_deleted {
            return Ok(RestoreOutcome::Deleted);
        }
        if object.values.is_empty() {
            self.expire_unfinished(name).await?;
            return Ok(RestoreOutcome::Expired);
        }
        let newest_only = object.values.len() > 1 && self.is_single_valued(name).await?;
        if newest_only {
            object.values.drain(..object.values.len() - 1);
        }
        // A typed value overwrites all existing siblings, so it must be written first.
        object.values.sort_by_key(|value| !is_typed(value));
        let bytes = object.values.iter().map(|value| value.value.len() as u64).sum();
        let is_stored = self.restore_object(name, object).await?;
        Ok(if is_stored {
            RestoreOutcome::Stored { bytes, newest_only }
        } else {
            RestoreOutcome::Kept
        })
    }

    /// Writes the object alongside or over the existing values. Returns `false` if no write is needed.
    async fn restore_object(
        &self,
        name: ObjectName<'_>,
        mut object: Object,
    ) -> Result<bool, ClientError> {
        let StoredObject { mut values, context, .. } = self.get(name).await?;
        let provisional_index =
            values.iter().position(|value| is_provisional(value, &object.values));
        if provisional_index.is_none() && self.should_keep(&values, &object.values) {
            return Ok(false);
        }
        if self.report_if_dry_run(Action::for_put(&values), name) {
            return Ok(true);
        }
        let typed = values.iter().find(|value| is_typed(value));
        let typed = typed.and_then(|value| json::read(&value.value).ok());
        let (first, siblings) = (&object.values[0], &object.values[1..]);
        match typed.filter(|typed| object.is_same_kind(typed)) {
            Some(stored) if !self.overwrite => {
                let missing = difference(siblings, &values);
                self.finish(name, first, object.additions(stored), &missing, None).await?;
            }
            // Apply only the differences. A full replacement would delete all members first, and lose them if
            // the next write were refused.
            Some(stored) if values.len() == 1 => {
                self.finish(name, first, object.differences(stored), siblings, None).await?;
            }
            _ => {
                if let Some(index) = provisional_index.filter(|_| !self.overwrite) {
                    // Rewrite the other siblings too, since the provisional one can only be replaced with a
                    // context that covers them all.
                    values.remove(index);
                    object.values.extend(difference(&values, &object.values));
                }
                self.write(name, &object, context.as_ref()).await?;
            }
        }
        Ok(true)
    }

    /// Expires the remains of a partially restored typed object whose real expiry has since passed.
    async fn expire_unfinished(&self, name: ObjectName<'_>) -> Result<(), ClientError> {
        if self.dry_run.is_none() && self.get(name).await?.values.iter().any(is_unfinished_typed) {
            self.ring.typed(name.bucket, name.key).expire(Some(SystemTime::now())).await?;
        }
        Ok(())
    }

    async fn get(&self, name: ObjectName<'_>) -> Result<StoredObject, ClientError> {
        files::retry(|| self.client.get_stored(name)).await
    }

    async fn is_single_valued(&self, name: ObjectName<'_>) -> Result<bool, ClientError> {
        if name.bucket.starts_with(b"strong.") {
            return Ok(true);
        }
        let bucket = files::retry(|| self.client.bucket(name.bucket)).await?;
        Ok(bucket.get("conflicts").is_some_and(|conflicts| conflicts == "lww"))
    }

    /// Whether the existing values should be left unchanged.
    fn should_keep(&self, existing: &[StoredValue], values: &[StoredValue]) -> bool {
        let are_same =
            || difference(existing, values).is_empty() && difference(values, existing).is_empty();
        !existing.is_empty() && (!self.overwrite || are_same())
    }

    /// Writes the object, replacing the versions that `context` covers.
    async fn write(
        &self,
        name: ObjectName<'_>,
        object: &Object,
        context: Option<&Context>,
    ) -> Result<(), ClientError> {
        let Some((first, siblings)) = object.values.split_first() else { return Ok(()) };
        if siblings.is_empty() && object.member_count() <= 1 {
            return self.put(name, first, context).await.map(drop);
        }
        let mut parts = object.parts().into_iter();
        let value = parts.next().map_or(first.value.clone(), |part| json::write(&part).into());
        let provisional_value =
            StoredValue { value, expiry: provisional_expiry(first), ..first.clone() };
        let new_context = self.put(name, &provisional_value, context).await?;
        self.finish(
            name,
            first,
            parts.map(Update::with_members_of).collect(),
            siblings,
            new_context.as_ref(),
        )
        .await
    }

    /// Writes the members and siblings, then sets the first value's final expiry. If that value is untyped,
    /// `context` covers its provisional version.
    async fn finish(
        &self,
        name: ObjectName<'_>,
        first: &StoredValue,
        updates: Vec<Update>,
        siblings: &[StoredValue],
        context: Option<&Context>,
    ) -> Result<(), ClientError> {
        let typed = self.ring.typed(name.bucket, name.key);
        for update in &updates {
            typed.update(update).await?;
        }
        for sibling in siblings {
            self.put(name, sibling, None).await?;
        }
        if !is_typed(first) {
            return self.put(name, first, context).await.map(drop);
        }
        let expires_at =
            if let Expiry::At(expires_at) = first.expiry { Some(expires_at) } else { None };
        typed.expire(expires_at).await.map(drop)
    }

    /// Stores a value and returns a context that covers it, or `None` if the value has expired in the
    /// meantime.
    async fn put(
        &self,
        name: ObjectName<'_>,
        value: &StoredValue,
        context: Option<&Context>,
    ) -> Result<Option<Context>, ClientError> {
        match files::retry(|| self.client.store(name, value.clone(), context)).await {
            Err(_) if matches!(value.expiry, Expiry::At(at) if at <= SystemTime::now()) => Ok(None),
            result => Ok(result?.context),
        }
    }

    async fn store_strong(
        &self,
        name: ObjectName<'_>,
        state: &StrongState,
    ) -> Result<RestoreOutcome, RestoreError> {
        let bucket = self.ring.strong(Bytes::copy_from_slice(name.bucket));
        let fence = Some(state.fence).filter(|fence| *fence > 0);
        let value = state.value().map(stored_value).transpose()?;
        let Some(Some(value)) = value else {
            // Restore the fence even without a value, so that writers with a stale token are still refused.
            if fence.is_some() && self.dry_run.is_none() {
                let conditions = Conditions { version: Some(0), fence };
                bucket.delete_if(name.key, conditions).await?;
            }
            return Ok(if value.is_some() {
                RestoreOutcome::Expired
            } else {
                RestoreOutcome::Deleted
            });
        };
        // Reads don't return the fence, so a fenced key is always written.
        let bytes = value.value.len() as u64;
        if self.overwrite && fence.is_none() || self.dry_run.is_some() {
            let existing = self.get(name).await?.values;
            if self.should_keep(&existing, std::slice::from_ref(&value)) {
                return Ok(RestoreOutcome::Kept);
            }
            if self.report_if_dry_run(Action::for_put(&existing), name) {
                return Ok(RestoreOutcome::Stored { bytes, newest_only: false });
            }
        }
        let version = (!self.overwrite).then_some(0);
        let store = |fence| bucket.store_if(name.key, value.clone(), Conditions { version, fence });
        let outcome = match store(fence).await? {
            // The key already has a higher fence. Retry without ours, which leaves the higher one in place.
            Decided::Refused { version, .. } if self.overwrite || version == 0 => {
                store(None).await?
            }
            outcome => outcome,
        };
        Ok(match outcome {
            Decided::Done { .. } => RestoreOutcome::Stored { bytes, newest_only: false },
            Decided::Refused { .. } => RestoreOutcome::Kept,
        })
    }
}

/// The expiry that marks the first value of an unfinished object. For typed values it is a constant, because
/// the next restore may use a newer backup.
fn provisional_expiry(first: &StoredValue) -> Expiry {
    match first.expiry {
        Expiry::At(at) if !is_typed(first) => Expiry::At(at + Duration::from_millis(1)),
        _ => Expiry::At(UNIX_EPOCH + Duration::from_secs(FAR_FUTURE_SECS)),
    }
}

fn is_unfinished_typed(value: &StoredValue) -> bool {
    is_typed(value) && value.expiry == provisional_expiry(value)
}

/// Whether `existing` is a provisional value left by an interrupted restore.
fn is_provisional(existing: &StoredValue, values: &[StoredValue]) -> bool {
    let is_provisional_of = |value: &StoredValue| {
        existing.value == value.value && existing.expiry == provisional_expiry(value)
    };
    is_unfinished_typed(existing) || values.iter().any(is_provisional_of)
}

/// Returns the `values` that are not in `others`.
fn difference(values: &[StoredValue], others: &[StoredValue]) -> Vec<StoredValue> {
    let is_new = |value: &&StoredValue| {
        !others.iter().any(|other| other.expiry == value.expiry && is_same(other, value, false))
    };
    values.iter().filter(is_new).cloned().collect()
}
