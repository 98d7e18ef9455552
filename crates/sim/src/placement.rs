//! Checks a planned ring's owner table (safety rule 14) without reusing the planner's arithmetic.

use std::collections::BTreeSet;

use stator_core::identity::NodeId;
use stator_core::ring::Ring;

/// Returns the violations in a ring's table.
pub(crate) fn check(ring: &Ring) -> Vec<&'static str> {
    let is_grouped = |owners: &Vec<NodeId>| owners.is_sorted_by_key(|&owner| ring.region_of(owner));
    let are_members =
        |owners: &Vec<NodeId>| owners.iter().all(|owner| ring.members.contains_key(owner));
    if !ring.table.iter().all(|owners| are_members(owners) && is_grouped(owners)) {
        return vec!["does not list a partition's owners region by region"];
    }
    ring.region_rings().flat_map(check_region).collect()
}

fn check_region(ring: &Ring) -> Vec<&'static str> {
    let copies = ring.members.len().min(usize::from(ring.replicas));
    let is_complete = |owners: &Vec<NodeId>| {
        let members: BTreeSet<_> =
            owners.iter().filter(|owner| ring.members.contains_key(owner)).collect();
        owners.len() == copies && members.len() == copies
    };
    if !ring.table.iter().all(is_complete) {
        return vec!["does not give each replica of a partition a member of its own"];
    }
    let mut violations = Vec::new();
    let zones = count_zones(ring, ring.members.keys());
    if ring.table.iter().any(|owners| count_zones(ring, owners) < zones.min(copies)) {
        violations.push("spreads a partition over fewer zones than it could");
    }
    if is_unbalanced(ring, zones >= copies) {
        violations.push("gives a member more than one partition above or below its share");
    }
    if ring.members.keys().any(|&member| has_uneven_positions(ring, member, copies)) {
        violations.push("gives a member a position in the owner lists too often or too rarely");
    }
    violations
}

/// Whether the number of times a member holds some position in the owner lists differs by one or more from
/// its average over all positions.
fn has_uneven_positions(ring: &Ring, member: NodeId, positions: usize) -> bool {
    let count =
        |position: usize| ring.table.iter().filter(|owners| owners[position] == member).count();
    let owned: usize = (0..positions).map(count).sum();
    (0..positions).any(|position| (count(position) * positions).abs_diff(owned) >= positions)
}

fn count_zones<'a>(ring: &Ring, nodes: impl IntoIterator<Item = &'a NodeId>) -> usize {
    nodes.into_iter().map(|node| &ring.members[node].zone).collect::<BTreeSet<_>>().len()
}

/// How many partitions a member owns.
struct Load<'a> {
    zone: &'a str,
    weight: usize,
    owned: usize,
}

/// Whether a partition could be moved from one member to another that owns fewer per unit of weight, even
/// allowing for rounding.
fn is_unbalanced(ring: &Ring, has_enough_zones: bool) -> bool {
    let partitions = ring.table.len();
    let loads = ring.members.iter().map(|(node, member)| Load {
        zone: &member.zone,
        weight: member.weight.get() as usize,
        owned: ring.table.iter().filter(|owners| owners.contains(node)).count(),
    });
    let loads: Vec<Load<'_>> = loads.collect();
    let in_zone = |zone| loads.iter().filter(move |load| load.zone == zone);
    // A zone has at most one replica of each partition, or at least one if there are too few zones. Each member's
    // share may have been rounded either way.
    let zones_allow = |from, to| {
        if has_enough_zones {
            in_zone(to).map(|load| load.owned + 1).sum::<usize>() <= partitions
        } else {
            in_zone(from).map(|load| load.owned.saturating_sub(1)).sum::<usize>() >= partitions
        }
    };
    let mut pairs = loads.iter().flat_map(|from| loads.iter().map(move |to| (from, to)));
    pairs.any(|(from, to)| {
        from.owned.saturating_sub(1) * to.weight >= (to.owned + 1) * from.weight
            && to.owned < partitions
            && (from.zone == to.zone || zones_allow(from.zone, to.zone))
    })
}
