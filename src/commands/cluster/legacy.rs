//! Finds the buckets named `strong.…` that a version without strong keys has created as ordinary ones.

use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use stator_client::human::counted;
use stator_client::{BucketDocument, Client, StoredBucketDocument};
use tokio::time::timeout;

/// Both requests wait for silent members, and the status is needed most when there are some.
const TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct LegacyBucket {
    bucket: String,
    /// How many of its keys have siblings; none if that was not counted.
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

/// Those that still have objects. None are found if the buckets can't be listed.
pub(super) async fn find(client: &Client) -> Vec<LegacyBucket> {
    let Ok(Ok(list)) = timeout(TIMEOUT, client.buckets()).await else { return Vec::new() };
    if !list.buckets.iter().any(|bucket| legacy_name(bucket).is_some()) {
        return Vec::new();
    }
    let stored = timeout(TIMEOUT, client.stored()).await.ok().and_then(Result::ok);
    among(&list.buckets, &stored.unwrap_or_default().buckets)
}

fn among(buckets: &[BucketDocument], stored: &[StoredBucketDocument]) -> Vec<LegacyBucket> {
    let found = buckets.iter().filter_map(legacy_name).filter_map(|name| {
        let counts = stored.iter().find(|counts| counts.bucket == name);
        let is_empty = counts.is_some_and(|counts| counts.exact && counts.stored.objects == 0);
        let conflicts = counts.map(|counts| counts.stored.conflicts);
        (!is_empty).then(|| LegacyBucket { bucket: name.to_owned(), conflicts })
    });
    found.collect()
}

/// A bucket that was created as a strong one never has `conflicts=siblings`.
fn legacy_name(bucket: &BucketDocument) -> Option<&str> {
    let name = bucket.get("bucket").and_then(Value::as_str)?;
    (name.starts_with("strong.") && *bucket.get("conflicts")? == "siblings").then_some(name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stator_client::StoredDocument;

    use super::*;

    #[test]
    fn strong_buckets_with_siblings_as_their_rule_are_named_until_they_are_empty() {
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
        let named = [("strong.lists", Some(2)), ("strong.uncounted", None)]
            .map(|(name, conflicts)| LegacyBucket { bucket: name.to_owned(), conflicts });
        assert_eq!(among(&buckets, &stored), named);
    }
}
