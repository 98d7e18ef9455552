//! A node's own report: its hints, replicas, background work and machine.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_client::{
    Detail, DiskDocument, HintsDocument, LostChoiceDocument, MemberDocument, NodeDocument,
    NodeReport, PartitionDocument, SinceStartDocument, UnderReplicatedDocument,
};
use stator_core::feature::DataFormat;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_core::protocol::status::{BackgroundCounts, NodeStatus, PartitionStatus, ShardStatus};
use stator_core::protocol::store::StoreStats;
use stator_core::ring::Ring;
use stator_core::ring::view::View;
use stator_core::time::{Instant, WallTime};
use stator_core::token::Partition;

use crate::ages::CheckAges;
use crate::fault_tolerance;

/// How long a node that starts may take to hear from a running peer.
const FIRST_CONTACT_TIME: Duration = Duration::from_secs(7);
/// The maximum number of lost choices in a report.
const MAX_LOST_CHOICES: usize = 10;

/// The facts about a node that neither its shards nor its membership know.
#[derive(Clone, Debug)]
pub struct Machine {
    pub name: String,
    pub id: NodeId,
    pub uptime: Duration,
    pub store: StoreStats,
    pub disk: Option<DiskDocument>,
    pub is_disk_stalled: bool,
    pub clock_offset_ms: i64,
    pub last_backup: Option<WallTime>,
    pub last_rollback: Option<WallTime>,
    /// The addresses at which other machines can connect without encryption.
    pub unencrypted: Vec<String>,
    /// The addresses at which other machines can connect.
    pub exposed: Vec<String>,
}

pub fn report(
    machine: Machine,
    view: &View,
    status: &NodeStatus,
    members: &[MemberStatus],
    detail: Detail,
) -> NodeReport {
    let silent = members.iter().filter(|member| {
        // A peer that has not been heard since the start has no phi.
        let is_unheard = match member.state {
            MemberState::Down => true,
            MemberState::Up => member.silent_for.is_none(),
            _ => false,
        };
        is_unheard && machine.uptime >= FIRST_CONTACT_TIME
            || member.phi >= MemberDocument::SILENT_PHI
    });
    let mut report = NodeReport::default();
    report.clock_offset_ms = machine.clock_offset_ms;
    report.disk_stalled = machine.is_disk_stalled;
    report.lagging_clocks = view.lagging_clocks().map(|member| member.name.clone()).collect();
    report.silent_peers = silent.map(|member| member.id.to_string()).collect();
    report.region_lags_ms = region_lags(view, &status.total, members, machine.uptime);
    report.peer_lags_ms = peer_lags(&status.total, machine.uptime);
    report.lost_partitions = lost_partitions(status);
    report.lost_choices = lost_choices(view);
    report.refuses_expired_keys = view.refuses_expired_keys();
    report.refuses_expired_strong_keys = view.refuses_expired_strong_keys();
    report.disk = machine.disk;
    report.data_format = Some(view.format.0);
    report.newest_data_format = Some(DataFormat::CURRENT.0);
    report.last_backup_unix_ms = machine.last_backup.map(WallTime::as_millis);
    report.last_rollback_unix_ms = machine.last_rollback.map(WallTime::as_millis);
    report.node = document(machine, view, status, detail);
    report
}

/// Leaves out a region that the node has not heard since its start, which has erased its backlog.
fn region_lags(
    view: &View,
    shards: &ShardStatus,
    members: &[MemberStatus],
    uptime: Duration,
) -> BTreeMap<String, u64> {
    let now = Instant::default().after(uptime);
    let lags = shards.regions.iter().filter_map(|(&region, status)| {
        let ring = view.ring.as_ref()?;
        let mut heard = members.iter().filter(|member| member.silent_for.is_some());
        let is_heard = heard.any(|member| ring.region_of(member.id) == Some(region));
        let name = ring.region_name(region).filter(|_| is_heard)?;
        let lag = status.behind_since.map_or(Duration::ZERO, |since| now.since(since));
        Some((name.to_owned(), lag.as_millis() as u64))
    });
    lags.collect()
}

fn peer_lags(shards: &ShardStatus, uptime: Duration) -> BTreeMap<String, u64> {
    let now = Instant::default().after(uptime);
    let lags = shards.behind_since.iter();
    lags.map(|(peer, &since)| (peer.to_string(), now.since(since).as_millis() as u64)).collect()
}

fn lost_partitions(status: &NodeStatus) -> Vec<u32> {
    status.total.lost_partitions.iter().map(|partition| partition.get()).collect()
}

fn lost_choices(view: &View) -> Vec<LostChoiceDocument> {
    let documents = view.lost_choices().map(|(bucket, choice)| {
        let mut document = LostChoiceDocument::default();
        document.bucket = bucket.to_string();
        document.property = choice.property.into();
        document.chosen = choice.chosen;
        document.actual = choice.actual;
        document
    });
    documents.take(MAX_LOST_CHOICES).collect()
}

fn document(machine: Machine, view: &View, status: &NodeStatus, detail: Detail) -> NodeDocument {
    let totals = &status.total;
    let count_where = |predicate: fn(&PartitionStatus) -> bool| {
        totals.partitions.values().filter(|partition| predicate(partition)).count() as u64
    };
    let ages = CheckAges::new(&totals.partitions, machine.uptime);
    let partition_documents = || {
        let replicas = totals.partitions.iter();
        replicas.map(|(&id, status)| partition(id, status, totals, view, machine.uptime)).collect()
    };
    NodeDocument {
        name: machine.name,
        id: machine.id.to_string(),
        removed: view.dead.contains(&view.me),
        ring_version: view.ring.as_ref().map_or(0, |ring| ring.version.0),
        ring_partitions: view.ring.as_ref().map_or(0, |ring| ring.partitions.get().into()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_seconds: machine.uptime.as_secs(),
        disk_bytes: machine.store.disk_bytes,
        store_moved_percent: None,
        unencrypted: machine.unencrypted,
        open_to_all: if view.access.is_enforced() { Vec::new() } else { machine.exposed },
        approximate_objects: machine.store.approximate_objects,
        shards: status.shards.into(),
        silent_shards: status.silent_shards.into(),
        hints: hints(status, view),
        counting_hints: totals.counting_hints,
        misplaced_hints: totals.misplaced_hints,
        replicas: totals.partitions.len() as u64,
        trees_building: count_where(|partition| partition.root.is_none()),
        not_counting: count_where(|partition| !partition.is_readable),
        set_aside: totals.partitions.values().map(|p| u64::from(p.quarantined)).sum(),
        compared_within_seconds: ages.comparison.as_secs(),
        comparisons_outstanding: ages.outstanding as u64,
        scrubbed_within_seconds: ages.scrub.as_secs(),
        under_replicated: Some(under_replicated(totals, view)),
        disk_reserved: totals.disk_reserved,
        since_start: since_start(&totals.background),
        partitions: if detail == Detail::Partitions { partition_documents() } else { Vec::new() },
    }
}

fn under_replicated(shards: &ShardStatus, view: &View) -> Vec<UnderReplicatedDocument> {
    let Some(ring) = view.ring.as_deref() else { return Vec::new() };
    let documents = shards.partitions.keys().filter_map(|&partition| {
        let in_sync = in_sync(ring, view, shards, partition);
        let wanted = ring.target_replicas();
        (in_sync.len() < wanted).then(|| UnderReplicatedDocument {
            partition: partition.get(),
            in_sync,
            wanted: wanted as u64,
        })
    });
    documents.collect()
}

/// The names of the nodes with a complete copy of a partition.
fn in_sync(ring: &Ring, view: &View, shards: &ShardStatus, partition: Partition) -> Vec<String> {
    let nodes = fault_tolerance::in_sync_replicas(ring, view, shards, partition);
    let mut names: Vec<String> = nodes.into_iter().map(|node| name_of(view, node)).collect();
    names.sort_unstable();
    names
}

/// This node's hints, grouped by owner.
fn hints(status: &NodeStatus, view: &View) -> Vec<HintsDocument> {
    let documents = status.total.hints.iter().map(|(&owner, stats)| HintsDocument {
        owner: name_of(view, owner),
        id: owner.to_string(),
        objects: stats.objects,
        bytes: stats.bytes,
        oldest_unix_ms: stats.oldest.map(WallTime::as_millis),
    });
    documents.collect()
}

/// Returns a member's name, even if the ring change in progress is removing it. Falls back to the id for
/// former members.
pub fn name_of(view: &View, node: NodeId) -> String {
    let change = view.transition.as_ref().filter(|change| !change.is_marked_settled());
    let mut rings = view.ring.iter().chain(change.map(|change| change.from()));
    let member = rings.find_map(|ring| ring.members.get(&node));
    member.map_or_else(|| node.to_string(), |member| member.name.clone())
}

fn partition(
    partition: Partition,
    status: &PartitionStatus,
    shards: &ShardStatus,
    view: &View,
    uptime: Duration,
) -> PartitionDocument {
    let ring = view.ring.as_deref();
    PartitionDocument {
        partition: partition.get(),
        in_sync: Some(ring.map_or_else(Vec::new, |ring| in_sync(ring, view, shards, partition))),
        wanted: ring.map_or(0, |ring| ring.target_replicas() as u64),
        compared_ms: Some(CheckAges::comparison_age(status, uptime).as_millis() as u64),
        root: status.root.map(|root| root.to_string()),
        counts: status.is_readable,
        bytes: status.bytes,
        round: status.round.0,
        actor: status.actor.map(|actor| actor.to_string()),
        set_aside: status.quarantined.into(),
    }
}

fn since_start(counts: &BackgroundCounts) -> SinceStartDocument {
    let extra = [
        ("hints_stored", counts.hints_stored),
        ("hints_refused", counts.hints_refused),
        ("exchanges_failed", counts.exchanges_failed),
        ("tree_drifts", counts.tree_drifts),
        ("tombstones_collected", counts.collected),
        ("vectors_pruned", counts.pruned),
        ("budgeted_bytes", counts.budgeted_bytes),
        ("exchange_bytes_sent", counts.exchange_bytes_sent),
        ("repair_bytes_sent", counts.repair_bytes_sent),
    ];
    SinceStartDocument {
        hints_delivered: counts.hints_delivered,
        read_repairs: counts.read_repairs,
        exchanges: counts.exchanges,
        exchanged_objects: counts.exchanged_objects,
        exchanged_bytes: counts.exchanged_bytes,
        damaged: counts.damaged,
        healed: counts.refilled_objects,
        more: extra.map(|(name, count)| (name.to_owned(), count)).into(),
    }
}
