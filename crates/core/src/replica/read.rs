//! What a replica reads: for clients and peers, and before it writes. States come from the object buffer, the
//! cache or the store, in this order.
//!
//! An object that is set aside (rule 19, lost data) is not served. Before a write it counts as what was written since
//! then, and as absent if that is nothing.

use super::cache::ObjectCache;
use super::rows::Damaged;
use super::trees::Before;
use super::{Replica, StoreKey, Unreadable, Write, decode_record};
use crate::encoded::EncodedState;
use crate::object::{DecodeError, ObjectDigest, ObjectKey, ObjectState};
use crate::protocol::effect::Effects;
use crate::protocol::store::{Keyspace, ReadStore, StoreError};

impl Replica {
    /// This replica's whole state of an object; none if it has never seen the object. An object that turns
    /// out to be damaged is set aside, and can't be read until it is healed.
    pub fn read(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<EncodedState>, Unreadable> {
        Ok(self.find(key, store, out)?.map(|(state, _)| state))
    }

    /// The same with the state's digest.
    pub fn read_with_digest(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<(ObjectDigest, EncodedState)>, Unreadable> {
        let found = self.find(key, store, out)?;
        Ok(found.map(|(state, digest)| (digest.unwrap_or_else(|| state.digest()), state)))
    }

    /// A state, and its digest if that is known without hashing it again.
    fn find(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<(EncodedState, Option<ObjectDigest>)>, Unreadable> {
        let at = key.store_key();
        if self.quarantine.holds(at) {
            self.learn_name(at, key, out);
            return Err(Unreadable(
                "it is damaged and set aside until the other replicas replace it".to_owned(),
            ));
        }
        if let Some((_, pending)) = self.buffer.get(at.as_bytes()) {
            return Ok(pending.clone().map(|state| (state, None)));
        }
        if let Some((state, digest)) = self.cache.state(at) {
            return Ok(Some((state, Some(digest))));
        }
        match self.stored(at, store) {
            Ok(state) => Ok(state.map(|state| {
                let digest = self.remember(at, key, &state);
                (state, digest)
            })),
            Err(Failed::Engine(unreadable)) => Err(unreadable),
            Err(Failed::Damaged(damaged)) => {
                self.set_aside(at, key, &damaged, out);
                Err(Unreadable(damaged.0))
            }
        }
    }

    /// Caches a state that was read from the store, and returns its digest. Partitions that this node no longer owns are left out,
    /// since their objects may be about to be deleted ([`Self::forget`]).
    fn remember(
        &mut self,
        at: &StoreKey,
        key: &ObjectKey,
        encoded: &EncodedState,
    ) -> Option<ObjectDigest> {
        self.trees.place_of(key)?;
        let digest = encoded.digest();
        let outline = || Some(encoded.decode().ok()?.outline());
        self.cache.insert(at, encoded, (digest, None), outline);
        Some(digest)
    }

    /// The digest of the state that [`Self::read`] would return, for readers that need nothing else.
    pub fn read_digest(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<ObjectDigest>, Unreadable> {
        let at = key.store_key();
        if !self.quarantine.holds(at)
            && self.buffer.get(at.as_bytes()).is_none()
            && let Some(digest) = self.cache.digest(at)
        {
            return Ok(Some(digest));
        }
        Ok(self.read_with_digest(key, store, out)?.map(|(digest, _)| digest))
    }

    /// The state in the store, without regard to writes that are under way.
    fn stored(
        &mut self,
        at: &StoreKey,
        store: &dyn ReadStore,
    ) -> Result<Option<EncodedState>, Failed> {
        self.cache.missed();
        let Some(record) = store.get(Keyspace::Objects, at.as_bytes())? else { return Ok(None) };
        let damaged = |error: DecodeError| Failed::Damaged(Damaged(error.to_string()));
        let (_, state) = decode_record(at, &record).map_err(damaged)?;
        Ok(Some(state))
    }

    /// The stored state of an object before a write. If it is cached, nothing is read. An object that is
    /// set aside has only what was written since then.
    pub(super) fn before_write(
        &mut self,
        at: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Before, Unreadable> {
        self.cached_or_whole(at, key, store, out, |cache| cache.versions(at).map(Before::Cached))
    }

    /// Like [`Self::before_write`], for a write that doesn't depend on the stored versions.
    pub(super) fn before_replacing(
        &mut self,
        at: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Before, Unreadable> {
        self.cached_or_whole(at, key, store, out, |cache| cache.summary(at).map(Before::Replaced))
    }

    fn cached_or_whole(
        &mut self,
        at: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
        look_up: impl FnOnce(&mut ObjectCache) -> Option<Before>,
    ) -> Result<Before, Unreadable> {
        if self.buffer.get(at.as_bytes()).is_none()
            && let Some(before) = look_up(&mut self.cache)
        {
            self.learn_name(at, key, out);
            return Ok(before);
        }
        self.whole_before_write(at, key, store, out)
    }

    /// Like [`Self::before_write`], but always returns the whole state.
    pub(super) fn whole_before_write(
        &mut self,
        at: &StoreKey,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Before, Unreadable> {
        self.learn_name(at, key, out);
        if let Some((_, pending)) = self.buffer.get(at.as_bytes()) {
            return Ok(Before::from(pending.clone()));
        }
        if let Some((state, _)) = self.cache.state(at) {
            return Ok(Before::State(state));
        }
        match self.stored(at, store) {
            Ok(state) => Ok(Before::from(state)),
            Err(Failed::Engine(unreadable)) => Err(unreadable),
            Err(Failed::Damaged(damaged)) => {
                self.set_aside(at, key, &damaged, out);
                Ok(Before::Unknown)
            }
        }
    }

    /// The state before a write. If the write replaces all siblings, the versions may be enough. Otherwise
    /// it is the whole state.
    pub(super) fn before_mint(
        &mut self,
        at: &StoreKey,
        write: &Write<'_>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(Before, ObjectState), Unreadable> {
        let before = match self.before_write(at, write.key, store, out)? {
            Before::Cached(cached) if write.replaces_all(&cached.versions) => {
                return Ok((Before::Replaced(cached.summary), cached.versions));
            }
            Before::Cached(_) => self.whole_before_write(at, write.key, store, out)?,
            before => before,
        };
        let current = decoded(&before)?;
        Ok((before, current))
    }
}

/// The state before a write; an unwritten one if it is not known.
pub(super) fn decoded(before: &Before) -> Result<ObjectState, Unreadable> {
    let Before::State(encoded) = before else { return Ok(ObjectState::default()) };
    encoded.decode().map_err(Unreadable::because)
}

/// Why stored bytes can't be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failed {
    /// They have a wrong checksum or can't be decoded.
    Damaged(Damaged),
    Engine(Unreadable),
}

impl From<StoreError> for Failed {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Corrupt { .. } => Self::Damaged(Damaged(error.to_string())),
            other => Self::Engine(Unreadable(other.to_string())),
        }
    }
}
