//! Stores one object of a backup again.
//!
//! Members and siblings take several writes. Until the last one, the first value has a provisional expiry, by which the
//! next restore tells an unfinished object from one that a client has written.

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
use crate::files;
use crate::format::Stored;
use crate::same::is_same;

/// The default provisional expiry, in seconds since 1970: 9876-05-04T03:02:01Z.
const FAR_FUTURE: u64 = 249_499_969_321;

/// The pauses after a bucket was created. A majority knows it at once, but the node that takes the write may be slower.
const BUCKET_PAUSES: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(200), Duration::from_secs(2), Duration::from_secs(10)];

/// What became of an object.
pub(super) enum Restored {
    Stored {
        bytes: u64,
        /// Whether it had more values than its bucket keeps.
        newest_only: bool,
    },
    Kept,
    Expired,
    /// It was deleted when the backup was made.
    Deleted,
}

/// Why an object could not be restored.
pub(super) enum NotRestored {
    Failed(String),
    /// No other object can be restored either.
    Stopped(ClientError),
}

impl From<String> for NotRestored {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl From<ClientError> for NotRestored {
    fn from(error: ClientError) -> Self {
        match &error {
            ClientError::Unreachable { .. } => Self::Stopped(error),
            ClientError::Problem(problem) if matches!(problem.status, 401 | 403) => {
                Self::Stopped(error)
            }
            _ if may_lack_bucket(&error) => Self::Stopped(error),
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// Whether the cluster's limit of buckets may have refused a write. The native protocol reports that as a missing right.
fn may_lack_bucket(error: &ClientError) -> bool {
    let ClientError::Problem(problem) = error else { return false };
    matches!(problem.slug.as_str(), "too-many-buckets" | "no-right")
}

/// Where objects are restored to, and how.
pub struct Restore {
    pub client: Client,
    pub ring: RingClient,
    /// Whether what was written since the backup is replaced too.
    pub replaces: bool,
    /// The buckets of the backup whose objects go to another one.
    pub renamed: BTreeMap<Bytes, Bytes>,
    /// Set for a dry run: receives each planned action, and nothing is written.
    pub dry_run: Option<fn(Action, ObjectName<'_>)>,
}

/// What a restore does to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    Replace,
    Delete,
}

impl Action {
    const fn of_put(found: &[StoredValue]) -> Self {
        if found.is_empty() { Self::Create } else { Self::Replace }
    }
}

impl Restore {
    /// The bucket to which that of a backup is restored.
    pub(super) fn target<'a>(&'a self, bucket: &'a Bytes) -> &'a Bytes {
        self.renamed.get(bucket).unwrap_or(bucket)
    }

    /// Whether this is a dry run, which then reports the action.
    pub(super) fn only_reports(&self, action: Action, name: ObjectName<'_>) -> bool {
        self.dry_run.inspect(|report| report(action, name)).is_some()
    }

    /// Stores an object, whose members have these rows if it is a set or a map. Beyond the cluster's limit of buckets,
    /// a write doesn't create its bucket, so that is done here.
    pub(super) async fn store(
        &self,
        stored: Stored,
        members: Vec<(ObjectKey, Bytes)>,
    ) -> Result<Restored, NotRestored> {
        for pause in BUCKET_PAUSES {
            match self.try_store(&stored, members.clone()).await {
                Err(NotRestored::Stopped(error)) if may_lack_bucket(&error) => {
                    let defaults = BucketSettings::new();
                    let create = || self.client.set_bucket(&stored.bucket, &defaults);
                    if files::retried(create).await.is_err() {
                        return Err(NotRestored::Stopped(error));
                    }
                    tokio::time::sleep(pause).await;
                }
                restored => return restored,
            }
        }
        self.try_store(&stored, members).await
    }

    async fn try_store(
        &self,
        stored: &Stored,
        members: Vec<(ObjectKey, Bytes)>,
    ) -> Result<Restored, NotRestored> {
        let name = ObjectName { bucket: &stored.bucket, key: &stored.key };
        if StrongState::is_encoded(&stored.state) {
            let state = StrongState::decode(&stored.state).map_err(|error| error.to_string())?;
            if state.legacy.is_none() {
                return self.store_strong(name, &state).await;
            }
        }
        let mut object = Object::read(&stored.state, members)?;
        if object.is_deleted {
            return Ok(Restored::Deleted);
        }
        if object.values.is_empty() {
            self.expire_unfinished(name).await?;
            return Ok(Restored::Expired);
        }
        let newest_only = object.values.len() > 1 && self.keeps_one(name).await?;
        if newest_only {
            object.values.drain(..object.values.len() - 1);
        }
        // A typed value replaces all that is there, so it comes first.
        object.values.sort_by_key(|value| !is_typed(value));
        let bytes = object.values.iter().map(|value| value.value.len() as u64).sum();
        let is_stored = self.bring_back(name, object).await?;
        Ok(if is_stored { Restored::Stored { bytes, newest_only } } else { Restored::Kept })
    }

    /// Stores what is needed beside or in place of what is there. Returns false if that is nothing.
    async fn bring_back(
        &self,
        name: ObjectName<'_>,
        mut object: Object,
    ) -> Result<bool, ClientError> {
        let StoredObject { mut values, context, .. } = self.get(name).await?;
        let begun = values.iter().position(|value| is_provisional(value, &object.values));
        if begun.is_none() && self.keeps(&values, &object.values) {
            return Ok(false);
        }
        if self.only_reports(Action::of_put(&values), name) {
            return Ok(true);
        }
        let typed = values.iter().find(|value| is_typed(value));
        let typed = typed.and_then(|value| json::read(&value.value).ok());
        let (first, siblings) = (&object.values[0], &object.values[1..]);
        match typed.filter(|typed| object.is_like(typed)) {
            Some(stored) if !self.replaces => {
                let rest = (object.additions(stored), &without(siblings, &values)[..]);
                self.finish(name, first, rest, None).await?;
            }
            // A replacement would delete all members first, and may then be refused.
            Some(stored) if values.len() == 1 => {
                self.finish(name, first, (object.differences(stored), siblings), None).await?;
            }
            _ => {
                if let Some(begun) = begun.filter(|_| !self.replaces) {
                    // Only a write that has seen all siblings can replace the provisional one.
                    values.remove(begun);
                    object.values.extend(without(&values, &object.values));
                }
                self.write(name, &object, context.as_ref()).await?;
            }
        }
        Ok(true)
    }

    /// Ends what an interrupted restore has left of a typed object that has expired since.
    async fn expire_unfinished(&self, name: ObjectName<'_>) -> Result<(), ClientError> {
        if self.dry_run.is_none() && self.get(name).await?.values.iter().any(is_unfinished_typed) {
            self.ring.typed(name.bucket, name.key).expire(Some(SystemTime::now())).await?;
        }
        Ok(())
    }

    async fn get(&self, name: ObjectName<'_>) -> Result<StoredObject, ClientError> {
        files::retried(|| self.client.get_stored(name)).await
    }

    async fn keeps_one(&self, name: ObjectName<'_>) -> Result<bool, ClientError> {
        if name.bucket.starts_with(b"strong.") {
            return Ok(true);
        }
        let bucket = files::retried(|| self.client.bucket(name.bucket)).await?;
        Ok(bucket.get("conflicts").is_some_and(|conflicts| conflicts == "lww"))
    }

    /// Whether the values that were found stay as they are.
    fn keeps(&self, found: &[StoredValue], values: &[StoredValue]) -> bool {
        let are_same = || without(found, values).is_empty() && without(values, found).is_empty();
        !found.is_empty() && (!self.replaces || are_same())
    }

    /// Replaces what the context covers by the object.
    async fn write(
        &self,
        name: ObjectName<'_>,
        object: &Object,
        context: Option<&Context>,
    ) -> Result<(), ClientError> {
        let Some((first, siblings)) = object.values.split_first() else { return Ok(()) };
        if siblings.is_empty() && object.members() <= 1 {
            return self.put(name, first, context).await.map(drop);
        }
        let mut parts = object.parts().into_iter();
        let value = parts.next().map_or(first.value.clone(), |part| json::write(&part).into());
        let begun = StoredValue { value, expiry: provisional(first), ..first.clone() };
        let written = self.put(name, &begun, context).await?;
        self.finish(
            name,
            first,
            (parts.map(Update::with_members_of).collect(), siblings),
            written.as_ref(),
        )
        .await
    }

    /// Writes members and siblings, and gives the first value its expiry. `begun` covers that value if it is a plain one.
    async fn finish(
        &self,
        name: ObjectName<'_>,
        first: &StoredValue,
        (updates, siblings): (Vec<Update>, &[StoredValue]),
        begun: Option<&Context>,
    ) -> Result<(), ClientError> {
        let typed = self.ring.typed(name.bucket, name.key);
        for update in &updates {
            typed.update(update).await?;
        }
        for sibling in siblings {
            self.put(name, sibling, None).await?;
        }
        if !is_typed(first) {
            return self.put(name, first, begun).await.map(drop);
        }
        let at = if let Expiry::At(at) = first.expiry { Some(at) } else { None };
        typed.expire(at).await.map(drop)
    }

    /// Stores a value, unless it has expired meanwhile. Returns a context that covers it.
    async fn put(
        &self,
        name: ObjectName<'_>,
        value: &StoredValue,
        context: Option<&Context>,
    ) -> Result<Option<Context>, ClientError> {
        match files::retried(|| self.client.store(name, value.clone(), context)).await {
            Err(_) if matches!(value.expiry, Expiry::At(at) if at <= SystemTime::now()) => Ok(None),
            written => Ok(written?.context),
        }
    }

    async fn store_strong(
        &self,
        name: ObjectName<'_>,
        state: &StrongState,
    ) -> Result<Restored, NotRestored> {
        let bucket = self.ring.strong(Bytes::copy_from_slice(name.bucket));
        let fence = Some(state.fence).filter(|fence| *fence > 0);
        let value = state.value().map(stored_value).transpose()?;
        let Some(Some(value)) = value else {
            // Writers with an old token must still be refused.
            if fence.is_some() && self.dry_run.is_none() {
                let conditions = Conditions { version: Some(0), fence };
                bucket.delete_if(name.key, conditions).await?;
            }
            return Ok(if value.is_some() { Restored::Expired } else { Restored::Deleted });
        };
        // A read doesn't show the fence, so a key with one is always written.
        let bytes = value.value.len() as u64;
        if self.replaces && fence.is_none() || self.dry_run.is_some() {
            let found = self.get(name).await?.values;
            if self.keeps(&found, std::slice::from_ref(&value)) {
                return Ok(Restored::Kept);
            }
            if self.only_reports(Action::of_put(&found), name) {
                return Ok(Restored::Stored { bytes, newest_only: false });
            }
        }
        let version = (!self.replaces).then_some(0);
        let store = |fence| bucket.store_if(name.key, value.clone(), Conditions { version, fence });
        let decided = match store(fence).await? {
            // The key has a higher fence by now, which a write without one leaves in place.
            Decided::Refused { version, .. } if self.replaces || version == 0 => {
                store(None).await?
            }
            decided => decided,
        };
        Ok(match decided {
            Decided::Done { .. } => Restored::Stored { bytes, newest_only: false },
            Decided::Refused { .. } => Restored::Kept,
        })
    }
}

/// The expiry of the first value while its object is unfinished. That of a typed one doesn't depend on the backup, since
/// the next restore may use a later one.
fn provisional(first: &StoredValue) -> Expiry {
    match first.expiry {
        Expiry::At(at) if !is_typed(first) => Expiry::At(at + Duration::from_millis(1)),
        _ => Expiry::At(UNIX_EPOCH + Duration::from_secs(FAR_FUTURE)),
    }
}

fn is_unfinished_typed(found: &StoredValue) -> bool {
    is_typed(found) && found.expiry == provisional(found)
}

/// Whether a restore has begun with the value that was found.
fn is_provisional(found: &StoredValue, values: &[StoredValue]) -> bool {
    let has_begun =
        |value: &StoredValue| found.value == value.value && found.expiry == provisional(value);
    is_unfinished_typed(found) || values.iter().any(has_begun)
}

/// Those of the values that are not among the others.
fn without(values: &[StoredValue], others: &[StoredValue]) -> Vec<StoredValue> {
    let is_new = |value: &&StoredValue| {
        !others.iter().any(|other| other.expiry == value.expiry && is_same(other, value, false))
    };
    values.iter().filter(is_new).cloned().collect()
}
