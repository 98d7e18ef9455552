//! This node's status: its hints, replicas and background work. These are local, so a client must query each
//! node for a cluster-wide view.

pub(super) mod history;

use std::time::Duration;

use axum::extract::Request;
use futures_util::{StreamExt, stream};
use http::{Method, StatusCode};
use serde::Serialize;
use stator_client::{
    AcknowledgedLoss, Detail, DiskDocument, HintsDocument, LostChoiceDocument, MemberDocument,
    NodeDocument, NodeReport, PartitionDocument, SinceStartDocument, UnderReplicatedDocument,
};
use stator_core::feature::DataFormat;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminRequest, AdminResponse, ClusterStatus, MemberStatus};
use stator_core::protocol::query::Query;
use stator_core::protocol::status::{
    BackgroundCounts, NodeStatus, PartitionStatus, ScrubStats, ShardStatus,
};
use stator_core::ring::Ring;
use stator_core::ring::view::View;
use stator_core::time::WallTime;
use stator_core::token::Partition;

use crate::access::PeerScope;
use crate::ages::CheckAges;
use crate::fault_tolerance;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;
use crate::http::{json, peer};

/// Short, so that a node with a hung disk still reports that in time.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_millis(250);
/// The maximum number of lost choices in a report.
const MAX_LOST_CHOICES: usize = 10;

/// `GET /v1/node`. `partitions=no` omits the long list of partitions.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let params = QueryParams::parse(Target::from_request(&request).query, &["partitions"])?;
    let list_partitions = match params.get("partitions") {
        None | Some("yes") => ListPartitions::Yes,
        Some("no") => ListPartitions::No,
        Some(_) => {
            let detail = "partitions must be yes (the default) or no";
            return Err(Problem::new(kind::QUERY_INVALID, detail));
        }
    };
    let status = api.backend.inspect().await;
    let mut node = document(&api, &status, list_partitions);
    let scans = status.total.partitions.values().map(|partition| &partition.scrub_stats);
    let replicas = std::mem::take(&mut node.partitions)
        .into_iter()
        .zip(scans)
        .map(|(replica, scan)| PartitionDetail::new(replica, scan));
    let partitions = (list_partitions == ListPartitions::Yes).then(|| replicas.collect());
    let stats = api.backend.stats();
    let view = api.backend.view();
    let lagging_clocks = view.lagging_clocks().map(|member| member.name.clone()).collect();
    let (clock_offset_ms, disk_stalled) = (stats.clock_offset_millis, stats.is_disk_stalled);
    Ok(json::response(
        StatusCode::OK,
        &Document {
            node,
            clock_offset_ms,
            lagging_clocks,
            silent_peers: silent_peers(&api).await,
            lost_partitions: lost_partitions(&status),
            lost_choices: lost_choices(&view),
            refuses_expired_keys: view.refuses_expired_keys(),
            refuses_expired_strong_keys: view.refuses_expired_strong_keys(),
            disk_stalled,
            disk: disk(&api),
            data_format: view.format.0,
            newest_data_format: DataFormat::CURRENT.0,
            last_backup_unix_ms: stats.last_backup.map(WallTime::as_millis),
            partitions,
        },
    ))
}

/// `POST /v1/node/acknowledge-loss`.
pub(super) async fn acknowledge_loss(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    let Some(partitions) = api.backend.query(Query::AcknowledgeLoss).await.into_acknowledged()
    else {
        let detail = "the node is not ready, or its disk is slow: try again shortly";
        return Err(Problem::new(kind::OVERLOADED, detail));
    };
    if !partitions.is_empty() {
        let action = format!("acknowledge the loss of {} partitions", partitions.len());
        api.backend.audit_change(&action);
        tracing::info!(partitions = partitions.len(), "an operator has acknowledged a loss");
    }
    let mut response = AcknowledgedLoss::default();
    (response.name, response.id) = (api.backend.name().to_owned(), api.backend.me().to_string());
    response.partitions = partitions.into_iter().map(Partition::get).collect();
    Ok(json::response(StatusCode::OK, &response))
}

/// Builds this node's report for a survey of the cluster.
pub(super) async fn own_report(api: &ApiState) -> NodeReport {
    let (status, stats) = (api.backend.inspect().await, api.backend.stats());
    let mut report = NodeReport::default();
    report.node = document(api, &status, ListPartitions::No);
    report.silent_peers = silent_peers(api).await;
    report.lost_partitions = lost_partitions(&status);
    let view = api.backend.view();
    report.lost_choices = lost_choices(&view);
    report.refuses_expired_keys = view.refuses_expired_keys();
    report.refuses_expired_strong_keys = view.refuses_expired_strong_keys();
    (report.disk, report.disk_stalled) = (disk(api), stats.is_disk_stalled);
    report.last_backup_unix_ms = stats.last_backup.map(WallTime::as_millis);
    report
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

/// Builds this node's status report.
pub(super) async fn report(api: &ApiState, list_partitions: ListPartitions) -> NodeDocument {
    let status = api.backend.inspect().await;
    document(api, &status, list_partitions)
}

/// Fetches each member's report, in member order.
pub(super) async fn survey(api: &ApiState, cluster: &ClusterStatus) -> Vec<Option<NodeReport>> {
    let query = async |member: MemberStatus| {
        if member.id == api.backend.me() {
            return Some(own_report(api).await);
        }
        let call = peer::call(api, &member, PeerScope::Status, async |client| {
            client.node_report(Detail::Sums).await.map(|report| (report.node.id.clone(), report))
        });
        call.await.ok()
    };
    stream::iter(cluster.members.clone()).map(query).buffered(peer::MAX_CONCURRENCY).collect().await
}

/// See [`NodeReport::silent_peers`].
pub(super) async fn silent_peers(api: &ApiState) -> Vec<String> {
    let Ok(AdminResponse::Status(cluster)) =
        api.unguarded.admin(AdminRequest::Status, MEMBERSHIP_TIMEOUT).await
    else {
        return Vec::new();
    };
    let silent = cluster.members.iter().filter(|member| member.phi >= MemberDocument::SILENT_PHI);
    silent.map(|member| member.id.to_string()).collect()
}

/// Returns this node's disk space, or `None` for an in-memory store.
pub(super) fn disk(api: &ApiState) -> Option<DiskDocument> {
    let space = api.backend.stats().disk?;
    let mut disk = DiskDocument::default();
    disk.free_bytes = space.free_bytes;
    disk.size_bytes = space.total_bytes;
    disk.reserve_bytes = space.reserve_bytes;
    Some(disk)
}

/// Whether to list the individual partitions or only count them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListPartitions {
    Yes,
    No,
}

/// The condition of a node.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Node))]
pub(super) struct Document {
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schema(inline))]
    node: NodeDocument,
    /// How far its system clock is ahead of the cluster's time; negative if it is behind. Beyond a second, the node uses
    /// the cluster's time.
    clock_offset_ms: i64,
    /// The members whose clocks it has found slow, or has not measured. They delay the freeing of expired data.
    lagging_clocks: Vec<String>,
    /// The ids of the nodes with which it has exchanged no heartbeat for several seconds.
    silent_peers: Vec<String>,
    /// The partitions that all owners had lost, until an operator acknowledges that.
    lost_partitions: Vec<u32>,
    /// Up to ten acknowledged bucket properties that have lost to an earlier creation of their bucket.
    lost_choices: Vec<LostChoiceDocument>,
    /// Whether it refuses to update expired keys that aren't strong, because other clocks don't confirm its time.
    refuses_expired_keys: bool,
    /// Whether it refuses requests for expired strong keys, for the same reason.
    refuses_expired_strong_keys: bool,
    /// Whether its disk has not answered for several seconds.
    disk_stalled: bool,
    /// The file system of its store; missing if the store is in memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<DiskDocument>,
    /// The format number of its data directory. Releases that don't know this number refuse to start on it.
    data_format: u8,
    /// The number to which `data_format` rises once all members are upgraded. Until then, the node can be rolled back.
    newest_data_format: u8,
    /// When the last complete backup ended; null if the node knows of none.
    last_backup_unix_ms: Option<u64>,
    /// Each replica; missing with `partitions=no`.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<Vec<PartitionDetail>>,
}

/// One partition's replica.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Replica))]
struct PartitionDetail {
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schema(inline))]
    replica: PartitionDocument,
    tombstones: u64,
    oldest_tombstone_unix_ms: Option<u64>,
    /// The number of entries in the longest version vector.
    longest_vector: u64,
}

impl PartitionDetail {
    fn new(replica: PartitionDocument, scan: &ScrubStats) -> Self {
        Self {
            replica,
            tombstones: scan.tombstones,
            oldest_tombstone_unix_ms: scan.oldest_tombstone.map(WallTime::as_millis),
            longest_vector: scan.longest_vector.into(),
        }
    }
}

fn document(api: &ApiState, status: &NodeStatus, list_partitions: ListPartitions) -> NodeDocument {
    let view = api.backend.view();
    let (totals, stats) = (&status.total, api.backend.stats());
    let count_where = |predicate: fn(&PartitionStatus) -> bool| {
        totals.partitions.values().filter(|partition| predicate(partition)).count() as u64
    };
    let ages = CheckAges::new(&totals.partitions, stats.uptime);
    let partition_documents = || {
        let replicas = totals.partitions.iter();
        replicas.map(|(&id, status)| partition(id, status, totals, &view, stats.uptime)).collect()
    };
    NodeDocument {
        name: api.backend.name().to_owned(),
        id: api.backend.me().to_string(),
        removed: view.dead.contains(&view.me),
        ring_version: view.ring.as_ref().map_or(0, |ring| ring.version.0),
        ring_partitions: view.ring.as_ref().map_or(0, |ring| ring.partitions.get().into()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_seconds: stats.uptime.as_secs(),
        disk_bytes: stats.store.disk_bytes,
        store_moved_percent: None,
        unencrypted: api.config.unencrypted.clone(),
        open_to_all: if view.access.is_enforced() {
            Vec::new()
        } else {
            api.config.exposed.clone()
        },
        approximate_objects: stats.store.approximate_objects,
        shards: status.shards.into(),
        silent_shards: status.silent_shards.into(),
        hints: hints(status, &view),
        counting_hints: totals.counting_hints,
        misplaced_hints: totals.misplaced_hints,
        replicas: totals.partitions.len() as u64,
        trees_building: count_where(|partition| partition.root.is_none()),
        not_counting: count_where(|partition| !partition.is_readable),
        set_aside: totals.partitions.values().map(|p| u64::from(p.quarantined)).sum(),
        compared_within_seconds: ages.comparison.as_secs(),
        comparisons_outstanding: ages.outstanding as u64,
        scrubbed_within_seconds: ages.scrub.as_secs(),
        under_replicated: Some(under_replicated(totals, &view)),
        disk_reserved: totals.disk_reserved,
        since_start: since_start(&totals.background),
        partitions: if list_partitions == ListPartitions::Yes {
            partition_documents()
        } else {
            Vec::new()
        },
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
pub(super) fn name_of(view: &View, node: NodeId) -> String {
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
