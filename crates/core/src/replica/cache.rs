//! The object cache: what is known of stored objects without reading them.
//!
//! A write needs the versions of the previous state, but hardly ever its values: a state that supersedes
//! another replaces it as a whole (rules 4 and 5), and the tree needs only a digest (rule 12). A read needs
//! everything. So the cache keeps the versions and the digest of each object that was recently written or
//! read, and also the values if the state is small. Its memory is bounded.
//!
//! The invariant: **the cache says what the store would say**. The step that changes a state also changes
//! the cache. An entry is removed when its object is deleted or set aside, or no longer belongs to this
//! node.

mod circular;

use std::fmt;

use bytes::Bytes;

use super::StoreKey;
use crate::encoded::{EncodedState, Manifest};
use crate::merkle::TreeSum;
use crate::object::{ObjectDigest, ObjectState};
use crate::protocol::status::CacheCounts;
use circular::{CircularLog, Header};

/// The largest state that is cached with its values, in bytes. For larger ones, the versions are enough for
/// every write, and reading the state costs little compared with sending it.
pub(super) const WHOLE_BYTES: usize = 4 << 10;
/// The approximate size of a part of the cache, in bytes. There are at most [`MOST_PARTS`] parts. When the
/// index of a part is full, it is copied into a larger one. With millions of objects in a single part, this
/// would delay the whole shard.
const PART_BYTES: u64 = 1 << 20;
const MOST_PARTS: u64 = 256;
/// In place of the number of values, if no write has counted them or they are too many for a byte.
const UNCOUNTED: u8 = u8::MAX;

/// What the cache knows of an object before a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cached {
    pub(super) summary: Summary,
    /// The state without the contents of its siblings.
    pub(super) versions: ObjectState,
}

/// Enough of a state to take it out of its tree and its bucket's size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) digest: ObjectDigest,
    /// What the object adds to its tree, if a write has computed that.
    pub(super) sum: Option<TreeSum>,
    /// The size of the encoded state.
    pub(super) len: u64,
    /// How many different values the state has.
    pub(super) values: u32,
}

impl Summary {
    pub(super) fn of(
        encoded: &EncodedState,
        Manifest { digest, sum, values, .. }: Manifest,
    ) -> Self {
        Self { digest, sum: Some(sum), len: encoded.as_bytes().len() as u64, values }
    }

    /// The part that the cache keeps beside a state.
    pub(super) fn known(self) -> (ObjectDigest, Option<(TreeSum, u32)>) {
        (self.digest, self.sum.map(|sum| (sum, self.values)))
    }

    fn cached(Header { digest, sum, len, values }: Header, kept: &[u8]) -> Option<Self> {
        let sum = (sum != TreeSum::default()).then_some(sum);
        let values =
            if values == UNCOUNTED { ObjectState::values_in(kept).ok()? } else { values.into() };
        Some(Self { digest, sum, len: len.into(), values })
    }
}

/// The cache of one shard. Each row keeps a whole encoded state or, if that is large, only its encoded
/// outline ([`ObjectState::outline`]).
pub(super) struct ObjectCache {
    parts: Box<[CircularLog]>,
    /// The memory limit.
    bytes: u64,
    hits: u64,
    misses: u64,
}

impl ObjectCache {
    /// An empty cache of at most this many bytes. If that is 0, nothing is ever cached.
    pub(super) fn within(bytes: u64) -> Self {
        let parts = (bytes / PART_BYTES).clamp(1, MOST_PARTS);
        let part = |_| CircularLog::within(bytes / parts);
        Self { parts: (0..parts).map(part).collect(), bytes, hits: 0, misses: 0 }
    }

    /// What a write needs of the object's state; none if it is not cached or can't be decoded.
    pub(super) fn versions(&mut self, at: &StoreKey) -> Option<Cached> {
        let (header, kept) = self.get(at)?;
        let versions = ObjectState::decode_versions(kept).ok()?;
        Some(Cached { summary: Summary::cached(header, kept)?, versions })
    }

    pub(super) fn summary(&mut self, at: &StoreKey) -> Option<Summary> {
        let (header, kept) = self.get(at)?;
        Summary::cached(header, kept)
    }

    pub(super) fn digest(&mut self, at: &StoreKey) -> Option<ObjectDigest> {
        Some(self.get(at)?.0.digest)
    }

    /// The whole state and its digest; none if at most its outline is cached.
    pub(super) fn state(&mut self, at: &StoreKey) -> Option<(EncodedState, ObjectDigest)> {
        let (header, kept) = self.get(at)?;
        let is_whole = header.len as usize <= WHOLE_BYTES;
        is_whole.then(|| (EncodedState::from_bytes(Bytes::copy_from_slice(kept)), header.digest))
    }

    fn get(&mut self, at: &StoreKey) -> Option<(Header, &[u8])> {
        let (part, hash) = self.place(at);
        let found = self.parts[part].get(hash, at.as_bytes());
        self.hits += u64::from(found.is_some());
        found
    }

    /// Records the new state of an object. `outline` is called only if the state is large.
    pub(super) fn insert(
        &mut self,
        at: &StoreKey,
        encoded: &EncodedState,
        (digest, counted): (ObjectDigest, Option<(TreeSum, u32)>),
        outline: impl FnOnce() -> Option<ObjectState>,
    ) {
        let (part, hash) = self.place(at);
        let (part, whole) = (&mut self.parts[part], encoded.as_bytes());
        let (sum, values) = counted.unwrap_or((TreeSum::default(), UNCOUNTED.into()));
        let values = u8::try_from(values).unwrap_or(UNCOUNTED);
        let header = Header { digest, sum, len: whole.len() as u32, values };
        if whole.len() <= WHOLE_BYTES {
            part.insert(hash, at.as_bytes(), header, whole);
        } else if let Some(outline) = outline() {
            part.insert(hash, at.as_bytes(), header, &outline.encode());
        } else {
            part.remove(hash, at.as_bytes());
        }
    }

    pub(super) fn remove(&mut self, at: &StoreKey) {
        let (part, hash) = self.place(at);
        self.parts[part].remove(hash, at.as_bytes());
    }

    /// Counts an object that was not cached and had to be read from the store.
    pub(super) const fn missed(&mut self) {
        self.misses += 1;
    }

    /// The size of the cache, and its hits and misses.
    pub(super) fn counts(&self) -> CacheCounts {
        let bytes = self.parts.iter().map(CircularLog::taken).sum();
        CacheCounts { bytes, hits: self.hits, misses: self.misses }
    }

    /// The part to which an object belongs, and the object's hash.
    fn place(&self, at: &StoreKey) -> (usize, u64) {
        let hash = hash_of(at.as_bytes());
        // The index of a part uses the low bits of the hash, so the high bits choose the part.
        ((hash >> 32) as usize % self.parts.len(), hash)
    }
}

/// Keys begin with a token, which is evenly distributed and the same in every run. Its first half is
/// similar within a partition, so the second half is the hash.
fn hash_of(key: &[u8]) -> u64 {
    key.get(8..).and_then(<[u8]>::first_chunk).map_or(0, |half| u64::from_be_bytes(*half))
}

/// A copy starts empty, since everything can be read again.
impl Clone for ObjectCache {
    fn clone(&self) -> Self {
        Self::within(self.bytes)
    }
}

impl fmt::Debug for ObjectCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObjectCache").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
