//! JSON documents for versions, siblings and replica counts.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::CONTENT_TYPE;
use serde::Serialize;
use stator_core::object::{Sibling, VersionCounts};
use stator_core::protocol::request::ReplicaCounts;
use stator_core::time::WallTime;

use super::headers;
use crate::http::problem::Intent;
use crate::http::timestamp;

/// One version of an object.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub(in crate::http) struct Version {
    /// The value in padded standard base64; null for a tombstone, and for a collection that is `paged`.
    value: Option<String>,
    /// The stored `Content-Type`; null for a tombstone.
    content_type: Option<String>,
    /// Identifies this version for ever.
    etag: String,
    /// When it was written, by the clock of the replica that minted it.
    written_at: String,
    /// When it expires; absent if never.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// Whether it is a tombstone, or a value that has expired.
    deleted: bool,
    /// The `Stator-Meta-*` headers, by name without that prefix.
    meta: BTreeMap<String, String>,
}

impl Version {
    /// Converts a sibling. A value that has expired by `now` counts as deleted.
    pub(in crate::http) fn from_sibling(sibling: &Sibling, now: WallTime) -> Self {
        let value = sibling.live(now);
        let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let value_headers = value.map(headers::describe);
        let content_type = value_headers.as_ref().and_then(|headers| headers.get(CONTENT_TYPE));
        let user = value.iter().flat_map(|value| &value.metadata.user);
        Self {
            value: value.map(|value| STANDARD.encode(&value.bytes)),
            content_type: content_type.map(|text| lossy(text.as_bytes())),
            etag: headers::sibling_etag(sibling),
            written_at: timestamp::rfc3339(sibling.stamp.wall()),
            expires_at: value.and_then(|value| value.metadata.expires_at).map(timestamp::rfc3339),
            deleted: value.is_none(),
            meta: user.map(|(name, text)| (lossy(name), lossy(text))).collect(),
        }
    }

    pub(super) fn without_value(self) -> Self {
        Self { value: None, ..self }
    }
}

/// All versions of an object, and the context that covers them.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub(in crate::http) struct Siblings {
    pub(super) context: Option<String>,
    pub(super) siblings: Vec<Version>,
}

/// The number of versions of an object, as in the header `Stator-Versions`.
#[derive(Clone, Copy, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Versions))]
pub(in crate::http) struct Count {
    /// Different values.
    values: u32,
    /// Deletions, and values that have expired.
    deletions: u32,
}

impl Count {
    /// Returns `None` unless there are multiple versions.
    pub(in crate::http) fn from_versions(versions: VersionCounts) -> Option<Self> {
        let VersionCounts { values, deletions } = versions;
        (versions.total() > 1).then_some(Self { values, deletions })
    }
}

/// The replicas that answered, as in the header `Stator-Replicas`.
#[derive(Clone, Copy, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub(in crate::http) struct Replicas {
    /// Reads: the number of replicas that answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    answered: Option<u8>,
    /// Writes: the number of replicas that acknowledged.
    #[serde(skip_serializing_if = "Option::is_none")]
    acked: Option<u8>,
    /// Primaries among them.
    primaries: u8,
    /// Fallbacks among them.
    fallbacks: u8,
    /// Writes: those that have the write on disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    durable: Option<u8>,
    /// The number of replicas that exist, if the ring has fewer nodes than the bucket should have
    /// replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    n: Option<u8>,
    /// The number of replicas that the bucket should have, if the ring has fewer nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    wanted: Option<u8>,
    /// Writes, if the cluster has several regions: those in which the write has reached its quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    regions: Option<u8>,
}

impl Replicas {
    pub(in crate::http) fn new(counts: ReplicaCounts, intent: Intent) -> Self {
        let is_write = intent == Intent::Write;
        let is_small_ring = counts.existing < counts.configured;
        Self {
            answered: (!is_write).then_some(counts.total()),
            acked: is_write.then_some(counts.total()),
            primaries: counts.primaries,
            fallbacks: counts.fallbacks,
            durable: is_write.then_some(counts.durable),
            n: is_small_ring.then_some(counts.existing),
            wanted: is_small_ring.then_some(counts.configured),
            regions: (is_write && counts.regions > 0).then_some(counts.regions),
        }
    }
}

impl fmt::Display for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = [
            ("answered", self.answered),
            ("acked", self.acked),
            ("primaries", Some(self.primaries)),
            ("fallbacks", Some(self.fallbacks)),
            ("durable", self.durable),
            ("n", self.n),
            ("wanted", self.wanted),
            ("regions", self.regions),
        ];
        let present = fields.iter().filter_map(|(name, value)| value.map(|count| (name, count)));
        for (index, (name, count)) in present.enumerate() {
            let separator = if index == 0 { "" } else { "; " };
            let mut digits = itoa::Buffer::new();
            [separator, name, "=", digits.format(count)]
                .iter()
                .try_for_each(|part| f.write_str(part))?;
        }
        Ok(())
    }
}
