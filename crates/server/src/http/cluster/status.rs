//! The cluster status as a JSON document.

use serde::Serialize;
use stator_client::{
    AvailabilityDocument, ClusterDocument, EnduresDocument, LossesDocument, MemberDocument,
    RegionDocument, TransitionDocument,
};
use stator_core::identity::NodeId;
use stator_core::membership::admin::{ChangeStatus, ClusterStatus, MemberStatus};
use stator_core::protocol::status::ShardStatus;
use stator_core::ring::Tolerance;
use stator_core::ring::view::View;

use crate::fault_tolerance::FaultTolerance;
use crate::member_state::state_name;
use crate::regions;

/// Status that is local to the queried node.
pub(in crate::http) struct LocalStatus {
    /// The node's id.
    pub(super) id: NodeId,
    /// The number of hints that the node stores.
    pub(super) hints: u64,
    /// The average size of the node's replicas in bytes. Also used as an estimate for other nodes.
    pub(super) replica_bytes: u64,
    /// The failures that the cluster can tolerate, or `None` if there is no ring yet.
    pub(super) fault_tolerance: Option<FaultTolerance>,
}

impl LocalStatus {
    /// Summarises what the node's shards report.
    pub(in crate::http) fn new(view: &View, shards: &ShardStatus) -> Self {
        let hints = shards.hints.values().map(|stats| stats.objects).sum();
        let bytes: u64 = shards.partitions.values().map(|partition| partition.bytes).sum();
        let replica_bytes = bytes.checked_div(shards.partitions.len() as u64).unwrap_or(0);
        let fault_tolerance =
            view.ring.as_ref().map(|ring| FaultTolerance::new(ring, view, shards));
        Self { id: view.me, hints, replica_bytes, fault_tolerance }
    }
}

/// The cluster as the queried node sees it.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Cluster))]
pub(in crate::http) struct Document {
    /// The newest ring; 0 if the node knows none.
    ring_version: u64,
    /// Rings that an operator forced without a majority of the previous ring's members.
    forced_versions: Vec<u64>,
    /// The previous ring, if the newest one has cancelled the change to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    cancelled_version: Option<u64>,
    /// Members, nodes that want to join, and nodes that are leaving, sorted by name.
    members: Vec<Member>,
    /// The regions, oldest first.
    regions: Vec<RegionDocument>,
    /// The losses that the cluster can survive; null if the node knows no ring.
    endures: Option<EnduresDocument>,
    /// The change of the ring that is under way; null if there is none.
    transition: Option<TransitionDocument>,
    /// Only with `availability=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) availability: Option<AvailabilityDocument>,
}

/// A node as this one sees it.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Member {
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schema(inline))]
    member: MemberDocument,
    /// The address of its Redis API; empty if it has none.
    resp: String,
    /// Its region.
    region: String,
}

impl Document {
    /// Builds the response to `GET /v1/cluster`.
    pub(in crate::http) fn new(status: &ClusterStatus, local: &LocalStatus, view: &View) -> Self {
        let cluster = document(status, local);
        let cancelling_ring = status.ring.as_ref().filter(|ring| ring.cancellation.is_some());
        let with_resp = |(member, status): (_, &MemberStatus)| Member {
            member,
            resp: status.addresses.resp.clone(),
            region: status.region.clone(),
        };
        Self {
            ring_version: cluster.ring_version,
            forced_versions: cluster.forced_versions,
            cancelled_version: cancelling_ring.map(|ring| ring.version.0.saturating_sub(1)),
            members: cluster.members.into_iter().zip(&status.members).map(with_resp).collect(),
            regions: regions::documents(view, status.members.iter()),
            endures: cluster.endures,
            transition: cluster.transition,
            availability: None,
        }
    }
}

/// Describes the cluster from this node's point of view.
pub(in crate::http) fn document(status: &ClusterStatus, local: &LocalStatus) -> ClusterDocument {
    let forced = status.ring.iter().flat_map(|ring| &ring.forced);
    let change = status.change.as_ref();
    ClusterDocument {
        ring_version: status.ring.as_ref().map_or(0, |ring| ring.version.0),
        forced_versions: forced.map(|version| version.0).collect(),
        members: status
            .members
            .iter()
            .map(|node| member(node, (node.id == local.id).then_some(local.hints)))
            .collect(),
        endures: local.fault_tolerance.as_ref().map(tolerance_document),
        transition: change.map(|change| transition(change, &status.members, local)),
    }
}

fn tolerance_document(fault_tolerance: &FaultTolerance) -> EnduresDocument {
    let losses = |tolerance: &Tolerance| LossesDocument {
        nodes: tolerance.nodes,
        zones: tolerance.zones,
        partitions_short: tolerance.under_replicated,
    };
    EnduresDocument { data: losses(&fault_tolerance.data), quorum: losses(&fault_tolerance.quorum) }
}

/// Describes a ring change in progress, naming the nodes that it is waiting for.
fn transition(
    change: &ChangeStatus,
    members: &[MemberStatus],
    local: &LocalStatus,
) -> TransitionDocument {
    let name = |node: &NodeId| {
        let member = members.iter().find(|member| member.id == *node);
        member.map_or_else(|| node.to_string(), |member| member.name.clone())
    };
    TransitionDocument {
        version: change.version.0,
        partitions: change.partitions as u64,
        partitions_left: change.partitions_left as u64,
        bytes_left: change.replicas_left as u64 * local.replica_bytes,
        waits_for: change.waits_for.iter().map(name).collect(),
    }
}

pub(super) fn member(member: &MemberStatus, hints: Option<u64>) -> MemberDocument {
    MemberDocument {
        name: member.name.clone(),
        id: member.id.to_string(),
        address: member.addresses.peer.clone(),
        http: member.addresses.http.clone(),
        zone: member.zone.clone(),
        weight: member.weight.get(),
        state: state_name(member.state).to_owned(),
        phi: if member.phi.is_finite() { member.phi } else { f64::MAX },
        share: member.share,
        hints,
        ring_version: member.ring.0,
        silent_ms: member.silent_for.map(|silent| silent.as_millis() as u64),
    }
}
