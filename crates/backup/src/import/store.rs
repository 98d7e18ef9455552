//! Stores one object with all its values, unless it is there already.

use std::collections::HashMap;
use std::time::SystemTime;

use bytes::Bytes;
use serde_json::Value;
use stator_client::{Client, ClientError, Expiry, ObjectName, Outcome, StoredValue};
use tokio::sync::Mutex;

use crate::files;
use crate::same::is_same;

/// What became of an object.
pub(super) enum Stored {
    Put {
        bytes: u64,
        /// Whether it had more values than its bucket keeps.
        newest_only: bool,
    },
    Skipped,
    Expired,
}

pub(super) struct NotStored {
    pub(super) why: String,
    pub(super) outcome: Outcome,
    /// Whether no node answers any more.
    pub(super) is_unreachable: bool,
}

/// What an import must know of a bucket.
#[derive(Clone, Copy)]
struct Rules {
    /// Whether its objects have one value each.
    keeps_one: bool,
    /// Whether its values expire by default.
    has_ttl: bool,
}

/// Writes to a cluster.
pub(super) struct Store {
    client: Client,
    rules: Mutex<HashMap<Bytes, Rules>>,
}

impl Store {
    pub(super) fn new(client: Client) -> Self {
        Self { client, rules: Mutex::default() }
    }

    pub(super) async fn store(
        &self,
        bucket: &Bytes,
        key: &[u8],
        mut values: Vec<StoredValue>,
    ) -> Result<Stored, NotStored> {
        let now = SystemTime::now();
        values.retain(|value| !matches!(value.expiry, Expiry::At(at) if at <= now));
        if values.is_empty() {
            return Ok(Stored::Expired);
        }
        let rules = self.rules(bucket).await?;
        let newest_only = rules.keeps_one && values.len() > 1;
        if newest_only {
            // RFC 3339 in UTC sorts by time. Of equal times, the last counts.
            let newest =
                values.into_iter().max_by(|one, other| one.written_at.cmp(&other.written_at));
            values = newest.into_iter().collect();
        }
        let name = ObjectName { bucket, key };
        let there = files::retried(|| self.client.get_stored(name)).await?;
        let is_there = |value: &StoredValue| {
            there.values.iter().any(|stored| is_same(stored, value, rules.has_ttl))
        };
        if there.values.len() == values.len() && values.iter().all(is_there) {
            return Ok(Stored::Skipped);
        }
        // A typed value replaces all that is there, so it comes first.
        values.sort_by_key(|value| {
            value.content_type.as_deref() != Some(stator_client::types::json::MEDIA_TYPE)
        });
        let bytes = values.iter().map(|value| value.value.len() as u64).sum();
        for value in values {
            // All with the same context: each replaces what was there before, and none another one.
            let context = there.context.as_ref();
            files::retried(|| self.client.store(name, value.clone(), context)).await?;
        }
        Ok(Stored::Put { bytes, newest_only })
    }

    async fn rules(&self, bucket: &Bytes) -> Result<Rules, NotStored> {
        let mut known = self.rules.lock().await;
        if let Some(rules) = known.get(bucket) {
            return Ok(*rules);
        }
        let found = files::retried(|| self.client.bucket(bucket)).await?;
        let is_lww = found.get("conflicts").is_some_and(|conflicts| conflicts == "lww");
        let rules = Rules {
            keeps_one: is_lww || bucket.starts_with(b"strong."),
            has_ttl: found.get("ttl").is_some_and(|ttl| *ttl != Value::Null),
        };
        known.insert(bucket.clone(), rules);
        Ok(rules)
    }
}

impl NotStored {
    pub(super) fn refused(why: String) -> Self {
        Self { why, outcome: Outcome::Refused, is_unreachable: false }
    }
}

impl From<ClientError> for NotStored {
    fn from(error: ClientError) -> Self {
        let is_unreachable = matches!(error, ClientError::Unreachable { .. });
        Self { why: error.to_string(), outcome: error.outcome(), is_unreachable }
    }
}
