//! The causal context that a client carries from a get to a put, recording which versions it has seen
//! (section 4.4 of the paper).
//!
//! To clients a context is opaque, like a cookie. Stator seals it with a keyed MAC (BLAKE3) over the bucket,
//! the key and the context, so that no client can forge causality or use the context of another object.

mod seal;

use std::sync::Arc;

pub use seal::{ContextKey, SealedContext, Sealer};

use crate::identity::{NodeId, RegionId};
use crate::object::{Cell, ConflictRule, ObjectState};
use crate::time::Stamp;
use crate::version::{Dot, VersionVector};

/// The versions that a writer has seen, and that its put replaces.
///
/// A get returns the vector of everything that it read. A *put* can't always do the same, because its context
/// must not cover siblings that the writer has never seen, and a vector can't include the writer's dot
/// without all earlier dots of that actor. So if other siblings remain, the put returns the context that it
/// received, plus its own dot ([`Self::after_put`]).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Context {
    /// All writes up to these counters were seen. A write joins this vector into the object's.
    pub vector: VersionVector,
    /// Individual dots that the vector doesn't cover, sorted and limited to [`Self::MAX_DOTS`]. A write
    /// replaces siblings with these dots, but does not join them into the object's vector, since the writer
    /// may not have seen the dots below them.
    pub dots: Vec<Dot>,
    /// The newest stamp of all versions seen (rule 7, last write wins).
    pub stamp: Stamp,
    /// Whether the object had typed entries. This lets a replica mark the members as deleted even if it lacks
    /// those entries (safety rule 24, types).
    pub is_typed: bool,
    /// Only for a small collection in a bucket with siblings.
    pub members: Option<MemberList>,
}

/// The members that a read has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberList {
    /// The region of the read.
    pub region: RegionId,
    /// No write that the read has seen has a higher stamp.
    pub newest: Stamp,
    pub sources: MemberSources,
    /// Sorted.
    pub members: Arc<[MemberFingerprint]>,
}

/// The replicas that a read has got a collection's members from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberSources {
    pub nodes: Vec<NodeId>,
    /// Whether each of them had the whole result.
    pub is_unanimous: bool,
}

/// Identifies a member together with its value, so that a delete can spare one that has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberFingerprint {
    /// Depends only on the name, so it finds the row after a change too.
    pub name_hash: [u8; 3],
    pub row_hash: [u8; 5],
}

impl MemberList {
    pub fn contains(&self, fingerprint: MemberFingerprint) -> bool {
        self.members.binary_search(&fingerprint).is_ok()
    }
}

impl MemberSources {
    /// Whether these replicas have every write that an `earlier` read has seen.
    pub fn covers(&self, earlier: &Self) -> bool {
        let is_read = |node: &NodeId| self.nodes.contains(node);
        let mut nodes = earlier.nodes.iter();
        if earlier.is_unanimous { nodes.any(is_read) } else { nodes.all(is_read) }
    }
}

impl MemberFingerprint {
    /// Keeps the largest context under 3 KiB of text. A proxy may allow only 4 KiB of headers.
    const LEN: usize = 8;
}

impl Context {
    /// The maximum number of individual dots. Beyond that the lowest is dropped, which at worst leaves an
    /// extra sibling for the client's next merge to remove.
    pub const MAX_DOTS: usize = 16;

    /// The context of a reader who has seen the whole `state`.
    pub fn from_state(state: &ObjectState) -> Self {
        let is_typed = !state.entries().is_empty();
        let stamp = is_typed.then(|| floor_of_deleted_collection(state)).flatten();
        let stamp = stamp.unwrap_or_else(|| state.newest_stamp());
        Self { vector: state.vector().clone(), dots: Vec::new(), stamp, is_typed, members: None }
    }

    /// Whether a write with this context replaces the sibling with this dot.
    pub fn covers(&self, dot: Dot) -> bool {
        self.vector.covers(dot) || self.dots.binary_search(&dot).is_ok()
    }

    /// Whether the holder of this context has seen everything that `other` covers.
    pub fn includes(&self, other: &Self) -> bool {
        // Only a vector can cover another vector, since an individual dot doesn't imply the dots below it.
        self.vector.includes(&other.vector) && other.dots.iter().all(|dot| self.covers(*dot))
    }

    /// Builds the context returned by a put that minted `dot` and produced `state`.
    pub fn after_put(mut self, dot: Dot, state: &ObjectState) -> Self {
        if let [sibling] = state.siblings()
            && sibling.dot == dot
            && state.entries().iter().all(|entry| entry.cell.is_marker())
        {
            return Self::from_state(state);
        }
        self.members = None;
        // With siblings, the stamp of a typed context deletes members, and the writer has not seen those that survived.
        if !self.is_typed || state.rule() == ConflictRule::LastWriteWins {
            self.stamp = self.stamp.max(state.stamp_of(dot));
        }
        if let Err(index) = self.dots.binary_search(&dot) {
            self.dots.insert(index, dot);
        }
        if self.dots.len() > Self::MAX_DOTS {
            let evict_index = usize::from(self.dots[0] == dot);
            self.dots.remove(evict_index);
        }
        self
    }
}

/// With siblings, a context's stamp deletes members. If a collection was deleted, a reader has seen none above its floor,
/// whatever was put since.
fn floor_of_deleted_collection(state: &ObjectState) -> Option<Stamp> {
    let floor =
        state.entries().iter().try_fold(Stamp::default(), |floor, entry| match &entry.cell {
            Cell::Cleared { up_to, steps } if steps.is_empty() => Some(floor.max(*up_to)),
            Cell::Deleted(_) => Some(floor.max(entry.stamp)),
            _ => None,
        });
    floor.filter(|_| state.rule() == ConflictRule::Siblings)
}

/// Why a context was refused. Nothing is written in that case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ContextError {
    /// Truncated, or not a context at all.
    #[error(
        "the context is damaged: send back the whole Stator-Context of a get or a put, unchanged"
    )]
    Malformed,
    /// In a newer format than this node knows.
    #[error(
        "the context has a format that this node does not know: is a newer version of Stator running?"
    )]
    UnknownFormat,
    /// Sealed with a key that this cluster does not have.
    #[error(
        "the context was sealed by another cluster, or with a secret that is no longer accepted: read the object again"
    )]
    UnknownKey,
    /// Forged, damaged, or made for another bucket or key.
    #[error(
        "the context does not belong to this object: send back the one that came with this bucket and key, or read the object again if its bucket was dropped since"
    )]
    Forged,
}

#[cfg(test)]
mod tests;
