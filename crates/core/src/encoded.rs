//! An object's state as bytes, which are sent, stored and cached without being decoded.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use crate::merkle::TreeSum;
use crate::object::{Ballot, DecodeError, ObjectDigest, ObjectKey, ObjectState, StrongState};

/// A whole object state in its canonical encoding: the same bytes on the wire and on disk.
#[derive(Clone)]
pub struct EncodedState {
    bytes: Bytes,
    manifest: Option<Arc<Manifest>>,
}

/// Metadata that the writer computes for a state. It is sent with the state, so that replicas can defer
/// hashing and decoding to their next scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    pub digest: ObjectDigest,
    /// The object's contribution to its Merkle tree.
    pub sum: TreeSum,
    /// The number of distinct values in the state.
    pub values: u32,
    /// The digest of the writer's previous state, if the new state has a single sibling and supersedes it.
    pub supersedes: Option<ObjectDigest>,
}

impl Manifest {
    pub fn new(key: &ObjectKey, state: &EncodedState, values: u32) -> Self {
        let digest = state.digest();
        Self { digest, sum: TreeSum::for_object(key, digest), values, supersedes: None }
    }
}

impl PartialEq for EncodedState {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for EncodedState {}

impl fmt::Debug for EncodedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EncodedState").field(&self.bytes).finish()
    }
}

impl EncodedState {
    pub fn from_state(state: &ObjectState) -> Self {
        Self::from_bytes(state.encode())
    }

    /// Wraps bytes from a peer or from disk. They are not validated until decoded.
    pub const fn from_bytes(bytes: Bytes) -> Self {
        Self { bytes, manifest: None }
    }

    pub fn with_manifest(self, manifest: Manifest) -> Self {
        Self { bytes: self.bytes, manifest: Some(Arc::new(manifest)) }
    }

    pub const fn as_bytes(&self) -> &Bytes {
        &self.bytes
    }

    #[inline]
    pub fn manifest(&self) -> Option<&Manifest> {
        self.manifest.as_deref()
    }

    pub fn digest(&self) -> ObjectDigest {
        self.manifest()
            .map_or_else(|| ObjectDigest::from_encoded(&self.bytes), |manifest| manifest.digest)
    }

    /// Whether this is the state of a strong key.
    pub fn is_strong(&self) -> bool {
        StrongState::is_encoded(&self.bytes)
    }

    /// Merges two states (safety rule 5). For a strong key, the state with the higher ballot wins instead.
    pub fn merge(&self, other: &Self) -> Result<Self, DecodeError> {
        if !self.is_strong() && !other.is_strong() {
            return Ok(Self::from_state(&self.decode()?.merge(other.decode()?)));
        }
        let ballot = |state: &Self| {
            if !state.is_strong() {
                return Ok(Ballot::default());
            }
            StrongState::decode(&state.bytes).map(|state| state.ballot)
        };
        Ok(if ballot(self)? >= ballot(other)? { self.clone() } else { other.clone() })
    }

    /// Decodes the state. Its values share these bytes.
    pub fn decode(&self) -> Result<ObjectState, DecodeError> {
        ObjectState::decode(&self.bytes)
    }
}
