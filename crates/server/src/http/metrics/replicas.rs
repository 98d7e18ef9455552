//! The replicas and hints that the node stores, and its background work.

use std::collections::BTreeMap;
use std::fmt;

use stator_core::identity::NodeId;
use stator_core::protocol::status::{HintStats, PartitionStatus};
use stator_core::protocol::stored::StorageUsage;
use stator_core::time::WallTime;

use super::page::{Page, by, flag, seconds};
use super::reading::Reading;
use crate::ages::Ages;
use crate::http::node;

pub(super) fn write(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    hints(reading, page)?;
    exchanges(reading, page)?;
    partitions(reading, page)?;
    ages(reading, page)?;
    collection(reading, page)?;
    stored(reading, page)
}

fn stored(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let parts = reading.stored.buckets.values();
    let all = parts.fold(StorageUsage::default(), |all, part| all.plus(part.usage));
    page.gauge(
        "stator_stored_objects",
        "Objects with a value that this node counts for the cluster.",
        all.objects as f64,
    )?;
    page.gauge(
        "stator_stored_conflicts",
        "Those of them with several values.",
        all.conflicts as f64,
    )?;
    page.gauge(
        "stator_stored_deletions",
        "Deleted objects that this node counts and that still take room.",
        all.deletions as f64,
    )?;
    page.gauge(
        "stator_stored_bytes",
        "Bytes of all these objects with their keys and members, without further replicas.",
        all.bytes as f64,
    )
}

fn hints(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let held = by_owner(reading);
    let each = |of: fn(&HintStats, WallTime) -> f64| {
        held.iter().map(move |(name, held)| (by("owner", name.clone()), of(held, reading.at)))
    };
    page.gauges(
        "stator_hints",
        "Objects that this node stores for another node that could not be reached.",
        each(|held, _| held.objects as f64),
    )?;
    page.gauges("stator_hint_bytes", "Bytes of these hints.", each(|held, _| held.bytes as f64))?;
    page.gauges(
        "stator_hint_oldest_age_seconds",
        "Age of the oldest hint; 0 if there are none.",
        each(|held, at| held.oldest.map_or(0.0, |oldest| age(oldest, at))),
    )?;
    let whole = &reading.condition.total;
    page.gauge(
        "stator_hints_counting",
        "1 while the hints found at startup are still being counted; until then, the number, bytes \
         and age of hints are too low.",
        flag(whole.counting_hints),
    )?;
    let done = &whole.background;
    page.counter("stator_hints_stored", "Hints accepted.", done.hints_stored)?;
    page.counter(
        "stator_hints_delivered",
        "Hints delivered to their owner, acknowledged and deleted.",
        done.hints_delivered,
    )?;
    page.counter(
        "stator_hints_refused",
        "Hints refused because the limits on hints were reached.",
        done.hints_refused,
    )
}

/// Hints by the owner's name. All other members are included, so that those without hints have 0.
fn by_owner(reading: &Reading) -> BTreeMap<String, HintStats> {
    let ring = reading.view.ring.as_ref();
    let others = ring.iter().flat_map(|ring| ring.members.keys()).filter(|id| **id != reading.me);
    let mut held: BTreeMap<String, HintStats> =
        others.map(|&id| (name_of(reading, id), HintStats::default())).collect();
    for (&owner, hints) in &reading.condition.total.hints {
        // A replacement may have the name of the node that it replaces.
        let sum = held.entry(name_of(reading, owner)).or_default();
        sum.objects += hints.objects;
        sum.bytes += hints.bytes;
        sum.oldest = sum.oldest.into_iter().chain(hints.oldest).min();
    }
    held
}

pub(super) fn name_of(reading: &Reading, node: NodeId) -> String {
    node::name_of(&reading.view, node)
}

fn exchanges(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let whole = &reading.condition.total;
    let done = &whole.background;
    page.counters(
        "stator_exchanges",
        "Comparisons of a partition with another replica that this node started: both are equal \
         afterwards (alike), or the comparison was aborted (broken_off).",
        [
            (by("outcome", "alike"), done.exchanges as f64),
            (by("outcome", "broken_off"), done.exchanges_failed as f64),
        ],
    )?;
    page.counter(
        "stator_exchanged_objects",
        "Objects that comparisons copied here or to a peer.",
        done.exchanged_objects,
    )?;
    page.counter("stator_exchanged_bytes", "Bytes of these objects.", done.exchanged_bytes)?;
    page.counter(
        "stator_read_repairs",
        "Object states sent to replicas that a read found to be behind.",
        done.read_repairs,
    )?;
    page.counters(
        "stator_background_sent_bytes",
        "Bytes sent to compare replicas (exchange) and to send missing states (repair).",
        [
            (by("purpose", "exchange"), done.exchange_bytes_sent as f64),
            (by("purpose", "repair"), done.repair_bytes_sent as f64),
        ],
    )?;
    page.counter(
        "stator_background_bytes",
        "Bytes read and sent in the background, as the budget counts them.",
        done.budgeted_bytes,
    )?;
    page.gauge(
        "stator_background_allowance_bytes_per_second",
        "Bytes per second that background work may use now; reduced while requests are slower than \
         usual.",
        whole.budget as f64,
    )
}

fn partitions(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let whole = &reading.condition.total;
    let replicas = &whole.partitions;
    let those = |of: fn(&PartitionStatus) -> bool| {
        replicas.values().filter(|partition| of(partition)).count() as f64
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
        those(|replica| !replica.is_readable),
    )?;
    page.gauge(
        "stator_replicas_building_trees",
        "Replicas whose Merkle tree is being built, for example after a crash.",
        those(|replica| replica.root.is_none()),
    )?;
    page.gauge(
        "stator_objects_set_aside",
        "Damaged objects that wait to be replaced by their peers' copies.",
        replicas.values().map(|replica| u64::from(replica.quarantined)).sum::<u64>() as f64,
    )?;
    let done = &whole.background;
    page.counter("stator_objects_damaged", "Objects found damaged.", done.damaged)?;
    page.counter(
        "stator_objects_healed",
        "Damaged objects that were replaced by their peers' copies.",
        done.refilled_objects,
    )?;
    page.counter(
        "stator_tree_drifts",
        "Full scans of a partition whose Merkle tree did not match its objects.",
        done.tree_drifts,
    )?;
    page.gauge("stator_shards", "Shards of this node.", f64::from(reading.condition.shards))?;
    page.gauge(
        "stator_shards_silent",
        "Shards that did not answer in time: their data is missing from these metrics.",
        f64::from(reading.condition.silent_shards),
    )
}

/// How long ago replicas were last checked.
fn ages(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let found = Ages::of(&reading.condition.total.partitions, reading.stats.uptime);
    page.gauge(
        "stator_replica_comparison_oldest_age_seconds",
        "Longest time since a comparison that this node is responsible for last ended with equal \
         replicas; counted from the start if there was none.",
        seconds(found.comparison),
    )?;
    page.gauge(
        "stator_replica_scrub_oldest_age_seconds",
        "Longest time since a partition here was last read in full; counted from the start if it \
         was not.",
        seconds(found.scrub),
    )?;
    page.gauge(
        "stator_replica_comparisons_outstanding",
        "Partitions that this node has not yet compared with every owner that it should, since it \
         started.",
        found.outstanding as f64,
    )
}

fn collection(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let whole = &reading.condition.total;
    let found = || whole.partitions.values().map(|replica| replica.scrub_stats);
    page.gauge(
        "stator_tombstones",
        "Tombstones and expired values that the last scan of each partition counted.",
        found().map(|found| found.tombstones).sum::<u64>() as f64,
    )?;
    let oldest = found().filter_map(|found| found.oldest_tombstone).min();
    page.gauge(
        "stator_tombstone_oldest_age_seconds",
        "Age of the oldest tombstone or expired value; 0 if there are none.",
        oldest.map_or(0.0, |oldest| age(oldest, reading.at)),
    )?;
    page.gauge(
        "stator_collection_backlog",
        "Tombstones, expired keys and removed members that wait for collection now.",
        whole.garbage as f64,
    )?;
    page.counter(
        "stator_tombstones_collected",
        "Tombstones dropped by collection.",
        whole.background.collected,
    )?;
    page.gauge(
        "stator_version_vector_longest_entries",
        "Entries of the longest version vector that the last scan of each partition found.",
        f64::from(found().map(|found| found.longest_vector).max().unwrap_or(0)),
    )?;
    page.counter(
        "stator_version_vectors_pruned",
        "Version vectors pruned by collection.",
        whole.background.pruned,
    )
}

/// Time since a moment of the wall clock. A moment in the future counts as now.
fn age(then: WallTime, at: WallTime) -> f64 {
    at.as_millis().saturating_sub(then.as_millis()) as f64 / 1e3
}
