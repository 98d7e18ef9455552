//! Warns an operator, before a commit, about failures that the new ring won't survive.

use super::assign::Priority;
use super::ideals::zone_total;
use super::input::PlanInput;
use crate::ring::{Danger, Member, Ring, ShardCounts, ShardUtilization};

/// A plan warns if the cluster can use less than this fraction of its shards.
const MIN_SHARD_UTILIZATION: f64 = 0.8;
/// The minimum gain in utilization for which a rebalance is suggested.
const MIN_REBALANCE_GAIN: f64 = 0.1;

/// Returns the warnings about one region's member count and zones, if any.
pub(super) fn region_warnings(replicas: u8, input: &PlanInput) -> Vec<String> {
    let mut warnings = Vec::new();
    let replicas = usize::from(replicas.max(1));
    if input.sites.len() < replicas {
        warnings.push(format!(
            "{} for {replicas} replicas: each partition has only {} until more nodes join",
            pluralize(input.sites.len(), "member"),
            pluralize(input.demand.replicas as usize, "replica"),
        ));
    }
    warnings.extend(shared_zones_warning(input));
    warnings.extend(uneven_zone_warnings(input));
    warnings
}

/// Returns the warnings about the whole cluster for a change from `before` to `after`.
pub(super) fn cluster_warnings(before: &Ring, after: &Ring) -> Vec<String> {
    let mut warnings = Vec::new();
    if after.members.len() == 2 {
        warnings.push(
            "with two members, both must be up to change the ring: with a third, one may be down"
                .to_owned(),
        );
    }
    warnings.extend(missing_zone_warnings(before, after));
    for region in after.regions.iter().filter(|region| before.region(region.id).is_none()) {
        warnings.push(format!(
            "this adds the region {}, which gets a copy of all data. If its nodes belong in {}, start them again with that --region",
            region.name,
            before.region_names(),
        ));
    }
    for region in before.regions.iter().filter(|region| after.region(region.id).is_none()) {
        warnings.push(format!(
            "this removes the region {}: send its clients to another one first",
            region.name
        ));
    }
    let has_half = |part: &Ring| {
        after.has_several_regions() && 2 * part.target_replicas() >= after.target_replicas()
    };
    let essential =
        after.regions.iter().zip(after.region_rings()).filter(|(_, part)| has_half(part));
    let names: Vec<&str> = essential.map(|(region, _)| region.name.as_str()).collect();
    if !names.is_empty() {
        warnings.push(format!(
            "strong keys need a majority of all {} owners, so they stop if the region {} is lost or cut off. Of three equal regions, any one may be lost",
            after.target_replicas(),
            names.join(" or "),
        ));
    }
    warnings
}

/// A new node without a zone counts as a zone of its own, although it probably stands in one of the others.
fn missing_zone_warnings(before: &Ring, after: &Ring) -> impl Iterator<Item = String> {
    let has_zones =
        |region| after.members.values().any(|other| other.region == region && other.has_zone());
    let new_members = after.members.iter().filter(|(node, _)| !before.members.contains_key(node));
    let zoneless =
        new_members.filter(move |(_, member)| !member.has_zone() && has_zones(member.region));
    zoneless.map(|(_, Member { name, .. })| {
        format!(
            "{name} has no zone, so it counts as one of its own, and the loss of its real zone may take two copies: \
             start it again with --zone"
        )
    })
}

/// Counts the copies that are deleted because `replicas` is lowered. There are none while no region has more
/// members than the new number.
pub(super) fn fewer_replicas_danger(before: &Ring, after: &Ring) -> Option<Danger> {
    if after.replicas >= before.replicas {
        return None;
    }
    let copies = |ring: &Ring| ring.table.iter().map(Vec::len).sum::<usize>();
    let deleted_in = |region| {
        copies(&before.restricted_to(region)).saturating_sub(copies(&after.restricted_to(region)))
    };
    let deleted = before.regions.iter().map(deleted_in).sum();
    (deleted > 0).then(|| Danger::FewerReplicas {
        before: before.replicas,
        after: after.replicas,
        deleted,
        total: copies(before),
    })
}

/// Warns of shards that the ring leaves partly idle.
pub(super) fn shard_warnings(ring: &Ring, shards: &ShardCounts, priority: Priority) -> Vec<String> {
    let ShardUtilization { actual, attainable } = ShardUtilization::compute(ring, shards);
    let percent = |fraction: f64| (fraction * 100.0).floor();
    let mut warnings = Vec::new();
    if attainable < MIN_SHARD_UTILIZATION {
        let total: usize = ring.members.keys().map(|&node| usize::from(shards.get(node))).sum();
        warnings.push(format!(
            "{} for {} on {}: the cluster can use only {}% of its shards. The number of partitions is fixed; to use \
             more, copy the data to a cluster founded with more --partitions",
            pluralize(ring.table.len(), "partition"),
            pluralize(total, "shard"),
            pluralize(ring.members.len(), "member"),
            percent(attainable),
        ));
    }
    if priority == Priority::FewestMoves
        && actual < MIN_SHARD_UTILIZATION
        && attainable - actual >= MIN_REBALANCE_GAIN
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

/// Warns if there are several zones but replicas must still share a zone. Single-zone clusters get no
/// warning, since they don't attempt zone redundancy.
fn shared_zones_warning(input: &PlanInput) -> Option<String> {
    let (zones, replicas) = (input.zones.len(), input.demand.replicas as usize);
    if zones < 2 || zones >= replicas {
        return None;
    }
    Some(format!(
        "{zones} zones for {replicas} replicas: some replicas of each partition share a zone, and \
         losing that zone loses up to {} of {replicas}",
        max_replicas_per_zone(input),
    ))
}

/// The largest number of replicas of one partition in one zone.
fn max_replicas_per_zone(input: &PlanInput) -> usize {
    let sizes = zone_sizes(input);
    let largest = sizes.into_iter().max().unwrap_or(0);
    largest.min(1 + input.demand.replicas_sharing_zone() as usize)
}

fn zone_sizes(input: &PlanInput) -> Vec<usize> {
    let mut sizes = vec![0; input.zones.len()];
    for site in &input.sites {
        sizes[site.zone] += 1;
    }
    sizes
}

/// Warns of zones whose share of replicas differs significantly from their share of the weight. This can
/// happen because spreading over zones takes precedence over balance.
fn uneven_zone_warnings(input: &PlanInput) -> Vec<String> {
    if input.zones.len() < 2 || input.demand.replicas == input.sites.len() as u64 {
        return Vec::new();
    }
    let total_weight: u64 = input.sites.iter().map(|site| site.weight).sum();
    let total = input.demand.total();
    let mut by_zone: Vec<(u64, u64)> = (0..input.zones.len())
        .map(|zone| (zone_total(&input.sites, zone, &input.ideals).floor(), 0))
        .collect();
    for site in &input.sites {
        by_zone[site.zone].1 += site.weight;
    }
    // Tolerate a difference of one replica plus 10%.
    let differs = |(replicas, zone_weight): (u64, u64)| {
        (replicas * total_weight).abs_diff(zone_weight * total)
            > total_weight + zone_weight * total / 10
    };
    let percent = |part: u64, total: u64| (part as f64 * 100.0 / total as f64).round();
    input
        .zones
        .iter()
        .zip(by_zone)
        .filter(|(_, zone)| differs(*zone))
        .map(|(name, (replicas, zone_weight))| {
            format!(
                "zone {name:?} has {}% of the replicas, but would have {}% by weight: replicas are \
                 spread over zones before they are balanced; add capacity to the smaller zones",
                percent(replicas, total),
                percent(zone_weight, total_weight),
            )
        })
        .collect()
}

fn pluralize(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}
