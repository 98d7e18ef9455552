//! Reads objects for clients and peers, and loads the previous state for writes. States come from the object
//! buffer, the cache or the store, in that order.
//!
//! A quarantined object is not served (rule 19, lost data). A write sees only the data written since the
//! quarantine, or an absent object if there is none.

use bytes::Bytes;

use super::InMemory;
use super::cache::{CachedVersions, ObjectCache, Summary};
use super::quarantine::Damaged;
use super::{Replica, StoreKey, Unreadable, Write, decode_record};
use crate::encoded::EncodedState;
use crate::object::{DecodeError, ObjectDigest, ObjectKey, ObjectState};
use crate::protocol::effect::Effects;
use crate::protocol::store::{Keyspace, ReadStore, StoreError, Summarized};

/// The state of an object before a write.
#[derive(Clone, Debug)]
pub(super) enum OldState {
    Absent,
    State(EncodedState),
    /// The state was not read, but its versions and digest are cached.
    Cached(CachedVersions),
    /// Like [`Self::Cached`], but without the versions, for a write that replaces the state unconditionally.
    Replaced(Summary),
    /// The stored bytes could not be read.
    Unknown,
}

impl OldState {
    /// The state's digest, if it is known without hashing.
    pub(super) fn known_digest(&self) -> Option<ObjectDigest> {
        match self {
            Self::Cached(CachedVersions { summary, .. }) | Self::Replaced(summary) => {
                Some(summary.digest)
            }
            Self::State(state) => state.manifest().map(|manifest| manifest.digest),
            Self::Absent | Self::Unknown => None,
        }
    }
}

impl From<Option<EncodedState>> for OldState {
    fn from(state: Option<EncodedState>) -> Self {
        state.map_or(Self::Absent, Self::State)
    }
}

impl Replica {
    /// Reads an object's full state; `None` if this replica has never seen it. An object found to be damaged
    /// is quarantined, and is unreadable until healed.
    pub fn read(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<EncodedState>, Unreadable> {
        Ok(self.lookup(key, store, out)?.map(|(state, _)| state))
    }

    /// Like [`Self::read`], but also returns the state's digest.
    pub fn read_with_digest(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<(ObjectDigest, EncodedState)>, Unreadable> {
        let entry = self.lookup(key, store, out)?;
        Ok(entry.map(|(state, digest)| (digest.unwrap_or_else(|| state.digest()), state)))
    }

    /// Looks up a state, along with its digest if that is available without rehashing.
    fn lookup(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<(EncodedState, Option<ObjectDigest>)>, Unreadable> {
        let store_key = key.store_key();
        if self.quarantine.contains(store_key) {
            self.quarantine.learn_name(store_key, key, &mut self.commits, out);
            return Err(Unreadable(
                "it is damaged and quarantined until the other replicas replace it".to_owned(),
            ));
        }
        if let Some((_, pending)) = self.buffer.get(store_key.as_bytes()) {
            return Ok(pending.clone().map(|state| (state, None)));
        }
        if let Some((state, digest)) = self.cache.state(store_key) {
            return Ok(Some((state, Some(digest))));
        }
        self.load_record(key, store.get(Keyspace::Objects, store_key.as_bytes()), out)
    }

    /// Decodes and caches the record that the store has returned, or quarantines its object.
    fn load_record(
        &mut self,
        key: &ObjectKey,
        record: Result<Option<Bytes>, StoreError>,
        out: &mut Effects,
    ) -> Result<Option<(EncodedState, Option<ObjectDigest>)>, Unreadable> {
        let store_key = key.store_key();
        match self.decode_stored(store_key, record) {
            Ok(state) => Ok(state.map(|state| {
                self.cache.loaded_bytes =
                    self.cache.loaded_bytes.wrapping_add(state.as_bytes().len());
                let digest = self.cache_state(store_key, key, &state);
                (state, digest)
            })),
            Err(LoadError::Engine(unreadable)) => Err(unreadable),
            Err(LoadError::Damaged(damaged)) => {
                self.quarantine_object(store_key, key, &damaged, out);
                Err(Unreadable(damaged.0))
            }
        }
    }

    /// Caches a state read from the store and returns its digest. Returns `None` without caching if this node
    /// no longer owns the partition, since its objects may be about to be deleted ([`Self::purge`]).
    fn cache_state(
        &mut self,
        store_key: &StoreKey,
        key: &ObjectKey,
        encoded: &EncodedState,
    ) -> Option<ObjectDigest> {
        self.trees.locate(key)?;
        // Hashing a large value again would take longer than reading it.
        if self.cache.in_memory(store_key) == InMemory::Versions {
            return self.cache.digest(store_key);
        }
        let digest = encoded.digest();
        let outline = || Some(encoded.decode().ok()?.outline());
        self.cache.insert(store_key, key.bucket(), encoded, digest, None, outline);
        Some(digest)
    }

    /// Like [`Self::read`], but returns only the state's digest.
    pub fn read_digest(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<ObjectDigest>, Unreadable> {
        let store_key = key.store_key();
        if self.quarantine.contains(store_key) || self.buffer.get(store_key.as_bytes()).is_some() {
            return Ok(self.read_with_digest(key, store, out)?.map(|(digest, _)| digest));
        }
        if let Some(digest) = self.cache.digest(store_key) {
            return Ok(Some(digest));
        }
        let record = match store.get_summarized(store_key.as_bytes()) {
            Ok(Some(Summarized::Summary(summary))) => return Ok(Some(summary.digest)),
            Ok(Some(Summarized::Value(record))) => Ok(Some(record)),
            Ok(None) => Ok(None),
            Err(error) => Err(error),
        };
        let entry = self.load_record(key, record, out)?;
        Ok(entry.map(|(state, digest)| digest.unwrap_or_else(|| state.digest())))
    }

    /// Reads a state from the store, ignoring unsynced writes.
    pub(super) fn read_from_store(
        &mut self,
        store_key: &StoreKey,
        store: &dyn ReadStore,
    ) -> Result<Option<EncodedState>, LoadError> {
        self.decode_stored(store_key, store.get(Keyspace::Objects, store_key.as_bytes()))
    }

    fn decode_stored(
        &mut self,
        store_key: &StoreKey,
        record: Result<Option<Bytes>, StoreError>,
    ) -> Result<Option<EncodedState>, LoadError> {
        self.cache.record_miss();
        let Some(record) = record? else { return Ok(None) };
        let damaged = |error: DecodeError| LoadError::Damaged(Damaged(error.to_string()));
        let (_, state) = decode_record(store_key, &record).map_err(damaged)?;
        Ok(Some(state))
    }

    /// Loads an object's state before a write, from the cache if possible. For a quarantined object, only
    /// data written since the quarantine is returned.
    pub(super) fn load_for_write(
        &mut self,
        store_key: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<OldState, Unreadable> {
        self.load_cached_or_full(store_key, key, store, out, |cache| {
            cache.versions(store_key).map(OldState::Cached)
        })
    }

    /// Like [`Self::load_for_write`], for a write that doesn't depend on the stored versions.
    pub(super) fn load_for_replace(
        &mut self,
        store_key: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<OldState, Unreadable> {
        // A quarantined object is in no tree, although its summary may be intact.
        let is_in_tree = !self.quarantine.contains(store_key);
        let stored = || is_in_tree.then(|| stored_summary(store_key, store))?;
        self.load_cached_or_full(store_key, key, store, out, |cache| {
            cache.summary(store_key).or_else(stored).map(OldState::Replaced)
        })
    }

    fn load_cached_or_full(
        &mut self,
        store_key: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
        lookup: impl FnOnce(&mut ObjectCache) -> Option<OldState>,
    ) -> Result<OldState, Unreadable> {
        if self.buffer.get(store_key.as_bytes()).is_none()
            && let Some(before) = lookup(&mut self.cache)
        {
            self.quarantine.learn_name(store_key, key, &mut self.commits, out);
            return Ok(before);
        }
        self.load_full_for_write(store_key, key, store, out)
    }

    /// Like [`Self::load_for_write`], but always returns the whole state.
    pub(super) fn load_full_for_write(
        &mut self,
        store_key: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<OldState, Unreadable> {
        self.quarantine.learn_name(store_key, key, &mut self.commits, out);
        if let Some((_, pending)) = self.buffer.get(store_key.as_bytes()) {
            return Ok(OldState::from(pending.clone()));
        }
        if let Some(state) = self.cache.state_with_manifest(store_key) {
            return Ok(OldState::State(state));
        }
        match self.read_from_store(store_key, store) {
            Ok(state) => Ok(OldState::from(state)),
            Err(LoadError::Engine(unreadable)) => Err(unreadable),
            Err(LoadError::Damaged(damaged)) => {
                self.quarantine_object(store_key, key, &damaged, out);
                Ok(OldState::Unknown)
            }
        }
    }

    /// Loads the state before minting. The cached versions suffice if the write replaces all siblings;
    /// otherwise the full state is read.
    pub(super) fn load_for_mint(
        &mut self,
        store_key: &StoreKey,
        write: &Write<'_>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(OldState, ObjectState), Unreadable> {
        let before = match self.load_for_write(store_key, write.key, store, out)? {
            OldState::Cached(cached) if write.replaces_all(&cached.versions) => {
                return Ok((OldState::Replaced(cached.summary), cached.versions));
            }
            OldState::Cached(_) => self.load_full_for_write(store_key, write.key, store, out)?,
            before => before,
        };
        let current = decode_or_default(&before)?;
        Ok((before, current))
    }
}

/// The summary of a large object in the store.
fn stored_summary(store_key: &StoreKey, store: &dyn ReadStore) -> Option<Summary> {
    match store.get_summarized(store_key.as_bytes()) {
        Ok(Some(Summarized::Summary(summary))) => Some(Summary::from_stored(&summary)),
        _ => None,
    }
}

/// Decodes the state before a write, or returns an unwritten state if it isn't available.
pub(super) fn decode_or_default(before: &OldState) -> Result<ObjectState, Unreadable> {
    let OldState::State(encoded) = before else { return Ok(ObjectState::default()) };
    encoded.decode().map_err(Unreadable::from_error)
}

/// An error reading an object from the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LoadError {
    /// The bytes have a wrong checksum or can't be decoded.
    Damaged(Damaged),
    Engine(Unreadable),
}

impl From<StoreError> for LoadError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Corrupt { .. } => Self::Damaged(Damaged(error.to_string())),
            other => Self::Engine(Unreadable(other.to_string())),
        }
    }
}
