//! `DELETE /v1/kv/{bucket}?prefix=…`: lists the keys under a prefix and issues an ordinary delete for each.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use serde::Serialize;
use stator_core::access::{Denied, Permission};
use stator_core::object::{BucketName, Key};
use stator_core::protocol::request::{ListEntry, Outcome};
use stator_db::{BulkDelete, Error, KeyScan, Throttle};

use crate::clock;
use crate::http::api_state::SharedApi;
use crate::http::ndjson::{self, Source};
use crate::http::path::{self, PREFIX, Target};
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::{DbOptions, PREFIX_DELETE_PARAMS, QueryParams};

/// The maximum number of concurrent deletes.
const BATCH_SIZE: usize = 32;

/// The delay before retrying a rate-limited delete.
const RATE_LIMIT_BACKOFF: Duration = Duration::from_millis(50);

/// After waiting this long, the deletion competes with other requests for the rate limit, so that it isn't starved.
const MAX_YIELD_TIME: Duration = Duration::from_secs(1);

/// Keys are listed again after this long, to notice newer writes while the deletion is slow.
const MAX_PAGE_AGE: Duration = Duration::from_secs(1);

/// How far a deletion by prefix has come.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = DeletionProgress))]
pub(in crate::http) struct Progress {
    /// The number of keys that were deleted so far.
    pub(in crate::http) deleted: u64,
    /// The number of keys that were kept because they were written after the deletion began, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::http) spared: Option<u64>,
    /// True in the last line.
    done: bool,
}

pub(in crate::http) struct PrefixDelete {
    api: SharedApi,
    options: DbOptions,
    scan: KeyScan,
    /// Listed keys that are yet to be deleted.
    keys: Vec<ListEntry>,
    listed_at: Instant,
    /// The last key that was deleted or spared.
    last_key: Option<Key>,
    deletion: BulkDelete,
    pub(in crate::http) progress: Progress,
}

pub(super) async fn handle(
    api: SharedApi,
    bucket: BucketName,
    target: Target<'_>,
) -> HandlerResult {
    let options = QueryParams::parse(target.query, PREFIX_DELETE_PARAMS)?.db_options()?;
    let prefix = path::query_bytes(target.query, PREFIX)?.unwrap_or_default();
    ndjson::respond(PrefixDelete::new(api, bucket, prefix, options)?).await
}

impl PrefixDelete {
    pub(in crate::http) fn new(
        api: SharedApi,
        bucket: BucketName,
        prefix: Bytes,
        options: DbOptions,
    ) -> Result<Self, Problem> {
        // Reject an empty prefix, so that an unset shell variable can't wipe a bucket.
        if prefix.is_empty() {
            let detail = "DELETE requires a key or a prefix, but the URL names only a bucket: use /v1/kv/BUCKET/KEY or /v1/kv/BUCKET?prefix=PREFIX. To delete all keys, drop the bucket with DELETE /v1/buckets/BUCKET";
            return Err(Problem::new(kind::QUERY_INVALID, detail));
        }
        let allowed =
            api.backend.authorize_prefix(&[Permission::List, Permission::Delete], &bucket, &prefix);
        allowed.map_err(|denied| Problem::from(&denied))?;
        api.check_not_replaced(&bucket)?;
        api.backend.audit_prefix_delete(&bucket, &prefix);
        let scan = KeyScan::new(bucket, prefix, None);
        let deletion = api.start_bulk_delete(options);
        Ok(Self {
            api,
            options,
            scan,
            keys: Vec::new(),
            listed_at: Instant::now(),
            last_key: None,
            deletion,
            progress: Progress::default(),
        })
    }

    async fn delete_batch(&mut self) -> Result<(), Error> {
        if !self.keys.is_empty() && self.listed_at.elapsed() > MAX_PAGE_AGE {
            self.keys.clear();
            self.scan.rewind(self.last_key.clone());
        }
        if self.keys.is_empty() {
            let db = self.api.db(self.options);
            self.deletion.begin_page(&db).await;
            let page = self.scan.next_page(&db, Throttle::PAGE_SIZE).await?;
            self.listed_at = Instant::now();
            let (entries, skipped): (Vec<_>, Vec<_>) = page.into_iter().partition(is_live);
            db.confirm_skipped(&skipped).await?;
            self.keys = entries.into_iter().rev().collect();
        }
        let batch = self.next_batch().await;
        if let Some(last) = batch.last() {
            self.last_key = Some(last.key.key().clone());
        }
        let results = join_all(batch.into_iter().map(|entry| self.delete(entry))).await;
        for result in &results {
            match result {
                Ok(true) => self.progress.deleted += 1,
                Ok(false) => *self.progress.spared.get_or_insert(0) += 1,
                Err(_) => {}
            }
        }
        // Report an indeterminate error in preference to a refusal.
        if let Some(error) = results
            .into_iter()
            .filter_map(Result::err)
            .min_by_key(|error| error.outcome() == Outcome::Refused)
        {
            return Err(error);
        }
        self.progress.done = self.keys.is_empty() && self.scan.is_done();
        Ok(())
    }

    /// Takes the next batch, charging each key to the rate limit. When rate-limited, returns a smaller batch
    /// rather than waiting to fill it. This keeps progress lines flowing, and writing them is the only way to
    /// detect a disconnect if the client sent extra bytes after its request.
    async fn next_batch(&mut self) -> Vec<ListEntry> {
        let (mut batch, started_at) = (Vec::new(), Instant::now());
        while let Some(ListEntry { key, .. }) =
            self.keys.last().filter(|_| batch.len() < BATCH_SIZE)
        {
            let result = if batch.is_empty() && started_at.elapsed() > MAX_YIELD_TIME {
                self.api.backend.charge_requests(|| [(key.bucket().clone(), 1)].into())
            } else {
                self.api.backend.charge_bulk_request(key.bucket())
            };
            match result {
                Err(Denied::RateLimited { .. }) if batch.is_empty() => {
                    tokio::time::sleep(RATE_LIMIT_BACKOFF).await;
                }
                Err(Denied::RateLimited { .. }) => break,
                _ => batch.extend(self.keys.pop()),
            }
        }
        batch
    }

    /// Returns whether the key was deleted.
    async fn delete(&self, entry: ListEntry) -> Result<bool, Error> {
        let scope = self.api.budget().scope();
        let db = self.api.db(self.options).with_budget(&scope);
        self.deletion.delete(&db, entry).await
    }
}

fn is_live(entry: &ListEntry) -> bool {
    entry.outline.outlined_versions(clock::now()).values > 0
}

impl Source for PrefixDelete {
    const INTENT: Intent = Intent::Write;

    fn is_done(&self) -> bool {
        self.progress.done
    }

    async fn step(&mut self) -> Result<Bytes, Problem> {
        match self.delete_batch().await {
            Ok(()) => Ok(ndjson::line(&self.progress).into()),
            Err(error) if self.progress.deleted > 0 => {
                Err(Problem::from_write(error.after_write()))
            }
            Err(error) => Err(Problem::from_write(error)),
        }
    }
}
