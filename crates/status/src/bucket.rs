//! A bucket's properties as a document.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use stator_core::access::Limits;
use stator_core::bucket::BucketProperties;
use stator_core::lifecycle::Lifecycles;
use stator_core::object::BucketName;
use stator_core::quorum::{
    Level, QuorumMode, QuorumSettings, ReadQuorum, ReplicaCount, WriteQuorum,
};

/// Everything but the unreserved characters of RFC 3986.
pub const SEGMENT: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Encodes a bucket name for appending to `/v1/kv/`.
pub fn encode_name(bucket: &[u8]) -> String {
    percent_encode(bucket, SEGMENT).to_string()
}

/// A bucket's properties: the defaults for requests that don't set them.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Bucket))]
pub struct Document {
    /// The bucket's name, with unprintable characters percent-encoded.
    pub bucket: String,
    /// The number of replicas of an object; fixed when the bucket is created.
    pub n: u8,
    pub r: Option<LevelDocument>,
    pub w: Option<LevelDocument>,
    pub dw: Option<LevelDocument>,
    pub pr: Option<LevelDocument>,
    pub pw: Option<LevelDocument>,
    pub node_confirms: Option<LevelDocument>,
    /// The regions in which a write needs its quorum; absent for the default, 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region_confirms: Option<LevelDocument>,
    /// `sloppy` or `strict`.
    pub quorum: &'static str,
    /// `siblings` or `lww`; fixed when the bucket is created.
    pub conflicts: &'static str,
    /// The default time to live of values, in seconds; null if they never expire.
    pub ttl: Option<u64>,
    /// The most siblings that an object may have.
    pub max_siblings: u32,
    /// The most requests for the bucket that each node accepts in a second; null for no limit.
    pub requests_per_second: Option<u32>,
    /// The largest value that the bucket accepts, in bytes; null for the nodes' own limit.
    pub max_object_bytes: Option<u64>,
    /// The size above which the bucket accepts no more values, in bytes; each object counts once. Null
    /// for no limit.
    pub max_bytes: Option<u64>,
    /// Whether the bucket exists. If not, these are the properties that it would be created with.
    pub made: bool,
    /// How often a bucket of this name was dropped; absent if never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drops: Option<u64>,
    /// For a Redis database that was made strong, the bucket that it uses now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<String>,
}

/// A number of replicas, or `one`, `quorum` or `all`.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Level))]
#[serde(untagged)]
pub enum LevelDocument {
    Count(u8),
    Word(String),
}

pub fn document(
    bucket: &BucketName,
    properties: &BucketProperties,
    limits: Limits,
    lifecycles: &Lifecycles,
    exists: bool,
) -> Document {
    let n = properties.fixed.n;
    let configured = properties.mutable.quorum;
    let count = ReplicaCount { configured: n, existing: n };
    let unset = QuorumSettings::default();
    let read = ReadQuorum::resolve(count, &unset, &configured).ok();
    let write = WriteQuorum::resolve(count, &unset, &configured).ok();
    Document {
        bucket: bucket.to_string(),
        n,
        r: level(configured.r, read.map(ReadQuorum::r)),
        w: level(configured.w, write.map(WriteQuorum::w)),
        dw: level(configured.dw, write.map(WriteQuorum::dw)),
        pr: level(configured.pr, read.map(ReadQuorum::pr)),
        pw: level(configured.pw, write.map(WriteQuorum::pw)),
        node_confirms: level(configured.node_confirms, write.map(WriteQuorum::node_confirms)),
        region_confirms: level(configured.region_confirms, None),
        quorum: mode_name(configured.mode.unwrap_or_default()),
        conflicts: properties.fixed.conflicts.name(),
        ttl: properties.mutable.ttl.map(|ttl| ttl.as_secs()),
        max_siblings: properties.mutable.max_siblings,
        requests_per_second: limits.requests,
        max_object_bytes: limits.object_bytes,
        max_bytes: limits.stored_bytes,
        made: exists,
        drops: Some(lifecycles.generation(bucket).0).filter(|drops| *drops > 0),
        replaced_by: lifecycles.replacement(bucket),
    }
}

/// The configured level, or else the resolved default.
fn level(configured: Option<Level>, resolved: Option<u8>) -> Option<LevelDocument> {
    match configured {
        Some(Level::Count(count)) => Some(LevelDocument::Count(count)),
        Some(word) => Some(LevelDocument::Word(word.to_string())),
        None => resolved.map(LevelDocument::Count),
    }
}

const fn mode_name(mode: QuorumMode) -> &'static str {
    match mode {
        QuorumMode::Sloppy => "sloppy",
        QuorumMode::Strict => "strict",
    }
}
