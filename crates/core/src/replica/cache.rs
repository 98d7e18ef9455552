//! The object cache, which avoids store reads for recently used objects.
//!
//! A write needs the previous state's versions but rarely its values, because a superseding state replaces it
//! entirely (safety rules 4 and 5) and the tree needs only a digest (safety rule 12). A read needs the full
//! state. The cache therefore keeps the versions and digest of every recently used object, plus the values if
//! the state is small. Its memory use is bounded.
//!
//! Invariant: **the cache always agrees with the store**. A state and its cache entry change in the same
//! step. An entry is removed when its object is deleted or quarantined, or no longer belongs to this node.

mod circular;
mod shares;

use std::fmt;

use bytes::Bytes;

use super::InMemory;
use super::StoreKey;
use crate::collections::KeyHasher;
use crate::encoded::{EncodedState, Manifest};
use crate::merkle::TreeSum;
use crate::object::{BucketName, ObjectDigest, ObjectState};
use crate::protocol::status::CacheCounts;
use crate::protocol::store::RowSummary;
use circular::{CircularLog, Header};
use shares::{ActiveGroups, Group};

/// Maximum size in bytes of a state that is cached with its values. Larger states cache only their versions,
/// which suffice for writes. Reading a large state from the store is cheap compared with sending it.
pub(super) const MAX_CACHED_STATE_BYTES: usize = 4 << 10;
/// The approximate size of a cache segment, of which there are at most [`MAX_SEGMENTS`]. A segment's index is
/// rehashed when it grows, which would stall the shard if one segment held millions of objects.
const SEGMENT_BYTES: u64 = 1 << 20;
const MAX_SEGMENTS: u64 = 256;
/// A segment keeps one of this many parts of its memory when it lends the rest to indexes.
const KEPT_DIVISOR: u64 = 8;
/// Sentinel for a value count that is unknown or doesn't fit in a byte.
const UNCOUNTED: u8 = u8::MAX;

/// The cached parts of an object's previous state that a write needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CachedVersions {
    pub(super) summary: Summary,
    /// The state without the contents of its siblings.
    pub(super) versions: ObjectState,
}

/// The data needed to subtract a state from its Merkle tree and its bucket's usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) digest: ObjectDigest,
    /// The object's contribution to its tree, if a write has computed it.
    pub(super) sum: Option<TreeSum>,
    /// The size of the encoded state.
    pub(super) len: u64,
    /// Number of distinct values in the state.
    pub(super) values: u32,
}

impl Summary {
    pub(super) fn new(
        encoded: &EncodedState,
        Manifest { digest, sum, values, .. }: Manifest,
    ) -> Self {
        Self { digest, sum: Some(sum), len: encoded.as_bytes().len() as u64, values }
    }

    pub(super) fn from_stored(summary: &RowSummary) -> Self {
        Self {
            digest: summary.digest,
            sum: None,
            len: summary.bytes.into(),
            values: summary.values.into(),
        }
    }

    /// The tree sum and the number of values, if a write has computed them.
    pub(super) fn sum_and_count(self) -> Option<(TreeSum, u32)> {
        self.sum.map(|sum| (sum, self.values))
    }

    fn from_header(
        Header { digest, sum, len, values, .. }: Header,
        payload: &[u8],
    ) -> Option<Self> {
        let sum = (sum != TreeSum::default()).then_some(sum);
        let values = if values == UNCOUNTED {
            ObjectState::count_encoded_values(payload).ok()?
        } else {
            values.into()
        };
        Some(Self { digest, sum, len: len.into(), values })
    }
}

/// A shard's object cache. Each row holds a full encoded state or, for a large state, only its encoded
/// outline ([`ObjectState::outline`]).
pub(super) struct ObjectCache {
    segments: Box<[CircularLog]>,
    /// The memory limit, including lent memory.
    max_bytes: u64,
    /// How many segments have shrunk to lend their memory, starting with the first.
    lent_segments: usize,
    active: ActiveGroups,
    hasher: KeyHasher,
    /// A wrapping counter of the bytes that misses have loaded.
    pub(super) loaded_bytes: usize,
    hits: u64,
    misses: u64,
}

impl ObjectCache {
    /// Creates an empty cache. A limit of 0 disables caching.
    pub(super) fn new(max_bytes: u64, hasher: KeyHasher) -> Self {
        let count = (max_bytes / SEGMENT_BYTES).clamp(1, MAX_SEGMENTS);
        let segments = (0..count).map(|_| CircularLog::new(max_bytes / count, hasher)).collect();
        Self {
            segments,
            max_bytes,
            lent_segments: 0,
            active: ActiveGroups::default(),
            hasher,
            loaded_bytes: 0,
            hits: 0,
            misses: 0,
        }
    }

    /// The most that [`Self::lend`] can free.
    pub(super) const fn max_lent_bytes(&self) -> u64 {
        self.max_bytes - self.max_bytes / KEPT_DIVISOR
    }

    /// Leaves `bytes` of the cache's memory to indexes. A segment loses its contents when its size changes, so
    /// only as many change as necessary.
    pub(super) fn lend(&mut self, bytes: u64) {
        let full_bytes = self.max_bytes / self.segments.len() as u64;
        let kept_bytes = full_bytes / KEPT_DIVISOR;
        let needed =
            (bytes.div_ceil((full_bytes - kept_bytes).max(1)) as usize).min(self.segments.len());
        // Keep a spare segment, so that a size near the boundary doesn't empty one again and again.
        let count = if needed == 0 { 0 } else { self.lent_segments.clamp(needed, needed + 1) };
        for index in count.min(self.lent_segments)..count.max(self.lent_segments) {
            let bytes = if index < count { kept_bytes } else { full_bytes };
            self.segments[index] = CircularLog::new(bytes, self.hasher);
        }
        self.lent_segments = count;
    }

    /// The object's versions and summary; `None` if it is not cached or can't be decoded.
    pub(super) fn versions(&mut self, key: &StoreKey) -> Option<CachedVersions> {
        let (header, payload) =
            self.get(key).filter(|(_, payload)| !ObjectState::is_typed(payload))?;
        let versions = ObjectState::decode_versions(payload).ok()?;
        Some(CachedVersions { summary: Summary::from_header(header, payload)?, versions })
    }

    pub(super) fn summary(&mut self, key: &StoreKey) -> Option<Summary> {
        let (header, payload) = self.get(key)?;
        Summary::from_header(header, payload)
    }

    /// How much of the object is cached.
    #[inline]
    pub(super) fn in_memory(&self, key: &StoreKey) -> InMemory {
        let (segment, hash) = self.locate(key);
        match self.segments[segment].state_len(hash, key.as_bytes()) {
            None => InMemory::Nothing,
            Some(len) if len as usize <= MAX_CACHED_STATE_BYTES => InMemory::State,
            Some(_) => InMemory::Versions,
        }
    }

    pub(super) fn digest(&mut self, key: &StoreKey) -> Option<ObjectDigest> {
        Some(self.get(key)?.0.digest)
    }

    /// The full state and its digest; `None` if the object isn't cached or only its outline is.
    pub(super) fn state(&mut self, key: &StoreKey) -> Option<(EncodedState, ObjectDigest)> {
        let (header, payload) = self.get(key)?;
        let is_full_state = header.len as usize <= MAX_CACHED_STATE_BYTES;
        is_full_state
            .then(|| (EncodedState::from_bytes(Bytes::copy_from_slice(payload)), header.digest))
    }

    /// Like [`Self::state`], with the manifest that saves a write from hashing and decoding its old state.
    pub(super) fn state_with_manifest(&mut self, key: &StoreKey) -> Option<EncodedState> {
        let (header, payload) = self.get(key)?;
        if header.len as usize > MAX_CACHED_STATE_BYTES {
            return None;
        }
        let state = EncodedState::from_bytes(Bytes::copy_from_slice(payload));
        Some(match Summary::from_header(header, payload).and_then(Summary::sum_and_count) {
            Some((sum, values)) => state.with_manifest(Manifest {
                digest: header.digest,
                sum,
                values,
                supersedes: None,
            }),
            None => state,
        })
    }

    fn get(&mut self, key: &StoreKey) -> Option<(Header, &[u8])> {
        let (segment, hash) = self.locate(key);
        let (header, payload) = self.segments[segment].get(hash, key.as_bytes())?;
        self.hits += 1;
        self.active.record_use(header.group);
        Some((header, payload))
    }

    /// Records the new state of an object. `outline` is called only if the state is large.
    pub(super) fn insert(
        &mut self,
        key: &StoreKey,
        bucket: &BucketName,
        encoded: &EncodedState,
        digest: ObjectDigest,
        sum_and_count: Option<(TreeSum, u32)>,
        outline: impl FnOnce() -> Option<ObjectState>,
    ) {
        let ((segment, hash), group) = (self.locate(key), Group::of(bucket));
        let (segment, bytes) = (&mut self.segments[segment], encoded.as_bytes());
        let (sum, values) = sum_and_count.unwrap_or((TreeSum::default(), UNCOUNTED.into()));
        let values = u8::try_from(values).unwrap_or(UNCOUNTED);
        let header = Header { digest, sum, len: bytes.len() as u32, values, group };
        self.active.record_write(group, bytes.len().min(MAX_CACHED_STATE_BYTES), self.max_bytes);
        if bytes.len() <= MAX_CACHED_STATE_BYTES {
            segment.insert(hash, key.as_bytes(), header, bytes, &self.active);
        } else if let Some(outline) = outline() {
            segment.insert(hash, key.as_bytes(), header, &outline.encode(), &self.active);
        } else {
            segment.remove(hash, key.as_bytes());
        }
    }

    pub(super) fn remove(&mut self, key: &StoreKey) {
        let (segment, hash) = self.locate(key);
        self.segments[segment].remove(hash, key.as_bytes());
    }

    /// Records a cache miss.
    pub(super) const fn record_miss(&mut self) {
        self.misses += 1;
    }

    /// The size of the cache, and its hits and misses.
    pub(super) fn counts(&self) -> CacheCounts {
        let bytes = self.segments.iter().map(CircularLog::used_bytes).sum();
        CacheCounts { bytes, hits: self.hits, misses: self.misses }
    }

    /// Returns the object's segment index and hash.
    fn locate(&self, key: &StoreKey) -> (usize, u64) {
        let hash = self.hasher.hash(key.as_bytes());
        // A segment's index uses the low bits of the hash, so the high bits select the segment.
        ((hash >> 32) as usize % self.segments.len(), hash)
    }

    pub(super) fn check_invariants(&self) {
        self.segments.iter().for_each(CircularLog::check_invariants);
    }
}

/// A clone starts empty, since entries can be reloaded from the store.
impl Clone for ObjectCache {
    fn clone(&self) -> Self {
        Self::new(self.max_bytes, self.hasher)
    }
}

impl fmt::Debug for ObjectCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectCache").field("bytes", &self.max_bytes).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
