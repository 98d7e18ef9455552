//! The order of a partition's replicas, and which of them moved.
//!
//! A bucket with fewer replicas uses the first ones in the list, so a change of the order is a move. Therefore,
//! replicas that stay keep their order here, a new one takes the place of one that leaves, and further ones come last.
//! [`super::places`] then reorders as few lists as it can.

use std::collections::{BTreeMap, BTreeSet};

use super::mix;
use super::plan::Move;
use crate::identity::NodeId;
use crate::ring::Member;
use crate::token::Partition;

/// A partition's replicas before and after the change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shift<'a> {
    pub(super) partition: Partition,
    /// In order of preference.
    pub(super) before: &'a [NodeId],
    pub(super) after: &'a BTreeSet<NodeId>,
}

/// The new list of a partition while it is being made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Draft {
    pub(super) partition: Partition,
    pub(super) list: Vec<NodeId>,
    pub(super) moves: Vec<Move>,
}

/// Gives new replicas the places of those that leave, if possible within the same zone.
pub(super) fn draft(
    shift: Shift<'_>,
    replaced: &BTreeMap<NodeId, NodeId>,
    zones: &BTreeMap<NodeId, &str>,
) -> Draft {
    let Shift { partition, before, after } = shift;
    let mut coming: Vec<NodeId> =
        after.iter().filter(|node| !before.contains(node)).copied().collect();
    coming.sort_by_key(|node| mix::rank(partition, *node));
    let heirs: BTreeMap<NodeId, NodeId> = replaced
        .iter()
        .filter(|(old, _)| before.contains(old))
        .map(|(old, new)| (*old, *new))
        .collect();
    let mut draft = Draft { partition, list: Vec::new(), moves: Vec::new() };
    for old in before {
        if after.contains(old) {
            draft.list.push(*old);
            continue;
        }
        let Some(new) = successor(*old, &mut coming, &heirs, zones) else { continue };
        draft.list.push(new);
        draft.moves.push(Move { partition, to: new, from: Some(*old) });
    }
    draft.moves.extend(coming.iter().map(|new| Move { partition, to: *new, from: None }));
    draft.list.append(&mut coming);
    draft
}

/// Removes from `coming` the replica that takes the place of `old`: the node that replaces it, or else one
/// that replaces no other node here.
fn successor(
    old: NodeId,
    coming: &mut Vec<NodeId>,
    heirs: &BTreeMap<NodeId, NodeId>,
    zones: &BTreeMap<NodeId, &str>,
) -> Option<NodeId> {
    let free = |new: &NodeId| !heirs.values().any(|heir| heir == new);
    let same_zone = |new: &NodeId| zones.get(new) == zones.get(&old);
    let found = coming
        .iter()
        .position(|new| heirs.get(&old) == Some(new))
        .or_else(|| coming.iter().position(|new| free(new) && same_zone(new)))
        .or_else(|| coming.iter().position(free))?;
    Some(coming.remove(found))
}

/// The zones of all members, including those that leave.
pub(super) fn zones_of<'a>(
    before: &'a BTreeMap<NodeId, Member>,
    after: &'a BTreeMap<NodeId, Member>,
) -> BTreeMap<NodeId, &'a str> {
    before.iter().chain(after).map(|(node, member)| (*node, member.zone.as_str())).collect()
}
