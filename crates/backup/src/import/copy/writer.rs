//! Applies one key's state to the target.

use std::time::SystemTime;

use bytes::Bytes;
use stator_client::{
    Client, ClientError, Conditions, Decided, ObjectName, RequestOptions, StoredObject,
    StrongBucket,
};

use super::decision::{Decision, decide};
use super::journal::Entry;
use crate::files;
use crate::import::store::{NewValues, Store};

/// A state of the source, with the copy's record of its key.
pub(super) struct KeyChange {
    pub(super) key: Bytes,
    pub(super) object: NewValues,
    /// The source's fence, or 0.
    pub(super) fence: u64,
    pub(super) entry: Option<Entry>,
}

pub(super) struct Writer {
    pub(super) client: Client,
    pub(super) store: Store,
    pub(super) bucket: Bytes,
    /// Set if the target is strong.
    pub(super) strong: Option<StrongBucket>,
    /// Set if the target's own `r` could miss the copy's last write.
    pub(super) read_quorum: Option<u8>,
    pub(super) overwrite: bool,
}

impl Writer {
    /// Returns the decision, and the key's new entry.
    pub(super) async fn apply(
        &self,
        change: &KeyChange,
    ) -> Result<(Decision, Option<Entry>), ClientError> {
        let (name, values) =
            (ObjectName { bucket: &self.bucket, key: &change.key }, &change.object.values);
        let mut existing = self.read(name).await?;
        let decision = decide(
            change.entry.as_ref(),
            values,
            &existing.values,
            self.overwrite,
            SystemTime::now(),
        );
        let needs_fence = change.fence > 0
            && files::retry(|| self.client.tokens(name)).await?.fence < change.fence;
        if matches!(decision, Decision::Keep | Decision::Conflict) {
            return Ok((
                if needs_fence && decision == Decision::Keep {
                    Decision::FenceBlocked
                } else {
                    decision
                },
                change.entry.clone(),
            ));
        }
        if decision != Decision::Equal || needs_fence {
            if !self
                .write(name, &change.object, &existing, needs_fence.then_some(change.fence))
                .await?
            {
                return Ok((Decision::Conflict, change.entry.clone()));
            }
            if !values.is_empty() {
                existing = self.read(name).await?;
            }
        }
        // A deleted key keeps an entry: its delete may come again, after the application has reused the key.
        Ok((decision, Some(Entry::new(values, &existing.values))))
    }

    async fn read(&self, name: ObjectName<'_>) -> Result<StoredObject, ClientError> {
        files::retry(|| self.client.get_stored_from(name, self.read_quorum)).await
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
            (None, Some(_)) => {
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
