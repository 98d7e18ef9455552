//! Checks a plan against the previous ring. The expected values are computed independently of the planner.

use std::collections::{BTreeMap, BTreeSet};

use super::certificate::has_minimal_moves;
use super::reference::fewest_moves;
use crate::identity::NodeId;
use crate::ring::{Change, Member, Plan, Ring, StagedChange};

/// Checks everything except the number of moves.
pub(super) fn check(before: &Ring, plan: &Plan) {
    let after = &plan.ring;
    assert_eq!(after.version, before.version.next());
    assert_eq!(after.table.len(), before.table.len());
    assert!(before.removed.is_subset(&after.removed));
    assert!(after.members.keys().all(|node| !after.removed.contains(node)));
    check_owner_lists(after);
    check_balance(after);
    check_moves(before, plan);
    check_positions(after);
}

pub(super) fn replica_count(ring: &Ring) -> usize {
    ring.members.len().min(usize::from(ring.replicas))
}

fn zones<'a>(ring: &'a Ring, nodes: impl IntoIterator<Item = &'a NodeId>) -> BTreeSet<&'a str> {
    nodes.into_iter().map(|node| ring.members[node].zone.as_str()).collect()
}

fn check_owner_lists(ring: &Ring) {
    let replica_count = replica_count(ring);
    let expected_zones = zones(ring, ring.members.keys()).len().min(replica_count);
    for replicas in &ring.table {
        let distinct: BTreeSet<_> = replicas.iter().collect();
        assert_eq!(distinct.len(), replica_count, "{replicas:?}");
        assert_eq!(replicas.len(), replica_count, "{replicas:?}");
        assert_eq!(zones(ring, replicas).len(), expected_zones, "zones of {replicas:?}");
    }
}

/// The largest ring, in partitions times members, that is also checked against the reference solver.
const MAX_REFERENCE_SIZE: usize = 128;
/// The allowance for floating-point error in a member's bounds.
pub(super) const TOLERANCE: f64 = 1e-7;

fn check_balance(ring: &Ring) {
    for (node, ideal) in ideals(ring) {
        let owned = owned_partitions(ring, node) as f64;
        assert!((owned - ideal).abs() < 1.0 + TOLERANCE, "{node} holds {owned}, ideal {ideal}");
    }
}

pub(super) fn owned_partitions(ring: &Ring, node: NodeId) -> usize {
    ring.table.iter().filter(|replicas| replicas.contains(&node)).count()
}

/// Each member's ideal, found by bisecting the water-filling level.
pub(super) fn ideals(ring: &Ring) -> BTreeMap<NodeId, f64> {
    let partitions = ring.table.len() as f64;
    let replica_count = replica_count(ring);
    let zone_names = zones(ring, ring.members.keys());
    let members_of = |zone: &str| -> Vec<(&NodeId, &Member)> {
        ring.members.iter().filter(|(_, member)| member.zone == zone).collect()
    };
    let zone_fill = |zone: &str, level: f64| -> f64 {
        let share = |member: &Member| (f64::from(member.weight.get()) * level).min(partitions);
        members_of(zone).iter().map(|(_, member)| share(member)).sum()
    };
    let clamped_fill = |zone: &str, level: f64| {
        let amount = zone_fill(zone, level);
        if zone_names.len() >= replica_count {
            amount.min(partitions)
        } else {
            amount.max(partitions)
        }
    };
    let total = partitions * replica_count as f64;
    let level = bisect(partitions, total, |level| {
        zone_names.iter().map(|zone| clamped_fill(zone, level)).sum::<f64>()
    });
    let mut ideals = BTreeMap::new();
    for zone in &zone_names {
        let amount = clamped_fill(zone, level);
        let zone_level = bisect(partitions, amount, |level| zone_fill(zone, level));
        for (node, member) in members_of(zone) {
            let ideal = (f64::from(member.weight.get()) * zone_level).min(partitions);
            ideals.insert(*node, ideal);
        }
    }
    ideals
}

/// The lowest level at which an increasing function reaches `target`.
fn bisect(high: f64, target: f64, function: impl Fn(f64) -> f64) -> f64 {
    let (mut low, mut high) = (0.0, high);
    for _ in 0..200 {
        let middle = f64::midpoint(low, high);
        if function(middle) < target - 1e-13 * target { low = middle } else { high = middle }
    }
    high
}

/// The moves must be the difference between the two tables.
fn check_moves(before: &Ring, plan: &Plan) {
    for partition in before.partitions.all() {
        let (old, new) = (&before.table[partition.index()], &plan.ring.table[partition.index()]);
        let moves = plan.moves.iter().filter(|transfer| transfer.partition == partition);
        let (mut gained, mut lost) = (BTreeSet::new(), BTreeSet::new());
        for transfer in moves {
            assert!(gained.insert(transfer.to), "duplicate move");
            lost.extend(
                transfer.from.inspect(|from| assert!(!lost.contains(from), "duplicate move")),
            );
        }
        let difference = |a: &[NodeId], b: &[NodeId]| -> BTreeSet<NodeId> {
            a.iter().filter(|node| !b.contains(node)).copied().collect()
        };
        assert_eq!(gained, difference(new, old));
        let removed = difference(old, new);
        assert!(lost.is_subset(&removed));
        assert_eq!(lost.len(), removed.len().min(gained.len()));
    }
}

/// Each member must hold each list position equally often, within one.
fn check_positions(ring: &Ring) {
    let positions = replica_count(ring);
    let mut counts: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    for (position, node) in ring.table.iter().flat_map(|list| list.iter().enumerate()) {
        counts.entry(*node).or_insert_with(|| vec![0; positions])[position] += 1;
    }
    for (node, counts) in counts {
        let (min, max) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
        assert!(max - min <= 1, "{node} holds the positions {counts:?} times");
    }
}

/// Checks that the number of moves is minimal ([`super::certificate`]). Small rings are also compared with
/// the reference solver ([`super::reference`]).
pub(super) fn check_minimal_moves(before: &Ring, plan: &Plan) {
    let (before, after) = (with_replacements(before, plan), &plan.ring);
    let moves: usize = before
        .table
        .iter()
        .zip(&after.table)
        .map(|(old, new)| new.iter().filter(|node| !old.contains(node)).count())
        .sum();
    let lower_bound = moves_lower_bound(&before, after);
    assert!(moves >= lower_bound, "{moves} moves, but {lower_bound} are needed");
    assert!(has_minimal_moves(&before, after), "fewer than {moves} moves would do");
    if before.table.len() * after.members.len() <= MAX_REFERENCE_SIZE {
        assert_eq!(moves, fewest_moves(&before, after), "the fewest moves");
    }
}

/// The old ring with replacements already applied, since the planner has no choice about those moves.
fn with_replacements(before: &Ring, plan: &Plan) -> Ring {
    let mut ring = before.clone();
    for Change { node: old, change } in &plan.changes {
        let StagedChange::ReplaceBy(new) = change else { continue };
        for owner in ring.table.iter_mut().flatten().filter(|owner| **owner == *old) {
            *owner = *new;
        }
    }
    ring
}

/// A lower bound on any plan's moves: the larger of those needed for balance and those needed for distinct
/// nodes and zones.
fn moves_lower_bound(before: &Ring, after: &Ring) -> usize {
    let total = replica_count(after) * after.table.len();
    let max_retained: usize =
        before.table.iter().map(|replicas| retainable_replicas(after, replicas)).sum();
    moves_for_balance(before, after).max(total - max_retained)
}

/// The fewest replicas that members must gain for each to reach its ideal (rounded down or up) within the
/// zone constraints.
fn moves_for_balance(before: &Ring, after: &Ring) -> usize {
    let (partitions, replica_count) = (after.table.len(), replica_count(after));
    let ideals = ideals(after);
    let zone_names = zones(after, ideals.keys());
    let (mut gained, mut floors, mut free) = (0, 0, 0);
    for zone in &zone_names {
        let (mut zone_floor, mut round_ups, mut free_round_ups) = (0, 0, 0);
        for (node, ideal) in ideals.iter().filter(|(node, _)| after.members[node].zone == *zone) {
            let (owned, floor) =
                (owned_partitions(before, *node), (ideal + TOLERANCE).floor() as usize);
            gained += floor.saturating_sub(owned);
            zone_floor += floor;
            let can_round_up = ideal - floor as f64 > TOLERANCE;
            round_ups += usize::from(can_round_up);
            free_round_ups += usize::from(can_round_up && owned > floor);
        }
        let (min_round_ups, max_round_ups) = if zone_names.len() >= replica_count {
            (0, round_ups.min(partitions - zone_floor))
        } else {
            (partitions.saturating_sub(zone_floor), round_ups)
        };
        gained += min_round_ups.saturating_sub(free_round_ups);
        free += min_round_ups.max(free_round_ups.min(max_round_ups));
        floors += zone_floor;
    }
    gained + (replica_count * partitions - floors).saturating_sub(free)
}

/// How many of a partition's replicas can stay, given the rules for nodes and zones.
fn retainable_replicas(after: &Ring, replicas: &[NodeId]) -> usize {
    let members: Vec<_> = replicas.iter().filter(|node| after.members.contains_key(node)).collect();
    let total_zones = zones(after, after.members.keys()).len();
    let distinct = zones(after, members.iter().copied()).len();
    let max_shared = replica_count(after).saturating_sub(total_zones);
    members.len().min(replica_count(after)).min(distinct + max_shared)
}
