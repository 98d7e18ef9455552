//! Counts what a deletion by prefix or the drop of a bucket would delete.

use std::time::Duration;

use bytes::Bytes;
use maud::{Markup, html};
use stator_core::object::BucketName;
use stator_db::{KeyScan, Throttle};
use tokio::time::Instant;

use super::browse;
use super::keys::{KeyFilter, KeyPage};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::console::format;
use crate::http::problem::Problem;
use crate::http::query::DbOptions;
use crate::http::stored::level::{LevelQuery, LevelUsage, TimedScan};

/// The time limit for counting.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of keys that are shown as examples.
const MAX_EXAMPLES: usize = 10;

/// The keys with a prefix. They are listed as the deletion lists them, since a sample of a large bucket could miss all.
pub(super) struct PrefixExtent {
    pub(super) keys: u64,
    /// If not, there may be more.
    pub(super) is_exact: bool,
    first: KeyPage,
}

impl PrefixExtent {
    pub(super) async fn count(
        api: &ApiState,
        bucket: &BucketName,
        prefix: &Bytes,
    ) -> Result<Self, Problem> {
        let db = api.db(DbOptions::default());
        let mut scan = KeyScan::new(bucket.clone(), prefix.clone(), None);
        let mut first = KeyPage::new(KeyFilter::default());
        let mut keys = 0;
        let deadline = Instant::now() + COUNT_TIMEOUT;
        while !scan.is_done() && Instant::now() < deadline {
            let page =
                scan.next_page(&db, Throttle::PAGE_SIZE).await.map_err(Problem::from_read)?;
            let now = clock::now();
            for entry in page {
                keys += u64::from(entry.outline.outlined_versions(now).values > 0);
                first.add(&entry, now);
            }
        }
        first.rows.truncate(MAX_EXAMPLES);
        Ok(Self { keys, is_exact: scan.is_done(), first })
    }

    pub(super) fn summary(&self) -> String {
        let at_least = if self.is_exact { "" } else { "at least " };
        format!("{at_least}{}", keys(self.keys))
    }

    pub(super) fn render(&self, bucket: &BucketName, prefix: &[u8]) -> Markup {
        let rows = &self.first.rows;
        html! {
            p {
                "This deletes all keys in " (format::name(bucket.as_bytes())) " that begin with " (format::name(prefix))
                ": " strong { (self.summary()) } "."
            }
            @if !rows.is_empty() { (browse::table(bucket, b"", rows)) }
            @if self.keys > rows.len() as u64 { p class="quiet" { "These are the first " (rows.len()) "." } }
        }
    }
}

/// Describes what a bucket holds. It can be dropped even if it can't be listed.
pub(super) async fn of_bucket(api: &ApiState, bucket: &BucketName) -> Markup {
    let size =
        if api.backend.can_list_all(bucket) { measure(api, bucket).await.ok() } else { None };
    html! {
        p {
            "This deletes the bucket " (format::name(bucket.as_bytes())) " with its properties and all its keys: "
            strong { (size.as_deref().unwrap_or("they can’t be counted")) } "."
        }
    }
}

async fn measure(api: &ApiState, bucket: &BucketName) -> Result<String, Problem> {
    let mut scan = TimedScan::new(api, bucket.clone(), None, COUNT_TIMEOUT)?;
    let mut usage = LevelUsage::new(LevelQuery::default());
    while let Some(page) = scan.next(api).await? {
        for entry in &page.entries {
            usage.add(entry);
        }
    }
    let total = usage.estimate(usage.total, &scan);
    let about = if usage.is_exact(&scan) { "" } else { "about " };
    Ok(format!("{about}{}, {}", keys(total.objects), format::bytes(total.bytes)))
}

fn keys(count: u64) -> String {
    format!("{} {}", format::count(count), if count == 1 { "key" } else { "keys" })
}
