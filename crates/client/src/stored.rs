//! Storage usage: object counts and sizes per bucket. Each object counts once, regardless of its replicas.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::ClientError;
use crate::path::{Query, encode, stored_path};
use crate::transport::{Call, Client};

/// The timeout for gathering usage from the members.
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Objects, and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Stored))]
pub struct StoredDocument {
    /// Objects with a value. A value that has expired counts until its node drops it.
    pub objects: u64,
    /// Those of them with several values, which are to be merged.
    pub conflicts: u64,
    /// Deleted objects that still take room.
    pub deletions: u64,
    /// The size of all of them in bytes, with keys, members and metadata, and without further replicas.
    pub bytes: u64,
}

/// What is stored in each bucket of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = StoredBuckets))]
pub struct StoredBucketsDocument {
    /// The buckets that were counted, by name.
    pub buckets: Vec<StoredBucketDocument>,
    /// Buckets that were not counted: not yet, or because there are too many.
    pub not_counted: Vec<String>,
    /// Names of the members that could not be asked. Others that have the same objects have counted instead, if there
    /// are any.
    pub not_asked: Vec<String>,
}

/// What is stored in a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = StoredBucket))]
pub struct StoredBucketDocument {
    /// The bucket's name, with unprintable characters percent-encoded.
    pub bucket: String,
    /// What it has.
    pub stored: StoredDocument,
    /// Whether all partitions were counted. If not, the figures are an estimate from those that were.
    pub exact: bool,
}

/// What a node has counted for the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StoredPartDocument {
    /// The node's label.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Its part of each bucket.
    pub buckets: Vec<BucketPartDocument>,
    /// In how many partitions all other buckets are known to be empty.
    pub others_empty: u64,
}

/// What a node has counted for the cluster, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = StoredPart))]
#[non_exhaustive]
pub struct StoredPartReport {
    /// The counts.
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schema(inline))]
    pub part: StoredPartDocument,
    /// Whether the sizes include keys and the names of members. Earlier releases leave them out.
    #[serde(default)]
    pub counts_names: bool,
}

impl From<StoredPartDocument> for StoredPartReport {
    /// Reports from this release always include names in their sizes.
    fn from(part: StoredPartDocument) -> Self {
        Self { part, counts_names: true }
    }
}

/// A node's part of a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = BucketPart))]
pub struct BucketPartDocument {
    /// The bucket's name, with unprintable characters percent-encoded.
    pub bucket: String,
    /// What it has in the counted partitions.
    pub stored: StoredDocument,
    /// How many partitions were counted.
    pub partitions: u64,
}

/// What is stored below a prefix, one level deep.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = StoredLevel))]
pub struct StoredLevelDocument {
    /// The bucket's name, with unprintable characters percent-encoded.
    pub bucket: String,
    /// The prefix, percent-encoded as in a URL.
    pub prefix: String,
    /// Everything whose key begins with the prefix.
    pub stored: StoredDocument,
    /// The longer prefixes up to the next delimiter, by name.
    pub prefixes: Vec<StoredPrefixDocument>,
    /// What lies below further prefixes, if there are too many to list them.
    pub other_prefixes: StoredDocument,
    /// Objects whose keys have no further delimiter.
    pub keys: StoredDocument,
    /// Whether all keys were read. If not, the figures are an estimate from those that were.
    pub exact: bool,
    /// How much of the bucket was read, in percent.
    pub read_percent: f64,
    /// How many keys were read that begin with the prefix. An estimate from n keys is off by about 1/√n.
    pub read_keys: u64,
}

/// What is stored below one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = StoredPrefix))]
pub struct StoredPrefixDocument {
    /// The prefix with its delimiter, percent-encoded as in a URL.
    pub prefix: String,
    /// What lies below it.
    pub stored: StoredDocument,
}

impl Client {
    /// Fetches the storage usage of each bucket.
    pub async fn stored(&self) -> Result<StoredBucketsDocument, ClientError> {
        self.fetch_json(Call::get("/v1/stored".to_owned()).with_timeout(USAGE_TIMEOUT)).await
    }

    /// Fetches the storage usage below a key prefix, one level deep. Scans keys until `timeout`, then
    /// estimates the rest.
    pub async fn stored_below(
        &self,
        bucket: &[u8],
        prefix: &[u8],
        delimiter: Option<&str>,
        timeout: Option<Duration>,
    ) -> Result<StoredLevelDocument, ClientError> {
        let query = Query::default()
            .with("delimiter", delimiter.map(str::to_owned))
            .with("timeout", timeout.map(|timeout| timeout.as_millis().to_string()));
        let mut path = query.append_to(&stored_path(bucket));
        if !prefix.is_empty() {
            path.push(if path.contains('?') { '&' } else { '?' });
            // The prefix may not be UTF-8.
            path = format!("{path}prefix={}", encode(prefix));
        }
        self.fetch_json(
            Call::get(path).with_timeout(timeout.unwrap_or_default().max(USAGE_TIMEOUT)),
        )
        .await
    }

    /// Fetches this node's share of the usage counts. The shares are computed as if the nodes whose ids are
    /// in `without` contribute nothing.
    pub async fn stored_part(&self, without: &[String]) -> Result<StoredPartDocument, ClientError> {
        self.stored_part_report(without).await.map(|report| report.part)
    }

    /// Like [`Self::stored_part`], but also reports whether the sizes include names.
    pub async fn stored_part_report(
        &self,
        without: &[String],
    ) -> Result<StoredPartReport, ClientError> {
        let without = (!without.is_empty()).then(|| without.join(","));
        let path = Query::default().with("without", without).append_to("/v1/node/stored");
        self.fetch_json(Call::get(path)).await
    }
}
