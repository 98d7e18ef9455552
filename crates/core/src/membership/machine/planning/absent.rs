//! How down members affect a plan: whether it can be committed, and which of them would block the change.

use std::collections::BTreeSet;

use crate::identity::NodeId;
use crate::membership::machine::shared::Shared;
use crate::ring::Ring;

/// Warnings about down members, for a commit from `ring` to `next`.
pub(super) fn down_member_warnings(ring: &Ring, next: &Ring, cx: &Shared) -> Vec<String> {
    let down: Vec<NodeId> = ring.members.keys().copied().filter(|&node| !cx.is_up(node)).collect();
    let (members, majority) = (ring.members.len(), ring.majority());
    let live_count = members - down.len();
    if live_count < majority {
        let known_dead = cx.facts.facts().dead();
        let missing = down.into_iter().filter(|node| !known_dead.contains(node));
        let names: Vec<String> = missing.map(|node| cx.name_of(node)).collect();
        let advice = if names.is_empty() {
            String::new()
        } else {
            format!(" Start more of them again on the same data: {}.", names.join(", "))
        };
        return vec![format!(
            "this can't be committed now: a commit requires {majority} of {members} members, \
             and only {live_count} can be reached.{advice} If a majority is lost for good, see `stator \
             cluster recover --help`"
        )];
    }
    let warnings = blocking_down_members(ring, next, cx).into_iter().map(|node| {
        let name = cx.name_of(node);
        format!(
            "{name} is down, and the change is not settled until {name} is up again and has \
             done its part. If {name} is lost for good, don't wait for it: `stator cluster \
             remove --dead {name}`, before the commit or after it"
        )
    });
    warnings.collect()
}

/// The down members that would block the change: owners of moving partitions and leaving nodes, unless
/// they are declared dead.
fn blocking_down_members(ring: &Ring, next: &Ring, cx: &Shared) -> BTreeSet<NodeId> {
    let known_dead = cx.facts.facts().dead();
    let moving = ring.table.iter().zip(&next.table).filter(|(old, new)| old != new);
    let owners = moving.flat_map(|(old, new)| old.iter().chain(new));
    let leaving = ring.members.keys().filter(|node| !next.members.contains_key(node));
    let participants = owners.chain(leaving).copied();
    let is_dead = |node: &NodeId| next.dead.contains(node) || known_dead.contains(node);
    participants.filter(|node| !cx.is_up(*node) && !is_dead(node)).collect()
}
