//! The cluster status as a JSON document.

use serde::Serialize;
use stator_client::{
    AvailabilityDocument, EnduresDocument, MemberDocument, NodeReport, RegionDocument,
    TransitionDocument,
};
use stator_core::membership::admin::{ClusterStatus, MemberStatus};
use stator_core::ring::view::View;
use stator_status::cluster::{LocalStatus, document};
use stator_status::regions;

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
    /// Only with `reports=true`: each member's response to `GET /v1/node`, in the order of `members`. Null for one
    /// that could not be queried.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<Vec<Value>>))]
    pub(super) reports: Option<Vec<Option<NodeReport>>>,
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
            reports: None,
        }
    }
}
