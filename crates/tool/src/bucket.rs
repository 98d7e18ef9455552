//! A bucket as the commands see it. Only this module knows the names of its properties.

mod plan;
pub mod settings;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use stator_client::{BucketDocument, BucketSettings, ClientError};
use stator_core::object::BucketName;

pub(crate) use self::plan::RestorePlan;
use self::settings::{arguments, number, overrides};
use crate::cluster::{Remote, Reply};
use crate::keys::from_percent;

/// An unused bucket name, for which a node reports the default properties.
const UNUSED_BUCKET: &[u8] = b".stator-export";

/// A bucket's properties, as a node reports them.
#[derive(Clone, Debug, Default)]
pub struct Bucket(BucketDocument);

/// A bucket in a backup or an export: its name, and the properties that differ from the defaults.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SavedBucket {
    /// Percent-encoded.
    #[serde(rename = "bucket")]
    pub name: Option<String>,
    #[serde(flatten)]
    pub settings: BucketSettings,
}

impl From<BucketDocument> for Bucket {
    fn from(document: BucketDocument) -> Self {
        Self(document)
    }
}

impl Bucket {
    pub async fn fetch(cluster: &Remote, name: &[u8]) -> Reply<Self> {
        cluster.retry(|| cluster.bucket_document(name)).await.map(Self)
    }

    /// Fetches the default properties. There are none if the user may only access certain buckets, in which case all
    /// properties count as overrides.
    pub async fn defaults(cluster: &Remote) -> Reply<Self> {
        match Self::fetch(cluster, UNUSED_BUCKET).await {
            Err(ClientError::Problem(problem)) if problem.status == 403 => Ok(Self::default()),
            defaults => defaults,
        }
    }

    /// False for defaults that the user may not read.
    pub fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// The name, percent-encoded.
    pub fn name(&self) -> &str {
        self.0.get("bucket").and_then(Value::as_str).unwrap_or_default()
    }

    pub fn exists(&self) -> bool {
        self.0.get("made") != Some(&Value::Bool(false))
    }

    pub fn is_strong(&self) -> bool {
        BucketName::is_strong_name(self.name().as_bytes())
    }

    /// Whether it has siblings although it is strong, because 0.1.0 has created it.
    pub fn is_legacy(&self) -> bool {
        self.is_strong() && self.0.get("conflicts").is_some_and(|rule| rule == "siblings")
    }

    /// Whether it keeps only one value for each key.
    pub(crate) fn is_single_valued(&self) -> bool {
        self.is_strong() || self.0.get("conflicts").is_some_and(|rule| rule == "lww")
    }

    pub fn has_ttl(&self) -> bool {
        self.0.get("ttl").is_some_and(|ttl| !ttl.is_null())
    }

    /// For a Redis database that was made strong, the bucket that it uses now.
    pub(crate) fn replacement(&self) -> Option<&str> {
        self.0.get("replaced_by")?.as_str()
    }

    /// Rises with each drop, and when its database is made strong.
    pub(crate) fn generation(&self) -> u64 {
        number(&self.0, "drops").unwrap_or(0)
    }

    /// How often its objects were dropped.
    pub fn drops(&self) -> u64 {
        count_drops(self.generation(), self.replacement().is_some())
    }

    pub(crate) fn n(&self) -> Option<u64> {
        number(&self.0, "n")
    }

    pub(crate) fn r(&self) -> Option<u64> {
        number(&self.0, "r")
    }

    pub(crate) fn w(&self) -> Option<u64> {
        number(&self.0, "w")
    }

    /// Whether an acknowledged write may be on the disk of a single node.
    pub(crate) fn is_weak(&self) -> bool {
        ["n", "w", "dw"].iter().any(|name| number(&self.0, name).is_some_and(|count| count <= 1))
    }

    /// Whether some requests fail as soon as one replica is down.
    pub fn needs_all_replicas(&self) -> bool {
        ["r", "w", "pr", "pw", "dw"].iter().any(|quorum| number(&self.0, quorum) >= self.n())
    }

    /// Whether it already has all these properties.
    pub fn has(&self, settings: &BucketSettings) -> bool {
        settings.iter().all(|(name, value)| self.0.get(name) == Some(value))
    }

    pub(crate) fn overrides(&self, defaults: &Self) -> BucketSettings {
        overrides(&self.0, &defaults.0)
    }

    /// Encodes it as a [`SavedBucket`]. Empty if it was never created.
    pub fn encode(&self, defaults: &Self) -> String {
        if !self.exists() {
            return String::new();
        }
        let saved =
            SavedBucket { name: Some(self.name().to_owned()), settings: self.overrides(defaults) };
        serde_json::to_string_pretty(&saved).expect("a JSON map always serializes") + "\n"
    }

    /// Formats its overrides as arguments for `stator bucket set`. Empty if it was never created.
    pub fn arguments(&self, defaults: &Self) -> String {
        if !self.exists() {
            return String::new();
        }
        let mut overrides = self.overrides(defaults);
        if self.is_strong() || redis_database(self.name().as_bytes()).is_some() {
            // Its name decides the conflict rule.
            overrides.remove("conflicts");
        }
        arguments(&overrides)
    }
}

impl SavedBucket {
    pub(crate) fn decoded_name(&self) -> Option<Bytes> {
        from_percent(self.name.as_ref()?.as_ref()).ok()
    }
}

/// The drops that have destroyed objects. `make-strong` also drops its database's old bucket, but only after finding it empty.
pub(crate) fn count_drops(generation: u64, was_made_strong: bool) -> u64 {
    generation.saturating_sub(was_made_strong.into())
}

/// The Redis database that uses this bucket while it is not strong.
pub fn redis_database(bucket: &[u8]) -> Option<u8> {
    BucketName::new(Bytes::copy_from_slice(bucket)).ok()?.redis_database()
}
