//! The cluster as one node sees it.

use stator_client::{
    ClusterDocument, EnduresDocument, LossesDocument, MemberDocument, TransitionDocument,
};
use stator_core::identity::NodeId;
use stator_core::membership::admin::{ChangeStatus, ClusterStatus, MemberStatus};
use stator_core::protocol::status::ShardStatus;
use stator_core::ring::Tolerance;
use stator_core::ring::view::View;

use crate::fault_tolerance::FaultTolerance;
use crate::member_state::state_name;

/// Status that is local to the queried node.
pub struct LocalStatus {
    /// The node's id.
    pub id: NodeId,
    /// The number of hints that the node stores.
    pub hints: u64,
    /// The average size of the node's replicas in bytes. Also used as an estimate for other nodes.
    pub replica_bytes: u64,
    /// The failures that the cluster can tolerate, or `None` if there is no ring yet.
    pub fault_tolerance: Option<FaultTolerance>,
}

impl LocalStatus {
    /// Summarises what the node's shards report.
    pub fn new(view: &View, shards: &ShardStatus) -> Self {
        let hints = shards.hints.values().map(|stats| stats.objects).sum();
        let bytes: u64 = shards.partitions.values().map(|partition| partition.bytes).sum();
        let replica_bytes = bytes.checked_div(shards.partitions.len() as u64).unwrap_or(0);
        let fault_tolerance =
            view.ring.as_ref().map(|ring| FaultTolerance::new(ring, view, shards));
        Self { id: view.me, hints, replica_bytes, fault_tolerance }
    }
}

/// Describes the cluster from this node's point of view.
pub fn document(status: &ClusterStatus, local: &LocalStatus) -> ClusterDocument {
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

pub fn member(member: &MemberStatus, hints: Option<u64>) -> MemberDocument {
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
