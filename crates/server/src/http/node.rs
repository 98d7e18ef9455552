//! This node's status: its hints, replicas and background work. These are local, so a client must query each
//! node for a cluster-wide view.

pub(super) mod history;

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::Request;
use futures_util::{StreamExt, stream};
use http::{Method, StatusCode};
use serde::Serialize;
use stator_client::{
    AcknowledgedLoss, Detail, DiskDocument, LostChoiceDocument, NodeDocument, NodeReport,
    PartitionDocument,
};
use stator_core::feature::DataFormat;
use stator_core::membership::admin::{AdminRequest, AdminResponse, ClusterStatus, MemberStatus};
use stator_core::protocol::query::Query;
use stator_core::protocol::status::{NodeStatus, ScrubStats};
use stator_core::time::WallTime;
use stator_core::token::Partition;
use stator_status::node::Machine;

use crate::access::PeerScope;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;
use crate::http::{json, peer};

/// Short, so that a node with a hung disk still reports that in time.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_millis(250);

/// `GET /v1/node`. `partitions=no` omits the long list of partitions.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let params = QueryParams::parse(Target::from_request(&request).query, &["partitions"])?;
    let detail = match params.get("partitions") {
        None | Some("yes") => Detail::Partitions,
        Some("no") => Detail::Sums,
        Some(_) => {
            let detail = "partitions must be yes (the default) or no";
            return Err(Problem::new(kind::QUERY_INVALID, detail));
        }
    };
    let status = api.backend.inspect().await;
    let mut report = report_of(&api, &status, detail).await;
    let scans = status.total.partitions.values().map(|partition| &partition.scrub_stats);
    let replicas = std::mem::take(&mut report.node.partitions).into_iter().zip(scans);
    let replicas = replicas.map(|(replica, scan)| PartitionDetail::new(replica, scan));
    let document = Document {
        node: report.node,
        clock_offset_ms: report.clock_offset_ms,
        lagging_clocks: report.lagging_clocks,
        silent_peers: report.silent_peers,
        region_lags_ms: report.region_lags_ms,
        peer_lags_ms: report.peer_lags_ms,
        lost_partitions: report.lost_partitions,
        lost_choices: report.lost_choices,
        refuses_expired_keys: report.refuses_expired_keys,
        refuses_expired_strong_keys: report.refuses_expired_strong_keys,
        disk_stalled: report.disk_stalled,
        disk: report.disk,
        data_format: report.data_format.unwrap_or_default(),
        newest_data_format: DataFormat::CURRENT.0,
        last_backup_unix_ms: report.last_backup_unix_ms,
        last_rollback_unix_ms: report.last_rollback_unix_ms,
        leftovers: (!report.leftovers.is_empty()).then_some(report.leftovers),
        partitions: (detail == Detail::Partitions).then(|| replicas.collect()),
    };
    Ok(json::response(StatusCode::OK, &document))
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

/// Builds this node's report.
pub(super) async fn report(api: &ApiState, detail: Detail) -> NodeReport {
    report_of(api, &api.backend.inspect().await, detail).await
}

async fn report_of(api: &ApiState, shards: &NodeStatus, detail: Detail) -> NodeReport {
    let stats = api.backend.stats();
    let machine = Machine {
        name: api.backend.name().to_owned(),
        id: api.backend.me(),
        uptime: stats.uptime,
        store: stats.store,
        disk: disk(api),
        is_disk_stalled: stats.is_disk_stalled,
        clock_offset_ms: stats.clock_offset_millis,
        last_backup: stats.last_backup,
        last_rollback: stats.last_rollback,
        unencrypted: api.config.unencrypted.clone(),
        exposed: api.config.exposed.clone(),
    };
    let view = api.backend.view();
    let members = match api.unguarded.admin(AdminRequest::Status, MEMBERSHIP_TIMEOUT).await {
        Ok(AdminResponse::Status(cluster)) => cluster.members,
        _ => Vec::new(),
    };
    let mut report = stator_status::node::report(machine, &view, shards, &members, detail);
    report.leftovers = api.leftovers.current();
    report
}

/// Fetches each member's report, in member order.
pub(super) async fn survey(
    api: &ApiState,
    cluster: &ClusterStatus,
    detail: Detail,
) -> Vec<Option<NodeReport>> {
    let query = async |member: MemberStatus| {
        if member.id == api.backend.me() {
            return Some(report(api, detail).await);
        }
        let call = peer::call(api, &member, PeerScope::Status, async |client| {
            client.node_report(detail).await.map(|report| (report.node.id.clone(), report))
        });
        call.await.ok()
    };
    stream::iter(cluster.members.clone()).map(query).buffered(peer::MAX_CONCURRENCY).collect().await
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
    /// For each other region, the age of the oldest write that this node has taken and a replica there may lack.
    region_lags_ms: BTreeMap<String, u64>,
    /// By id, the peers in its region that may lack writes, with the age of the oldest.
    peer_lags_ms: BTreeMap<String, u64>,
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
    /// When `declare-restore --whole-cluster` last ran on this node; missing if never.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_rollback_unix_ms: Option<u64>,
    /// What running nodes that were removed have reported to this one; missing if there is nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    leftovers: Option<Vec<stator_client::LeftoversDocument>>,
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
