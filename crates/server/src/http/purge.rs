//! `DELETE /v1/kv/{bucket}?prefix=…`: lists the keys with a prefix, and deletes each as a client would.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::Serialize;
use stator_core::access::{Denied, Right};
use stator_core::object::{BucketName, ObjectKey};
use stator_db::{Guard, KeyScan, Mutation, Throttle};

use crate::clock;
use crate::http::front::Shared;
use crate::http::ndjson::{self, Source};
use crate::http::path::{self, PREFIX, Target};
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};

pub(super) const PARAMS: &[&str] =
    &[PREFIX, "r", "pr", "w", "pw", "dw", "node_confirms", "quorum", "timeout"];

/// How many deletes are in flight.
const BATCH: usize = 32;

/// The pause before a delete that a limit of requests has held back.
const LIMITED_PAUSE: Duration = Duration::from_millis(50);

/// How far a deletion by prefix has come.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = DeletionProgress))]
pub(super) struct Progress {
    /// The number of keys that were deleted so far.
    pub(super) deleted: u64,
    /// True in the last line.
    done: bool,
}

pub(super) struct Purge {
    front: Shared,
    options: DbOptions,
    scan: KeyScan,
    /// Listed keys that are yet to be deleted.
    keys: Vec<ObjectKey>,
    pub(super) progress: Progress,
}

pub(super) async fn answer(front: Shared, bucket: BucketName, target: Target<'_>) -> Answer {
    let options = QueryParams::parse(target.query, PARAMS)?.db_options()?;
    let prefix = path::bytes_in(target.query, PREFIX)?.unwrap_or_default();
    ndjson::respond(Purge::new(front, bucket, prefix, options)?).await
}

impl Purge {
    pub(super) fn new(
        front: Shared,
        bucket: BucketName,
        prefix: Bytes,
        options: DbOptions,
    ) -> Result<Self, Problem> {
        // An unset shell variable must not empty a bucket.
        if prefix.is_empty() {
            let detail = "prefix= is empty, so nothing was deleted: to delete all keys, drop the bucket with DELETE /v1/buckets/BUCKET";
            return Err(Problem::new(kind::QUERY_INVALID, detail));
        }
        let allowed = front.client.may_on_prefix(&[Right::List, Right::Delete], &bucket, &prefix);
        allowed.map_err(|denied| Problem::from(&denied))?;
        let scan = KeyScan::new(bucket, prefix, None);
        Ok(Self { front, options, scan, keys: Vec::new(), progress: Progress::default() })
    }

    /// Each key counts as a request. At the limit, the deletion slows down.
    async fn delete(&self, key: ObjectKey) -> Result<(), Problem> {
        while let Err(Denied::TooFast { .. }) =
            self.front.client.count(|| [(key.bucket().clone(), 1)].into())
        {
            tokio::time::sleep(LIMITED_PAUSE).await;
        }
        let scope = self.front.budget().scope();
        let db = self.front.db(self.options).with_budget(&scope);
        db.write(key, Mutation::Delete, Guard::default()).await.map(drop).map_err(Problem::of_write)
    }
}

impl Source for Purge {
    const INTENT: Intent = Intent::Write;

    fn is_done(&self) -> bool {
        self.progress.done
    }

    async fn step(&mut self) -> Result<Bytes, Problem> {
        if self.keys.is_empty() {
            let page = self.scan.page(&self.front.db(self.options), Throttle::PAGE).await;
            let (mut entries, at) = (page.map_err(Problem::of_write)?, clock::now());
            entries.retain(|entry| entry.outline.outlined_versions(at).values > 0);
            self.keys = entries.into_iter().rev().map(|entry| entry.key).collect();
        }
        let batch = self.keys.split_off(self.keys.len().saturating_sub(BATCH));
        for deleted in join_all(batch.into_iter().map(|key| self.delete(key))).await {
            deleted?;
            self.progress.deleted += 1;
        }
        self.progress.done = self.keys.is_empty() && self.scan.is_done();
        Ok(ndjson::line(&self.progress).into())
    }
}
