//! The encoded state of a strong key, as stored by owners and sent by proposers.

use bytes::Bytes;

use crate::encoded::{EncodedState, Manifest};
use crate::object::{Ballot, DecodeError, ObjectKey, ObjectState, STRONG_FORMAT, StrongState};

/// The encoding of [`StrongState::default`].
const UNWRITTEN: &[u8] = &[STRONG_FORMAT, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// An encoded strong state. Acceptors only need the ballot, so the rest is decoded on demand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedStrong {
    ballot: Ballot,
    version: u64,
    encoded: EncodedState,
}

impl Default for EncodedStrong {
    fn default() -> Self {
        let encoded = EncodedState::from_bytes(Bytes::from_static(UNWRITTEN));
        Self { ballot: Ballot::default(), version: 0, encoded }
    }
}

impl EncodedStrong {
    pub fn from_state(state: &StrongState) -> Self {
        let encoded = EncodedState::from_bytes(state.encode());
        Self { ballot: state.ballot, version: state.version, encoded }
    }

    /// Parses the header of a stored or received state. A legacy object becomes its key's initial state.
    pub fn new(encoded: EncodedState) -> Result<Self, DecodeError> {
        if !encoded.is_strong() {
            return Ok(Self::from_state(&StrongState::from_legacy(encoded.decode()?)));
        }
        let (ballot, version) = StrongState::ballot_and_version(encoded.as_bytes())?;
        Ok(Self { ballot, version, encoded })
    }

    /// Attaches a manifest for the owners of this key.
    pub fn with_manifest(self, key: &ObjectKey) -> Self {
        let Ok(values) = ObjectState::count_encoded_values(self.encoded.as_bytes()) else {
            return self;
        };
        let manifest = Manifest::new(key, &self.encoded, values);
        Self { encoded: self.encoded.with_manifest(manifest), ..self }
    }

    pub const fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub const fn encoded(&self) -> &EncodedState {
        &self.encoded
    }

    pub fn decode(&self) -> Result<StrongState, DecodeError> {
        StrongState::decode(self.encoded.as_bytes())
    }

    /// See [`StrongState::is_legacy`].
    pub fn is_legacy(&self) -> bool {
        self.ballot.round == 0 && self.decode().is_ok_and(|state| state.is_legacy())
    }

    /// Whether both states look the same to readers.
    pub fn is_visibly_equal(&self, other: &Self) -> bool {
        let content = |state: &Self| state.decode().map(|state| state.content);
        self.version == other.version && content(self) == content(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_encodes_unwritten_key() {
        assert_eq!(EncodedStrong::default(), EncodedStrong::from_state(&StrongState::default()));
    }

    #[test]
    fn new_parses_ballot_and_version() {
        let ballot = Ballot { round: 300, draw: 7 };
        let state =
            EncodedStrong::from_state(&StrongState { ballot, version: 299, ..Default::default() });
        assert_eq!(EncodedStrong::new(state.encoded().clone()), Ok(state));
    }
}
