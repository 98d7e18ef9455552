//! Metrics for the node's replicas, hints and background work.

use std::collections::BTreeMap;
use std::fmt;

use stator_core::identity::NodeId;
use stator_core::protocol::status::{HintStats, PartitionStatus};
use stator_core::protocol::stored::StorageUsage;
use stator_core::time::{Instant, WallTime};
use stator_status::ages::CheckAges;

use super::page::{MetricsPage, flag, label, seconds};
use super::snapshot::MetricsSnapshot;

pub(super) fn write(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    hints(snapshot, page)?;
    exchanges(snapshot, page)?;
    regions(snapshot, page)?;
    partitions(snapshot, page)?;
    ages(snapshot, page)?;
    collection(snapshot, page)?;
    usage(snapshot, page)
}

fn usage(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let parts = snapshot.usage.buckets.values();
    let total = parts.fold(StorageUsage::default(), |total, part| total.plus(part.usage));
    page.gauge(
        "stator_stored_objects",
        "Objects with a value that this node counts for the cluster.",
        total.objects as f64,
    )?;
    page.gauge(
        "stator_stored_conflicts",
        "Stored objects that have several values.",
        total.conflicts as f64,
    )?;
    page.gauge(
        "stator_stored_deletions",
        "Deleted objects that this node counts and that still use space.",
        total.deletions as f64,
    )?;
    page.gauge(
        "stator_stored_bytes",
        "Bytes of all these objects with their keys and members, without further replicas.",
        total.bytes as f64,
    )
}

fn hints(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let by_name = by_owner(snapshot);
    let samples = |field: fn(&HintStats, WallTime) -> f64| {
        by_name.iter().map(move |(name, stats)| {
            (label("owner", name.clone()), field(stats, snapshot.taken_at))
        })
    };
    page.gauges(
        "stator_hints",
        "Objects that this node stores for another node that could not be reached.",
        samples(|stats, _| stats.objects as f64),
    )?;
    page.gauges(
        "stator_hint_bytes",
        "Bytes of these hints.",
        samples(|stats, _| stats.bytes as f64),
    )?;
    page.gauges(
        "stator_hint_oldest_age_seconds",
        "Age of the oldest hint; 0 if there are none.",
        samples(|stats, now| stats.oldest.map_or(0.0, |oldest| age(oldest, now))),
    )?;
    let totals = &snapshot.node_status.total;
    page.gauge(
        "stator_hints_counting",
        "1 while the hints found at startup are still being counted; until then, the number, bytes \
         and age of hints are too low.",
        flag(totals.counting_hints),
    )?;
    page.gauge(
        "stator_partitions_lost",
        "Partitions that all owners had lost, until `stator cluster acknowledge-loss`.",
        totals.lost_partitions.len() as f64,
    )?;
    let counts = &totals.background;
    page.counter("stator_hints_stored", "Hints accepted.", counts.hints_stored)?;
    page.counter(
        "stator_hints_delivered",
        "Hints delivered to their owner, acknowledged and deleted.",
        counts.hints_delivered,
    )?;
    page.counter(
        "stator_hints_refused",
        "Hints refused because the limits on hints were reached.",
        counts.hints_refused,
    )
}

/// Groups hint statistics by owner name. Includes every other member, so that members without hints report 0.
fn by_owner(snapshot: &MetricsSnapshot) -> BTreeMap<String, HintStats> {
    let ring = snapshot.view.ring.as_ref();
    let others = ring.iter().flat_map(|ring| ring.members.keys()).filter(|id| **id != snapshot.me);
    let mut totals: BTreeMap<String, HintStats> =
        others.map(|&id| (name_of(snapshot, id), HintStats::default())).collect();
    for (&owner, hints) in &snapshot.node_status.total.hints {
        // Sum by name, since a replacement node may reuse its predecessor's name.
        let sum = totals.entry(name_of(snapshot, owner)).or_default();
        sum.objects += hints.objects;
        sum.bytes += hints.bytes;
        sum.oldest = sum.oldest.into_iter().chain(hints.oldest).min();
    }
    totals
}

pub(super) fn name_of(snapshot: &MetricsSnapshot, node: NodeId) -> String {
    stator_status::node::name_of(&snapshot.view, node)
}

fn regions(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let name = |id| snapshot.view.ring.as_ref()?.region_name(id);
    let regions = snapshot.node_status.total.regions.iter();
    let regions = regions.filter_map(|(&id, status)| Some((label("region", name(id)?), status)));
    page.counters(
        "stator_region_undelivered",
        "Copies of writes that did not reach another region directly, and were left to exchanges.",
        regions.clone().map(|(region, status)| (region, status.undelivered as f64)),
    )?;
    let now = Instant::default().after(snapshot.stats.uptime);
    page.gauges(
        "stator_region_compared_age_seconds",
        "The longest time since a replica here and one in the other region were known to be in sync. The \
         time counts from the start if they were not compared since.",
        regions.filter_map(|(region, status)| Some((region, now.since(status.compared_at?).as_secs_f64()))),
    )
}

fn exchanges(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let totals = &snapshot.node_status.total;
    let counts = &totals.background;
    page.counters(
        "stator_exchanges",
        "Comparisons of a partition with another replica that this node started: both are equal \
         afterwards (alike), or the comparison was aborted (broken_off).",
        [
            (label("outcome", "alike"), counts.exchanges as f64),
            (label("outcome", "broken_off"), counts.exchanges_failed as f64),
        ],
    )?;
    page.counter(
        "stator_exchanged_objects",
        "Objects that comparisons copied here or to a peer.",
        counts.exchanged_objects,
    )?;
    page.counter("stator_exchanged_bytes", "Bytes of these objects.", counts.exchanged_bytes)?;
    page.counter(
        "stator_read_repairs",
        "Object states sent to replicas that a read found to be behind.",
        counts.read_repairs,
    )?;
    page.counters(
        "stator_background_sent_bytes",
        "Bytes sent to compare replicas (exchange) and to send missing states (repair).",
        [
            (label("purpose", "exchange"), counts.exchange_bytes_sent as f64),
            (label("purpose", "repair"), counts.repair_bytes_sent as f64),
        ],
    )?;
    page.counter(
        "stator_background_bytes",
        "Bytes read and sent in the background, as the budget counts them.",
        counts.budgeted_bytes,
    )?;
    page.gauge(
        "stator_background_allowance_bytes_per_second",
        "Bytes per second that background work may use now; reduced while requests are slower than \
         usual.",
        totals.budget as f64,
    )
}

fn partitions(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let totals = &snapshot.node_status.total;
    let replicas = &totals.partitions;
    let count_where = |predicate: fn(&PartitionStatus) -> bool| {
        replicas.values().filter(|partition| predicate(partition)).count() as f64
    };
    page.gauge(
        "stator_replicas",
        "Partitions of which this node has a replica.",
        replicas.len() as f64,
    )?;
    page.gauge(
        "stator_replica_bytes",
        "Bytes of the objects in this node's replicas.",
        replicas.values().map(|replica| replica.bytes).sum::<u64>() as f64,
    )?;
    page.gauge(
        "stator_replicas_not_counting",
        "Replicas that do not count in reads yet, because a lost store is being refilled.",
        count_where(|replica| !replica.is_readable),
    )?;
    page.gauge(
        "stator_replicas_building_trees",
        "Replicas whose Merkle tree is being built, for example after a crash.",
        count_where(|replica| replica.root.is_none()),
    )?;
    page.gauge(
        "stator_objects_set_aside",
        "Damaged objects that wait to be replaced by their peers' copies.",
        replicas.values().map(|replica| u64::from(replica.quarantined)).sum::<u64>() as f64,
    )?;
    let counts = &totals.background;
    page.counter("stator_objects_damaged", "Objects found damaged.", counts.damaged)?;
    page.counter(
        "stator_objects_healed",
        "Damaged objects that were replaced by their peers' copies.",
        counts.refilled_objects,
    )?;
    page.counter(
        "stator_tree_drifts",
        "Full scans of a partition whose Merkle tree did not match its objects.",
        counts.tree_drifts,
    )?;
    page.gauge("stator_shards", "Shards of this node.", f64::from(snapshot.node_status.shards))?;
    page.gauge(
        "stator_shards_silent",
        "Shards that did not answer in time: their data is missing from these metrics.",
        f64::from(snapshot.node_status.silent_shards),
    )
}

/// Writes metrics for the time since replicas were last compared and scrubbed.
fn ages(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let ages = CheckAges::new(&snapshot.node_status.total.partitions, snapshot.stats.uptime);
    page.gauge(
        "stator_replica_comparison_oldest_age_seconds",
        "Longest time since a comparison that this node is responsible for last ended with equal \
         replicas; counted from the start if there was none.",
        seconds(ages.comparison),
    )?;
    page.gauge(
        "stator_replica_scrub_oldest_age_seconds",
        "Longest time since a partition here was last scrubbed; counted from the start if it \
         was not.",
        seconds(ages.scrub),
    )?;
    page.gauge(
        "stator_replica_comparisons_outstanding",
        "Partitions that this node has not yet compared with every owner that it should, since it \
         started.",
        ages.outstanding as f64,
    )
}

fn collection(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let totals = &snapshot.node_status.total;
    let scans = || totals.partitions.values().map(|replica| replica.scrub_stats);
    page.gauge(
        "stator_tombstones",
        "Tombstones and expired values that are stored now.",
        scans().map(|scan| scan.tombstones).sum::<u64>() as f64,
    )?;
    let oldest = scans().filter_map(|scan| scan.oldest_tombstone).min();
    page.gauge(
        "stator_tombstone_oldest_age_seconds",
        "Age of the oldest tombstone or expired value; 0 if there are none. It restarts in a \
         partition that has dropped some, until its next scrub.",
        oldest.map_or(0.0, |oldest| age(oldest, snapshot.taken_at)),
    )?;
    page.gauge(
        "stator_collection_backlog",
        "Tombstones, expired keys and removed members that wait for collection now.",
        totals.garbage as f64,
    )?;
    page.counter(
        "stator_tombstones_collected",
        "Tombstones dropped by collection.",
        totals.background.collected,
    )?;
    page.gauge(
        "stator_version_vector_longest_entries",
        "Entries of the longest version vector that the last scan of each partition found.",
        f64::from(scans().map(|scan| scan.longest_vector).max().unwrap_or(0)),
    )?;
    page.counter(
        "stator_version_vectors_pruned",
        "Version vectors pruned by collection.",
        totals.background.pruned,
    )
}

/// Seconds from `then` to `now`, or zero if `then` is in the future.
fn age(then: WallTime, now: WallTime) -> f64 {
    now.as_millis().saturating_sub(then.as_millis()) as f64 / 1e3
}
