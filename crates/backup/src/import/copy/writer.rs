//! Applies one key's state to the target.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use stator_client::types::{Update, json};
use stator_client::{
    Client, ClientError, Conditions, Decided, Expiry, ObjectName, RequestOptions, RingClient,
    StoredObject, StoredValue, StrongBucket,
};

use super::decision::{Decision, decide, write_time};
use super::journal::Entry;
use crate::collection::{differences, into_members, is_typed};
use crate::files;
use crate::import::store::{NewValues, Store};

/// A collection that expires sooner than this is replaced, instead of updated member by member.
const MIN_REMAINING_LIFETIME: Duration = Duration::from_mins(1);

/// A state of the source, with the copy's record of its key.
pub(super) struct KeyChange {
    pub(super) key: Bytes,
    pub(super) object: NewValues,
    /// The source's fence, or 0.
    pub(super) fence: u64,
    pub(super) entry: Option<Entry>,
    /// Whether applications may use the target.
    pub(super) is_in_use: bool,
}

impl KeyChange {
    /// The time at which to judge the entry.
    pub(super) fn time(&self) -> SystemTime {
        let now = SystemTime::now();
        if self.is_in_use { write_time(&self.object.values, now) } else { now }
    }
}

pub(super) struct Writer {
    pub(super) client: Client,
    pub(super) ring: RingClient,
    pub(super) store: Store,
    pub(super) bucket: Bytes,
    /// Set if the target is strong.
    pub(super) strong: Option<StrongBucket>,
    /// Set if the target's own `r` could miss the copy's last write.
    pub(super) read_quorum: Option<u8>,
    pub(super) overwrite: bool,
}

/// A decision, and the target's state that it rests on.
pub(super) struct Plan {
    decision: Decision,
    existing: StoredObject,
    needs_fence: bool,
}

impl Plan {
    pub(super) fn writes(&self) -> bool {
        match self.decision {
            Decision::Replace | Decision::Delete => true,
            Decision::Equal => self.needs_fence,
            Decision::Keep | Decision::Conflict | Decision::FenceBlocked => false,
        }
    }
}

impl Writer {
    pub(super) async fn plan(&self, change: &KeyChange) -> Result<Plan, ClientError> {
        let name = ObjectName { bucket: &self.bucket, key: &change.key };
        let existing = self.read(name).await?;
        let (entry, values) = (change.entry.as_ref(), &change.object.values);
        let decision = decide(entry, values, &existing.values, self.overwrite, change.time());
        let needs_fence = change.fence > 0
            && files::retry(|| self.client.tokens(name)).await?.fence < change.fence;
        let decision = if needs_fence && decision == Decision::Keep {
            Decision::FenceBlocked
        } else {
            decision
        };
        Ok(Plan { decision, existing, needs_fence })
    }

    /// Returns `false` if the key is strong, and has changed since the plan.
    pub(super) async fn execute(
        &self,
        change: &KeyChange,
        plan: &Plan,
    ) -> Result<bool, ClientError> {
        let name = ObjectName { bucket: &self.bucket, key: &change.key };
        self.write(name, &change.object, &plan.existing, plan.needs_fence.then_some(change.fence))
            .await
    }

    /// Returns the decision of an executed plan, and the key's new entry.
    pub(super) async fn finish(
        &self,
        change: &KeyChange,
        plan: Plan,
    ) -> Result<(Decision, Option<Entry>), ClientError> {
        if !plan.writes() && plan.decision != Decision::Equal {
            // Without a value in the source, there is nothing that could undo a delete.
            let is_contested = change.is_in_use && !change.object.values.is_empty();
            let target = if is_contested { &plan.existing.values[..] } else { &[] };
            return Ok((plan.decision, Entry::with_foreign(change.entry.clone(), target)));
        }
        let (name, values) =
            (ObjectName { bucket: &self.bucket, key: &change.key }, &change.object.values);
        let stored = if plan.writes() && !values.is_empty() {
            self.read(name).await?
        } else {
            plan.existing
        };
        // A deleted key keeps an entry: its delete may come again, after the application has reused the key.
        let now = SystemTime::now();
        let entry = Entry::new(values, &stored.values).with_past_expiry(change.entry.as_ref(), now);
        // The application may have deleted a collection between two of the copy's requests, leaving only the later members.
        let is_damaged = change.is_in_use && entry.is_incomplete(values, now);
        Ok((if is_damaged { Decision::Conflict } else { plan.decision }, Some(entry)))
    }

    async fn read(&self, name: ObjectName<'_>) -> Result<StoredObject, ClientError> {
        files::retry(|| self.client.get_stored_from(name, self.read_quorum)).await
    }

    /// The changed members, if both values are collections of one kind. A replacement would empty the collection
    /// for a moment. But it needs no read, so it remains the choice if the target's `r` could miss a member.
    fn member_updates(&self, new: &[StoredValue], old: &[StoredValue]) -> Option<Vec<Update>> {
        let document = |values: &[StoredValue]| match values {
            [value] if is_typed(value) && self.read_quorum.is_none() => {
                json::read(&value.value).ok()
            }
            _ => None,
        };
        // If the old value expired during the updates, the unchanged members would be gone.
        let soon = SystemTime::now() + MIN_REMAINING_LIFETIME;
        if old.iter().any(|value| matches!(value.expiry, Expiry::At(at) if at < soon)) {
            return None;
        }
        let (old, new) = (document(old)?, document(new)?);
        let container = new.kind().container().filter(|_| new.kind() == old.kind())?;
        Some(differences(container, old, &into_members(new)))
    }

    async fn update(
        &self,
        name: ObjectName<'_>,
        updates: &[Update],
        expiry: Expiry,
        old_expiry: Expiry,
    ) -> Result<(), ClientError> {
        let typed = self.ring.typed(name.bucket, name.key);
        for update in updates {
            self.store.update(&typed, update).await?;
        }
        if expiry != old_expiry {
            let at = if let Expiry::At(at) = expiry { Some(at) } else { None };
            files::retry(|| typed.expire(at)).await?;
        }
        Ok(())
    }

    /// Replaces `existing`. Returns `false` if the key is strong, and has changed since.
    async fn write(
        &self,
        name: ObjectName<'_>,
        object: &NewValues,
        existing: &StoredObject,
        fence: Option<u64>,
    ) -> Result<bool, ClientError> {
        let (context, options) = (existing.context.as_ref(), RequestOptions::default());
        let version = existing.etag.as_ref().and_then(|tag| tag.trim_matches('"').parse().ok());
        let conditions = Conditions { version: Some(version.unwrap_or(0)), fence };
        let decided = match (&self.strong, object.values.first()) {
            (Some(bucket), Some(value)) => {
                files::retry(|| bucket.store_if(name.key, value.clone(), conditions)).await?
            }
            (Some(bucket), None) => files::retry(|| bucket.delete_if(name.key, conditions)).await?,
            (None, Some(value)) => {
                if let Some(updates) = self.member_updates(&object.values, &existing.values) {
                    let old_expiry = existing.values[0].expiry;
                    return self
                        .update(name, &updates, value.expiry, old_expiry)
                        .await
                        .map(|()| true);
                }
                return self.store.replace(name, object, context).await.map(|()| true);
            }
            (None, None) => {
                return files::retry(|| self.client.delete(name, context, &options))
                    .await
                    .map(|_| true);
            }
        };
        Ok(matches!(decided, Decided::Done { .. }))
    }
}
