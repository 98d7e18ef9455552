//! Finds `strong.…` buckets that were created as ordinary buckets by a version without strong keys.

use std::time::Duration;

use serde::Serialize;
use stator_client::human::counted;
use stator_client::timer::timeout;
use stator_client::{BucketDocument, Client, StoredBucketDocument};
use stator_tool::bucket::Bucket;

/// The timeout for listing buckets and for fetching their usage. It is short because both requests wait for
/// unresponsive members, and the status is needed most during an outage.
const TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct LegacyBucket {
    bucket: String,
    /// The number of keys with siblings, if known.
    conflicts: Option<u64>,
}

impl LegacyBucket {
    pub(super) fn advice(&self) -> String {
        let siblings = match self.conflicts {
            None | Some(0) => String::new(),
            Some(keys) => format!(" (siblings remain in {})", counted(keys, "key")),
        };
        format!(
            "{} was created as an ordinary bucket, but its name makes its keys strong{siblings}. A put replaces all \
             values of a key, and quorums are refused. To keep using siblings, copy it to another name: see \
             \"Upgrading\" in docs/upgrading.md",
            self.bucket
        )
    }
}

/// Returns the non-empty legacy buckets, or an empty list if buckets can't be listed.
pub(super) async fn find(client: &Client) -> Vec<LegacyBucket> {
    let Ok(Ok(list)) = timeout(TIMEOUT, client.buckets()).await else { return Vec::new() };
    if !list.buckets.iter().any(|bucket| legacy_name(bucket).is_some()) {
        return Vec::new();
    }
    let stored = timeout(TIMEOUT, client.stored()).await.ok().and_then(Result::ok);
    select_legacy(&list.buckets, &stored.unwrap_or_default().buckets)
}

fn select_legacy(buckets: &[BucketDocument], stored: &[StoredBucketDocument]) -> Vec<LegacyBucket> {
    let legacy = buckets.iter().filter_map(legacy_name).filter_map(|name| {
        let counts = stored.iter().find(|counts| counts.bucket == name);
        let is_empty = counts.is_some_and(|counts| counts.exact && counts.stored.objects == 0);
        let conflicts = counts.map(|counts| counts.stored.conflicts);
        (!is_empty).then_some(LegacyBucket { bucket: name, conflicts })
    });
    legacy.collect()
}

fn legacy_name(document: &BucketDocument) -> Option<String> {
    let bucket = Bucket::from(document.clone());
    bucket.is_legacy().then(|| bucket.name().to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stator_client::StoredDocument;

    use super::*;

    #[test]
    fn reports_non_empty_legacy_buckets() {
        let buckets = [
            ("lists", "siblings"),
            ("strong.locks", "lww"),
            ("strong.lists", "siblings"),
            ("strong.emptied", "siblings"),
            ("strong.uncounted", "siblings"),
        ]
        .map(|(name, rule)| {
            serde_json::from_value(json!({ "bucket": name, "conflicts": rule })).expect("an object")
        });
        let stored = [("strong.lists", 2), ("strong.emptied", 0)].map(|(name, objects)| {
            let stored =
                StoredDocument { objects, conflicts: objects, ..StoredDocument::default() };
            StoredBucketDocument { bucket: name.to_owned(), stored, exact: true }
        });
        let expected = [("strong.lists", Some(2)), ("strong.uncounted", None)]
            .map(|(name, conflicts)| LegacyBucket { bucket: name.to_owned(), conflicts });
        assert_eq!(select_legacy(&buckets, &stored), expected);
    }
}
