//! Restores a single object from a backup: keeps, finishes or replaces the one that it finds.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use stator_client::{
    BucketSettings, ClientError, Conditions, Expiry, ObjectName, StoredObject, StoredValue,
};
use stator_core::object::{BucketName, ObjectKey, StrongState};

use super::age::{Age, Saved, SavedVersion};
use super::object::{Object, stored_value};
use crate::backup::format::PackedObject;
use crate::cluster::Horizon;
use crate::writer::collection::{
    additions, differences, into_members, is_collection, is_typed, of_same_kind,
};
use crate::writer::compare::{contains, is_same, strong_version};
use crate::writer::creation::{Creation, create};
use crate::writer::{Conditional, Marking, Writer, is_provisional, is_unfinished_typed};

/// The delays between write retries after creating a bucket. A majority learns of the bucket immediately, but
/// the write's coordinator may lag behind.
const BUCKET_RETRY_DELAYS: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(200), Duration::from_secs(2), Duration::from_secs(10)];

/// An object in a backup, under the name that it gets.
pub(super) struct SavedRows {
    pub(super) head: PackedObject,
    /// The rows of a set or map.
    pub(super) members: Vec<(ObjectKey, Bytes)>,
    /// The generation of its bucket, if it returns to that bucket and cluster.
    pub(super) generation: Option<u64>,
}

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

fn has_problem(result: &Result<(), ClientError>, slug: &str) -> bool {
    matches!(result, Err(ClientError::Problem(problem)) if problem.slug == slug)
}

/// The destination and options of a restore.
pub struct Restore {
    pub writer: Writer,
    /// Whether to overwrite data written since the backup.
    pub overwrite: bool,
    /// Whether to undo everything since the backup, including new keys and changed properties.
    pub deletes: bool,
    /// Whether a set or map that is kept gets the members that it lacks.
    pub adds_members: bool,
    /// Maps bucket names in the backup to different destination buckets.
    pub bucket_renames: BTreeMap<Bytes, Bytes>,
    /// Set for a dry run: receives each planned action, and nothing is written.
    pub dry_run: Option<fn(Action, ObjectName<'_>)>,
}

/// What a restore does to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    /// Add members to a set or map.
    Extend,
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
        rows: &SavedRows,
        horizon: Horizon,
    ) -> Result<RestoreOutcome, RestoreError> {
        let stored = &rows.head;
        let cluster = self.writer.cluster();
        self.writer.watch_drops(&stored.bucket).await?;
        let mut delays = BUCKET_RETRY_DELAYS.into_iter();
        loop {
            match (self.try_store(rows, horizon).await, delays.next()) {
                (Err(RestoreError::Fatal(error)), Some(delay)) if may_be_bucket_limit(&error) => {
                    let defaults = BucketSettings::new();
                    let create = || cluster.set_bucket(&stored.bucket, &defaults);
                    if self.writer.request(create).await.is_err() {
                        return Err(RestoreError::Fatal(error));
                    }
                    cluster.sleep(delay).await;
                }
                (result, _) => return result,
            }
        }
    }

    async fn try_store(
        &self,
        rows: &SavedRows,
        horizon: Horizon,
    ) -> Result<RestoreOutcome, RestoreError> {
        let stored = &rows.head;
        let name = ObjectName { bucket: &stored.bucket, key: &stored.key };
        let now = self.writer.cluster().now();
        let is_in_place =
            rows.generation == Some(self.writer.rules(&stored.bucket).await?.generation);
        if StrongState::is_encoded(&stored.state) {
            let state = StrongState::decode(&stored.state).map_err(|error| error.to_string())?;
            if state.legacy.is_none() {
                let fence = Some(state.fence).filter(|fence| *fence > 0);
                let version = is_in_place.then_some(SavedVersion::Strong(state.version));
                let saved = Saved { version, written_at: state.written_at };
                return match state.value().map(|value| stored_value(value, now)).transpose()? {
                    Some(Some(value)) => {
                        self.store_strong(name, &value, fence, &saved, false).await
                    }
                    Some(None) => {
                        Ok(self.store_fence(name, fence, RestoreOutcome::Expired).await?)
                    }
                    None => {
                        self.check_deleted(name, &saved).await?;
                        Ok(self.store_fence(name, fence, RestoreOutcome::Deleted).await?)
                    }
                };
            }
        }
        let Object { values, is_deleted, vector, written_at } =
            Object::decode(&stored.state, &rows.members, now)?;
        let is_strong = BucketName::is_strong_name(name.bucket);
        let version = (is_in_place && !is_strong).then_some(SavedVersion::Vector(vector));
        let saved = Saved { version, written_at };
        if is_deleted {
            self.check_deleted(name, &saved).await?;
            return Ok(RestoreOutcome::Deleted);
        }
        let object = self.writer.adapt(&stored.bucket, values).await?;
        let Some(first) = object.values.first() else {
            // A live collection under this key gets no members. It may be a renewed one, but also a new session.
            self.expire_unfinished(name).await?;
            return Ok(RestoreOutcome::Expired);
        };
        if is_strong {
            return self.store_strong(name, first, None, &saved, object.newest_only).await;
        }
        let outcome =
            RestoreOutcome::Stored { bytes: object.bytes(), newest_only: object.newest_only };
        let is_stored = self.restore_object(name, object.values, &saved, horizon).await?;
        Ok(if is_stored { outcome } else { RestoreOutcome::Kept })
    }

    /// Fails if the key has a value whose delete is in the backup. Only `--delete` removes anything.
    async fn check_deleted(&self, name: ObjectName<'_>, saved: &Saved) -> Result<(), RestoreError> {
        if saved.version.is_none() || self.deletes {
            return Ok(());
        }
        let found = self.writer.read(name, None, &[]).await?;
        if found.values.is_empty() || saved.judge(&found) != Age::Superseded {
            return Ok(());
        }
        Err(RestoreError::Failed(
            "it was deleted before the backup, but has its old value again: delete it".to_owned(),
        ))
    }

    /// Writes the values alongside or over the existing ones. Returns `false` if no write is needed.
    async fn restore_object(
        &self,
        name: ObjectName<'_>,
        mut values: Vec<StoredValue>,
        saved: &Saved,
        horizon: Horizon,
    ) -> Result<bool, RestoreError> {
        let found = self.writer.read(name, None, &values).await?;
        let provisional_index =
            found.values.iter().position(|value| is_provisional(value, &values));
        if provisional_index.is_none() && self.should_keep(&found.values, &values) {
            return Box::pin(self.reconcile(name, &found, &values, saved, horizon)).await;
        }
        let StoredObject { values: mut existing, context, .. } = found;
        if self.report_if_dry_run(Action::for_put(&existing), name) {
            return Ok(true);
        }
        let yielding = self.writer.yielding(horizon);
        let writer = if self.overwrite { &self.writer } else { &yielding };
        if existing.is_empty() {
            return match create(writer, name, &values, context.as_ref()).await? {
                Creation::Done => Ok(true),
                Creation::Overtaken if !self.overwrite => Ok(false),
                Creation::Overtaken | Creation::Torn => Err(RestoreError::Failed(
                    "a client has deleted or replaced it during its restore, so it may be incomplete: \
                     delete it, or restore it with --replace"
                        .to_owned(),
                )),
            };
        }
        let (updates, siblings) =
            match existing.iter().find_map(|old| of_same_kind(old, &values[0])) {
                Some((container, old, new)) if !self.overwrite => (
                    additions(container, old, &into_members(new)),
                    difference(&values[1..], &existing),
                ),
                // Apply only the differences. A full replacement would delete all members first, and lose them if
                // the next write were refused.
                Some((container, old, new)) if existing.len() == 1 => {
                    (differences(container, old, &into_members(new)), values[1..].to_vec())
                }
                _ => {
                    if let Some(index) = provisional_index.filter(|_| !self.overwrite) {
                        // Rewrite the other siblings too, since the provisional one can only be replaced with a
                        // context that covers them all.
                        existing.remove(index);
                        values.extend(difference(&existing, &values));
                    }
                    self.writer.replace(name, &values, context.as_ref(), Marking::Marked).await?;
                    return Ok(true);
                }
            };
        writer.update(name, &updates).await?;
        writer.put_all(name, &siblings, None).await?;
        writer.expire(name, values[0].expiry).await?;
        Ok(true)
    }

    /// Keeps an existing object, unless the backup's supersedes it. Returns whether it has changed.
    async fn reconcile(
        &self,
        name: ObjectName<'_>,
        found: &StoredObject,
        values: &[StoredValue],
        saved: &Saved,
        horizon: Horizon,
    ) -> Result<bool, RestoreError> {
        let age = if are_same(&found.values, values) { Age::NotOlder } else { saved.judge(found) };
        // A collection's version says nothing about its members, which may be newer.
        if age == Age::Superseded && !found.values.iter().chain(values).any(is_collection) {
            if !self.report_if_dry_run(Action::Replace, name) {
                // A yielding write would leave a counter as it is.
                let yielding = self.writer.yielding(horizon);
                let writer = if found.values.iter().chain(values).any(is_typed) {
                    &self.writer
                } else {
                    &yielding
                };
                writer.replace(name, values, found.context.as_ref(), Marking::Marked).await?;
            }
            return Ok(true);
        }
        let is_extended =
            self.adds_members && self.extend(name, &found.values, &values[0], horizon).await?;
        if has_other_members(&found.values, &values[0]) && saved.has_seen(found) {
            return Err(RestoreError::Failed(
                "it is kept, but has members again that were removed before the backup: restore it with --replace".to_owned(),
            ));
        }
        let is_complete = match age {
            Age::NotOlder => true,
            Age::Superseded if found.values[0].expiry != values[0].expiry => false,
            _ if !is_extended => contains(&found.values, values),
            _ => {
                self.dry_run.is_some()
                    || contains(&self.writer.read(name, None, values).await?.values, values)
            }
        };
        if is_complete { Ok(is_extended) } else { Err(doubt()) }
    }

    /// Completes an existing collection. Returns whether it lacked any member of `saved`.
    async fn extend(
        &self,
        name: ObjectName<'_>,
        existing: &[StoredValue],
        saved: &StoredValue,
        horizon: Horizon,
    ) -> Result<bool, ClientError> {
        let is_extended = self.add_members(name, existing, saved, horizon).await?;
        if is_extended && self.dry_run.is_none() {
            // If a client has deleted it meanwhile, it now has only the added members.
            let existing = self.writer.read(name, None, std::slice::from_ref(saved)).await?.values;
            self.add_members(name, &existing, saved, horizon).await?;
        }
        Ok(is_extended)
    }

    async fn add_members(
        &self,
        name: ObjectName<'_>,
        existing: &[StoredValue],
        saved: &StoredValue,
        horizon: Horizon,
    ) -> Result<bool, ClientError> {
        let found = existing.iter().find_map(|old| Some((old.expiry, of_same_kind(old, saved)?)));
        let Some((mut expiry, (container, old, new))) = found else { return Ok(false) };
        let updates = additions(container, old, &into_members(new));
        if updates.is_empty() || self.report_if_dry_run(Action::Extend, name) {
            return Ok(!updates.is_empty());
        }
        let cluster = self.writer.cluster().yielding(horizon);
        for update in &updates {
            let send = |expiry| {
                let cluster = &cluster;
                self.writer.request(move || cluster.update_or_create(name, update, expiry))
            };
            let mut result = send(expiry).await;
            if has_problem(&result, "ttl-invalid") {
                // The expiry that was read has passed, but a client may have renewed it.
                let current = self.writer.read(name, None, existing).await?.values;
                let renewed = current.iter().find(|old| of_same_kind(old, saved).is_some());
                let Some(renewed) = renewed else { return Ok(false) };
                expiry = renewed.expiry;
                result = send(expiry).await;
            }
            if has_problem(&result, "wrong-type") {
                return Ok(false);
            }
            result?;
        }
        Ok(true)
    }

    /// Expires the remains of a partially restored typed object whose real expiry has since passed.
    async fn expire_unfinished(&self, name: ObjectName<'_>) -> Result<(), ClientError> {
        if self.dry_run.is_none()
            && self.writer.read(name, None, &[]).await?.values.iter().any(is_unfinished_typed)
        {
            self.writer.expire(name, Expiry::At(self.writer.cluster().now())).await?;
        }
        Ok(())
    }

    /// Whether the existing values should be left unchanged.
    fn should_keep(&self, existing: &[StoredValue], values: &[StoredValue]) -> bool {
        !existing.is_empty() && (!self.overwrite || are_same(existing, values))
    }

    /// Restores the fence of a strong key without a value, so that writers with a stale token are still refused.
    async fn store_fence(
        &self,
        name: ObjectName<'_>,
        fence: Option<u64>,
        outcome: RestoreOutcome,
    ) -> Result<RestoreOutcome, ClientError> {
        if fence.is_some() && self.dry_run.is_none() {
            self.writer.write_if(name, None, Conditions { version: Some(0), fence }).await?;
        }
        Ok(outcome)
    }

    async fn store_strong(
        &self,
        name: ObjectName<'_>,
        value: &StoredValue,
        fence: Option<u64>,
        saved: &Saved,
        newest_only: bool,
    ) -> Result<RestoreOutcome, RestoreError> {
        let stored = RestoreOutcome::Stored { bytes: value.value.len() as u64, newest_only };
        let values = std::slice::from_ref(value);
        let found = self.writer.read(name, None, values).await?;
        let is_same = are_same(&found.values, values);
        let is_kept = match saved.judge(&found) {
            _ if found.values.is_empty() => false,
            // Reads don't return the fence, so a fenced key is always written.
            _ if self.overwrite => is_same && (fence.is_none() || self.dry_run.is_some()),
            Age::Doubtful if !contains(&found.values, values) => return Err(doubt()),
            Age::Superseded => is_same && fence.is_none(),
            Age::NotOlder | Age::Doubtful => true,
        };
        if is_kept {
            return Ok(RestoreOutcome::Kept);
        }
        if self.report_if_dry_run(Action::for_put(&found.values), name) {
            return Ok(stored);
        }
        let expected = (!self.overwrite).then(|| strong_version(&found));
        let store = |fence| {
            self.writer.write_if(name, Some(value), Conditions { version: expected, fence })
        };
        let outcome = match store(fence).await? {
            // The key already has a higher fence. Retry without ours, which leaves the higher one in place.
            Conditional::Refused { version }
                if expected.is_none_or(|expected| expected == version) =>
            {
                store(None).await?
            }
            outcome => outcome,
        };
        Ok(if outcome == Conditional::Done { stored } else { RestoreOutcome::Kept })
    }
}

fn doubt() -> RestoreError {
    RestoreError::Failed(
        "it is kept, but may be older than the backup's: check it, and delete it or restore it with --replace".to_owned(),
    )
}

/// Whether an existing collection has a member that `saved` lacks.
fn has_other_members(existing: &[StoredValue], saved: &StoredValue) -> bool {
    existing.iter().filter_map(|old| of_same_kind(old, saved)).any(|(_, old, saved)| {
        let saved = into_members(saved);
        into_members(old).keys().any(|name| !saved.contains_key(name))
    })
}

fn are_same(existing: &[StoredValue], values: &[StoredValue]) -> bool {
    difference(existing, values).is_empty() && difference(values, existing).is_empty()
}

/// Returns the `values` that are not in `others`.
fn difference(values: &[StoredValue], others: &[StoredValue]) -> Vec<StoredValue> {
    let is_new = |value: &&StoredValue| {
        !others.iter().any(|other| other.expiry == value.expiry && is_same(other, value, false))
    };
    values.iter().filter(is_new).cloned().collect()
}
