//! The order of a partition's replicas, and which of them moved.
//!
//! A bucket with fewer replicas uses a prefix of the list, so reordering counts as a move. Therefore replicas
//! that stay keep their order here, a new one takes the position of one that leaves, and any others are
//! appended. [`super::positions`] then reorders as few lists as it can.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::Move;
use super::rendezvous;
use crate::identity::NodeId;
use crate::ring::Member;
use crate::token::Partition;

/// A partition's replicas before and after the change.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnerChange<'a> {
    pub(super) partition: Partition,
    /// In order of preference.
    pub(super) before: &'a [NodeId],
    pub(super) after: &'a BTreeSet<NodeId>,
}

/// A partition's new owner list, under construction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnerDraft {
    pub(super) partition: Partition,
    pub(super) owners: Vec<NodeId>,
    pub(super) moves: Vec<Move>,
}

/// Puts new replicas in the positions of departing ones, preferring the same zone.
pub(super) fn draft_owners(
    change: OwnerChange<'_>,
    replaced: &BTreeMap<NodeId, NodeId>,
    zones: &BTreeMap<NodeId, &str>,
) -> OwnerDraft {
    let OwnerChange { partition, before, after } = change;
    let mut incoming: Vec<NodeId> =
        after.iter().filter(|node| !before.contains(node)).copied().collect();
    incoming.sort_by_key(|node| rendezvous::rank(partition, *node));
    let replacements: BTreeMap<NodeId, NodeId> = replaced
        .iter()
        .filter(|(old, _)| before.contains(old))
        .map(|(old, new)| (*old, *new))
        .collect();
    let mut draft = OwnerDraft { partition, owners: Vec::new(), moves: Vec::new() };
    for old in before {
        if after.contains(old) {
            draft.owners.push(*old);
            continue;
        }
        let Some(new) = take_successor(*old, &mut incoming, &replacements, zones) else { continue };
        draft.owners.push(new);
        draft.moves.push(Move { partition, to: new, from: Some(*old) });
    }
    draft.moves.extend(incoming.iter().map(|new| Move { partition, to: *new, from: None }));
    draft.owners.append(&mut incoming);
    draft
}

/// Removes and returns the incoming replica that takes `old`'s position: its staged replacement, or else a
/// node that replaces no other owner of this partition.
fn take_successor(
    old: NodeId,
    incoming: &mut Vec<NodeId>,
    replacements: &BTreeMap<NodeId, NodeId>,
    zones: &BTreeMap<NodeId, &str>,
) -> Option<NodeId> {
    let is_unreserved = |new: &NodeId| !replacements.values().any(|replacement| replacement == new);
    let same_zone = |new: &NodeId| zones.get(new) == zones.get(&old);
    let index = incoming
        .iter()
        .position(|new| replacements.get(&old) == Some(new))
        .or_else(|| incoming.iter().position(|new| is_unreserved(new) && same_zone(new)))
        .or_else(|| incoming.iter().position(is_unreserved))?;
    Some(incoming.remove(index))
}

/// The zones of all members, including those that leave.
pub(super) fn zones_of<'a>(
    before: &'a BTreeMap<NodeId, Member>,
    after: &'a BTreeMap<NodeId, Member>,
) -> BTreeMap<NodeId, &'a str> {
    before.iter().chain(after).map(|(node, member)| (*node, member.zone.as_str())).collect()
}
