//! Copies one bucket to another through the change feed, so that concurrent writes are included.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use stator_client::{
    BucketSettings, ChangeEvent, ChangesQuery, Client, ClientError, ObjectName, RequestOptions,
    StoredValue,
};
use stator_tool::failure::Failure;
use stator_tool::keys::format_key;

use super::store::{Buckets, Store, StoreError, StoreOutcome};
use super::totals::Totals;
use crate::progress::Progress;
use crate::{files, properties};

/// The number of keys at which a batch is applied.
const MAX_BATCH_KEYS: usize = 1024;
/// The total value size at which a batch is applied.
const MAX_BATCH_BYTES: usize = 32 << 20;

/// A copy from one bucket to another.
pub struct BucketCopy {
    pub client: Client,
    pub source: Bytes,
    pub target: Bytes,
    pub jobs: usize,
    /// Whether to keep following changes after catching up.
    pub follow: bool,
}

impl BucketCopy {
    /// Creates the target with the source's properties plus `changes`. An existing target only gets
    /// `changes`.
    pub async fn prepare(&self, changes: BucketSettings) -> Result<(), Failure> {
        // Listing makes the node discover buckets that were just created on other nodes.
        self.client.buckets().await?;
        let source = self.client.bucket(&self.source).await?;
        if !properties::exists(&source) {
            return Err(Failure::usage(format!("there is no bucket {}", format_key(&self.source)))
                .with_advice("see all with `stator bucket list`"));
        }
        let mut settings = BucketSettings::new();
        if !properties::exists(&self.client.bucket(&self.target).await?) {
            settings = properties::overrides(&source, &properties::defaults(&self.client).await?);
            properties::drop_inapplicable(&self.target, &mut settings);
            // Don't copy the source's quorums, which may be impossible with the new replica count.
            if changes.contains_key("n") {
                settings.retain(|name, _| !properties::QUORUM_FIELDS.contains(&name.as_str()));
            }
        }
        settings.extend(changes);
        if !settings.is_empty() {
            files::retry(|| self.client.set_bucket(&self.target, &settings)).await?;
        }
        Ok(())
    }

    pub async fn run(&self, totals: &mut Totals, progress: &impl Progress) -> Result<(), Failure> {
        let mut store = Store::new(self.client.clone(), Buckets::One);
        store.operation = "copy";
        let drops = self.target_drops().await?;
        let mut changes = self
            .client
            .changes(&self.source, ChangesQuery { once: !self.follow, ..ChangesQuery::default() });
        // Keep only the last change per key, so that a batch never writes one key twice concurrently.
        let (mut batch, mut bytes, mut has_caught_up) = (BTreeMap::new(), 0, false);
        while let Some(event) = changes.next().await.map_err(|error| self.source_failure(error))? {
            let is_caught_up = matches!(event, ChangeEvent::Position { caught_up: true, .. });
            let is_position = matches!(event, ChangeEvent::Position { .. });
            match event {
                ChangeEvent::Put { key, object } => {
                    bytes += object.values.iter().map(|value| value.value.len()).sum::<usize>();
                    batch.insert(key, object.values);
                }
                ChangeEvent::Delete { key } => _ = batch.insert(key, Vec::new()),
                ChangeEvent::Position { .. } => {}
            }
            if is_position || batch.len() >= MAX_BATCH_KEYS || bytes >= MAX_BATCH_BYTES {
                if self.target_drops().await? != drops {
                    let message = format!(
                        "the copy has stopped, since {} was dropped",
                        format_key(&self.target)
                    );
                    return Err(
                        Failure::new(message).with_advice("run the copy again to create it anew")
                    );
                }
                self.apply(&store, std::mem::take(&mut batch), totals, progress).await?;
                bytes = 0;
            }
            if self.follow && is_caught_up && !std::mem::replace(&mut has_caught_up, true) {
                progress.note("the copy has caught up, and follows later changes: stop it with Ctrl-C once nothing writes to the source");
            }
        }
        Ok(())
    }

    async fn target_drops(&self) -> Result<Option<Value>, ClientError> {
        Ok(files::retry(|| self.client.bucket(&self.target)).await?.remove("drops"))
    }

    fn source_failure(&self, error: ClientError) -> Failure {
        if !matches!(&error, ClientError::Problem(problem) if problem.status == 410) {
            return error.into();
        }
        let (source, target) = (format_key(&self.source), format_key(&self.target));
        Failure::new(format!("the copy has stopped, since {source} was dropped or its change feed has a gap; {target} keeps what was copied")).with_advice(format!("if {source} still exists, drop {target} and copy again"))
    }

    async fn apply(
        &self,
        store: &Store,
        batch: BTreeMap<Bytes, Vec<StoredValue>>,
        totals: &mut Totals,
        progress: &impl Progress,
    ) -> Result<(), Failure> {
        let write = async |(key, values): (Bytes, Vec<StoredValue>)| {
            (self.write(store, &key, values).await, key)
        };
        let mut writes = stream::iter(batch).map(write).buffer_unordered(self.jobs);
        while let Some((result, key)) = writes.next().await {
            totals.read += 1;
            progress.advance(1);
            match result {
                Ok(Some(outcome)) => totals.add(&outcome),
                Ok(None) => totals.deleted += 1,
                Err(StoreError::Fatal(failure)) => return Err(failure),
                Err(failure) => {
                    totals.add_failure(&failure);
                    if let StoreError::Failed { reason, .. } | StoreError::Denied(reason) = failure
                    {
                        progress.failed(&format_key(&key), &reason);
                    }
                }
            }
        }
        Ok(())
    }

    /// Stores a key's values. If there are none, deletes the key and returns `None`.
    async fn write(
        &self,
        store: &Store,
        key: &[u8],
        values: Vec<StoredValue>,
    ) -> Result<Option<StoreOutcome>, StoreError> {
        if !values.is_empty() {
            return store.store(&self.target, key, values).await.map(Some);
        }
        let (name, options) = (ObjectName { bucket: &self.target, key }, RequestOptions::default());
        let result = files::retry(|| self.client.delete(name, None, &options)).await;
        result.map(|_| None).map_err(|error| StoreError::Failed {
            reason: error.to_string(),
            outcome: error.outcome(),
        })
    }
}
