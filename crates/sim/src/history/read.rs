//! The result of a get, with each version traced to its write.

use stator_core::object::{Content, ObjectState};
use stator_core::quorum::QuorumMode;
use stator_core::time::{Instant, Stamp};
use stator_core::version::Dot;

use super::History;
use super::WriteKind;
use crate::payload::CallId;
use crate::payload::verify_payload;

/// The write that produced a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The key's write with this index.
    Write(usize),
    /// A tombstone whose minting the simulator observed but could not attribute to a call.
    Untraced,
    /// The version matches no single write, for the given reason.
    Invalid(String),
}

/// One version of an object, as a get returned it.
#[derive(Clone, Debug)]
pub struct Version {
    pub dot: Dot,
    pub stamp: Stamp,
    pub origin: Origin,
}

/// The result of one get.
#[derive(Clone, Debug)]
pub struct ReadResult {
    pub call: CallId,
    /// When the get was called.
    pub started_at: Instant,
    /// The number of responses that the get needed.
    pub r: u8,
    pub mode: QuorumMode,
    /// Whether this is a final read, from all replicas, after everything had healed.
    pub is_final: bool,
    pub versions: Vec<Version>,
    /// The number of actors in the state's vector.
    pub vector_len: usize,
}

impl ReadResult {
    /// The indices of the writes that the get returned.
    pub fn writes(&self) -> impl Iterator<Item = usize> + '_ {
        self.versions.iter().filter_map(|version| match version.origin {
            Origin::Write(index) => Some(index),
            Origin::Untraced | Origin::Invalid(_) => None,
        })
    }
}

/// Traces each version in a state of `key` to its write.
pub fn read_versions(history: &History, key: usize, state: &ObjectState) -> Vec<Version> {
    let versions = state.siblings().iter().map(|sibling| Version {
        dot: sibling.dot,
        stamp: sibling.stamp,
        origin: trace(history, key, sibling.dot, &sibling.content),
    });
    versions.collect()
}

fn trace(history: &History, key: usize, dot: Dot, content: &Content) -> Origin {
    let Some(minted_write) = history.keys[key].dots.get(&dot) else {
        return Origin::Invalid(format!("{dot:?} was never minted for this key"));
    };
    let value = match (content, minted_write) {
        (Content::Tombstone, None) => return Origin::Untraced,
        (Content::Tombstone, Some(index)) => {
            return match history.keys[key].writes[*index].kind {
                WriteKind::Value(_) => Origin::Invalid(format!("{dot:?} lost its value")),
                WriteKind::Tombstone | WriteKind::BlindDelete => Origin::Write(*index),
            };
        }
        (Content::Value(value), _) => value,
    };
    let call = match verify_payload(value) {
        Ok(call) => call,
        Err(reason) => return Origin::Invalid(reason),
    };
    match history.write_of(call) {
        Some((write_key, index))
            if write_key == key
                && minted_write.is_none_or(|minted_write| minted_write == index) =>
        {
            Origin::Write(index)
        }
        Some((write_key, _)) if write_key != key => {
            Origin::Invalid(format!("#{} was written to {}", call.0, history.keys[write_key].name))
        }
        Some(_) => Origin::Invalid(format!("#{} has another write's {dot:?}", call.0)),
        None => Origin::Invalid(format!("#{} is not a write", call.0)),
    }
}
