//! Copies a bucket to another one through the change feed, so that writes during the copy arrive too.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use stator_client::{
    BucketSettings, ChangeEvent, ChangesQuery, Client, ClientError, ObjectName, RequestOptions,
    StoredValue,
};
use stator_tool::failure::Failure;
use stator_tool::keys::show;

use super::store::{Buckets, NotStored, Store, Stored};
use super::totals::Totals;
use crate::progress::Progress;
use crate::{files, properties};

/// Changes are applied when there are this many, or this many bytes of them.
const BATCH: usize = 1024;
const BATCH_BYTES: usize = 32 << 20;

/// A copy from one bucket to another.
pub struct BucketCopy {
    pub client: Client,
    pub source: Bytes,
    pub target: Bytes,
    pub jobs: usize,
    /// Whether it goes on with later changes once it has caught up.
    pub follows: bool,
}

impl BucketCopy {
    /// Creates the target with the source's properties and these changes. One that exists only gets the changes.
    pub async fn prepare(&self, changes: BucketSettings) -> Result<(), Failure> {
        let exists = |bucket: &BucketSettings| bucket.get("made") != Some(&Value::Bool(false));
        // Makes the node learn of buckets that were just created at others.
        self.client.buckets().await?;
        let source = self.client.bucket(&self.source).await?;
        if !exists(&source) {
            return Err(Failure::usage(format!("there is no bucket {}", show(&self.source)))
                .try_next("see all with `stator bucket list`"));
        }
        let mut settings = BucketSettings::new();
        if !exists(&self.client.bucket(&self.target).await?) {
            settings = properties::chosen(&source, &properties::defaults(&self.client).await?);
            properties::drop_inapplicable(&self.target, &mut settings);
            // Quorums that were chosen for another number of replicas may be impossible.
            if changes.contains_key("n") {
                settings.retain(|name, _| !properties::QUORUMS.contains(&name.as_str()));
            }
        }
        settings.extend(changes);
        if !settings.is_empty() {
            files::retried(|| self.client.set_bucket(&self.target, &settings)).await?;
        }
        Ok(())
    }

    pub async fn run(&self, totals: &mut Totals, progress: &impl Progress) -> Result<(), Failure> {
        let mut store = Store::new(self.client.clone(), Buckets::One);
        store.noun = "copy";
        let drops = self.target_drops().await?;
        let mut changes = self
            .client
            .changes(&self.source, ChangesQuery { once: !self.follows, ..ChangesQuery::default() });
        // Only the last change of a key counts, so no two writes of one key race.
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
            if is_position || batch.len() >= BATCH || bytes >= BATCH_BYTES {
                if self.target_drops().await? != drops {
                    let what =
                        format!("the copy has stopped, since {} was dropped", show(&self.target));
                    return Err(Failure::new(what).try_next("run the copy again to create it anew"));
                }
                self.apply(&store, std::mem::take(&mut batch), totals, progress).await?;
                bytes = 0;
            }
            if self.follows && is_caught_up && !std::mem::replace(&mut has_caught_up, true) {
                progress.note("the copy has caught up, and follows later changes: stop it with Ctrl-C once nothing writes to the source");
            }
        }
        Ok(())
    }

    async fn target_drops(&self) -> Result<Option<Value>, ClientError> {
        Ok(files::retried(|| self.client.bucket(&self.target)).await?.remove("drops"))
    }

    fn source_failure(&self, error: ClientError) -> Failure {
        if !matches!(&error, ClientError::Problem(problem) if problem.status == 410) {
            return error.into();
        }
        let (source, target) = (show(&self.source), show(&self.target));
        Failure::new(format!("the copy has stopped, since {source} was dropped or its change feed has a gap; {target} keeps what was copied")).try_next(format!("if {source} still exists, drop {target} and copy again"))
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
        let mut written = stream::iter(batch).map(write).buffer_unordered(self.jobs);
        while let Some((result, key)) = written.next().await {
            totals.read += 1;
            progress.advance(1);
            match result {
                Ok(Some(stored)) => totals.add(&stored),
                Ok(None) => totals.deleted += 1,
                Err(NotStored::Fatal(failure)) => return Err(failure),
                Err(failure) => {
                    totals.fail(&failure);
                    if let NotStored::Failed { why, .. } | NotStored::Denied(why) = failure {
                        progress.failed(&show(&key), &why);
                    }
                }
            }
        }
        Ok(())
    }

    /// Stores the values of a key. Without any, it deletes the key and returns none.
    async fn write(
        &self,
        store: &Store,
        key: &[u8],
        values: Vec<StoredValue>,
    ) -> Result<Option<Stored>, NotStored> {
        if !values.is_empty() {
            return store.store(&self.target, key, values).await.map(Some);
        }
        let (name, options) = (ObjectName { bucket: &self.target, key }, RequestOptions::default());
        let deleted = files::retried(|| self.client.delete(name, None, &options)).await;
        deleted
            .map(|_| None)
            .map_err(|error| NotStored::Failed { why: error.to_string(), outcome: error.outcome() })
    }
}
