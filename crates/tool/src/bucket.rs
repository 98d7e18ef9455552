//! A bucket as the commands see it. Only this module knows the names of its properties.

mod plan;
pub mod settings;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use stator_client::{BucketDocument, BucketSettings, ClientError};
use stator_core::lifecycle::Databases;
use stator_core::object::BucketName;

pub use self::plan::Differences;
pub(crate) use self::plan::{Reach, RestorePlan};
use self::settings::{number, overrides};
use crate::cluster::{Remote, Reply};
use crate::failure::Failure;
use crate::keys::{format_key, from_percent};

/// An unused bucket name, for which a node reports the default properties.
const UNUSED_BUCKET: &[u8] = b".stator-export";

/// A bucket's properties, as a node reports them.
#[derive(Clone, Debug, Default)]
pub struct Bucket(BucketDocument);

/// A bucket in a backup or an export: its name, and the properties that differ from the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedBucket {
    /// Percent-encoded.
    #[serde(rename = "bucket", skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// In the export of a strong bucket, a bound on the versions of the keys that were deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions_above: Option<u64>,
    /// Whether Redis clients see this strong bucket as one of the databases 0 to 15.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_database: bool,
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

    /// Like [`Self::fetch`], but also finds a bucket that was just created on other nodes.
    pub(crate) async fn discover(cluster: &Remote, name: &[u8]) -> Reply<Self> {
        let bucket = Self::fetch(cluster, name).await?;
        if bucket.exists() {
            return Ok(bucket);
        }
        cluster.retry(|| cluster.buckets()).await?;
        Self::fetch(cluster, name).await
    }

    /// Fails if there is no such bucket.
    pub async fn find(cluster: &Remote, name: &[u8]) -> Result<Self, Failure> {
        let bucket = Self::discover(cluster, name).await?;
        if bucket.exists() || !cluster.is_empty(name).await? {
            return Ok(bucket);
        }
        let strong = [b"strong.", name].concat();
        let has_strong = Self::fetch(cluster, &strong).await.is_ok_and(|strong| strong.exists());
        let advice = if has_strong || bucket.replacement().is_some() {
            format!("name the strong bucket {}", format_key(&strong))
        } else {
            "`stator bucket list` shows all buckets".to_owned()
        };
        Err(Failure::new(format!("there is no bucket {}", format_key(name))).with_advice(advice))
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
        self.ttl().is_some()
    }

    pub(crate) fn ttl(&self) -> Option<Duration> {
        number(&self.0, "ttl").map(Duration::from_secs)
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

    /// The `r` that finds every write, if the bucket's own could miss one.
    pub(crate) async fn overlapping_r(&self, cluster: &Remote) -> Reply<Option<u8>> {
        let r = number(&self.0, "r").unwrap_or(0);
        let overlap = |n: u64| (n + 1).saturating_sub(self.w().unwrap_or(0));
        let n = self.n().unwrap_or(0);
        if self.is_strong() || overlap(n) <= r {
            return Ok(None);
        }
        // A small cluster has fewer replicas than `n`.
        let members = cluster.retry(|| cluster.members()).await?;
        let count = members.iter().filter(|member| member.is_up() || member.is_down()).count();
        let overlap = overlap(n.min(count as u64));
        Ok((overlap > r).then_some(overlap as u8))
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
        self.save(defaults).encode()
    }

    pub(crate) fn save(&self, defaults: &Self) -> SavedBucket {
        let name = Some(self.name().to_owned());
        SavedBucket {
            name,
            versions_above: None,
            is_database: false,
            settings: self.overrides(defaults),
        }
    }
}

/// The Redis database below 16 that is this bucket once it has been made strong.
pub(crate) fn strong_database(name: &[u8]) -> Option<u8> {
    (0..Databases::COUNT)
        .find(|&number| BucketName::for_strong_redis_database(number).as_bytes() == name)
}

/// Makes the Redis database of a strong bucket strong, so that it shows the bucket's keys.
pub(crate) async fn show_database(
    cluster: &Remote,
    name: &[u8],
    differences: &mut Differences,
) -> Reply<()> {
    let Some(database) = strong_database(name) else { return Ok(()) };
    if cluster
        .retry(|| cluster.strong_databases())
        .await?
        .is_some_and(|list| list.contains(&database))
    {
        return Ok(());
    }
    convert_database(cluster, database, false, differences).await
}

pub(crate) async fn convert_database(
    cluster: &Remote,
    database: u8,
    is_dry_run: bool,
    differences: &mut Differences,
) -> Reply<()> {
    let plain = BucketName::for_redis_database(database);
    // A conversion drops the old bucket, with its properties.
    let reason = if Bucket::fetch(cluster, plain.as_bytes()).await?.exists() {
        format!("redis.{database} exists here")
    } else if !is_dry_run && let Err(error) = cluster.retry(|| cluster.make_strong(database)).await
    {
        error.to_string()
    } else {
        return Ok(());
    };
    differences.errors.push(format!("Redis database {database} was not made strong, so it doesn't show the keys of strong.redis.{database} ({reason}): once it is empty, run `stator bucket make-strong redis.{database}`"));
    Ok(())
}

impl SavedBucket {
    pub fn encode(&self) -> String {
        serde_json::to_string_pretty(self).expect("a JSON map always serializes") + "\n"
    }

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
