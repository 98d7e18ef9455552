//! Warnings for an operator who is about to commit a ring: which failures it does not protect from.

use std::collections::BTreeMap;

use super::assign::Priority;
use super::grounds::Grounds;
use super::ideals::zone_total;
use crate::identity::NodeId;
use crate::ring::{Member, Ring, ShardCounts, ShardUse};

/// A plan warns if the cluster can use less than this fraction of its shards.
const MIN_SHARD_USE: f64 = 0.8;
/// A smaller gain is no reason to move data.
const MIN_GAIN: f64 = 0.1;

/// The warnings as sentences; none if there is nothing unusual.
pub(super) fn warnings(
    members: &BTreeMap<NodeId, Member>,
    replicas: u8,
    grounds: &Grounds,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let replicas = usize::from(replicas.max(1));
    if members.len() < replicas {
        warnings.push(format!(
            "{} for {replicas} replicas: each partition has only {} until more nodes join",
            counted(members.len(), "member"),
            counted(grounds.demand.copies as usize, "replica"),
        ));
    }
    if members.len() == 2 {
        warnings.push(
            "with two members, both must be up to change the ring: with a third, one may be down"
                .to_owned(),
        );
    }
    warnings.extend(shared_zones(grounds));
    warnings.extend(uneven_zones(grounds));
    warnings
}

/// Warns of the redundancy that is lost if `replicas` is lowered.
pub(super) fn fewer_replicas(before: u8, after: u8) -> Option<String> {
    let risk = match after {
        1 => {
            ". The loss of a disk then loses data, and a node that is down makes its keys unreadable"
        }
        2 => ". A strong key is then unavailable while either of its owners is down",
        _ => "",
    };
    (after < before).then(|| {
        format!("each partition keeps {after} of its {before} replicas, and the others are deleted{risk}")
    })
}

/// Warns of shards that the ring leaves partly idle.
pub(super) fn shard_warnings(ring: &Ring, shards: &ShardCounts, priority: Priority) -> Vec<String> {
    let ShardUse { actual, attainable } = ShardUse::of(ring, shards);
    let percent = |fraction: f64| (fraction * 100.0).floor();
    let mut warnings = Vec::new();
    if attainable < MIN_SHARD_USE {
        let total: usize = ring.members.keys().map(|&node| usize::from(shards.of(node))).sum();
        warnings.push(format!(
            "{} for {} on {}: the cluster can use only {}% of its shards. The number of partitions is fixed; to use \
             more, copy the data to a cluster founded with more --partitions",
            counted(ring.table.len(), "partition"),
            counted(total, "shard"),
            counted(ring.members.len(), "member"),
            percent(attainable),
        ));
    }
    if priority == Priority::FewestMoves
        && actual < MIN_SHARD_USE
        && attainable - actual >= MIN_GAIN
    {
        warnings.push(format!(
            "partitions are spread unevenly over the members' shards, so the cluster can use {}% of them: `stator \
             cluster rebalance` raises that to {}%",
            percent(actual),
            percent(attainable),
        ));
    }
    warnings
}

/// Warns of replicas that share a zone although there are several zones. A cluster with a single zone does
/// not try to spread its replicas, so there is no warning.
fn shared_zones(grounds: &Grounds) -> Option<String> {
    let (zones, copies) = (grounds.zones.len(), grounds.demand.copies as usize);
    if zones < 2 || zones >= copies {
        return None;
    }
    Some(format!(
        "{zones} zones for {copies} replicas: some replicas of each partition share a zone, and \
         losing that zone loses up to {} of {copies}",
        most_in_one_zone(grounds),
    ))
}

/// The largest number of replicas of one partition in one zone.
fn most_in_one_zone(grounds: &Grounds) -> usize {
    let sizes = zone_sizes(grounds);
    let largest = sizes.into_iter().max().unwrap_or(0);
    largest.min(1 + grounds.demand.sharing() as usize)
}

fn zone_sizes(grounds: &Grounds) -> Vec<usize> {
    let mut sizes = vec![0; grounds.zones.len()];
    for site in &grounds.sites {
        sizes[site.zone] += 1;
    }
    sizes
}

/// Warns of zones whose members have clearly more or fewer replicas than by weight, since spreading over
/// zones comes before balance.
fn uneven_zones(grounds: &Grounds) -> Vec<String> {
    if grounds.zones.len() < 2 || grounds.demand.copies == grounds.sites.len() as u64 {
        return Vec::new();
    }
    let weight: u64 = grounds.sites.iter().map(|site| site.weight).sum();
    let total = grounds.demand.total();
    let mut by_zone: Vec<(u64, u64)> = (0..grounds.zones.len())
        .map(|zone| (zone_total(&grounds.sites, zone, &grounds.ideals).floor(), 0))
        .collect();
    for site in &grounds.sites {
        by_zone[site.zone].1 += site.weight;
    }
    // A difference of one replica, or of a tenth, is no reason to act.
    let differs = |(has, asks): (u64, u64)| {
        (has * weight).abs_diff(asks * total) > weight + asks * total / 10
    };
    let percent = |part: u64, whole: u64| (part as f64 * 100.0 / whole as f64).round();
    grounds
        .zones
        .iter()
        .zip(by_zone)
        .filter(|(_, zone)| differs(*zone))
        .map(|(name, (has, asks))| {
            format!(
                "zone {name:?} has {}% of the replicas, but would have {}% by weight: replicas are \
                 spread over zones before they are balanced; add capacity to the smaller zones",
                percent(has, total),
                percent(asks, weight),
            )
        })
        .collect()
}

fn counted(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}
