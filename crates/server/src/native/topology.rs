//! Builds the ring snapshot that is sent to clients. It has only this node's region (rule 32).

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::membership::admin::{
    AdminRequest, AdminResponse, ClusterStatus, MemberState, MemberStatus,
};
use stator_core::protocol::request::RequestError;
use stator_core::ring::view::View;
use stator_status::regions::local_members;
use stator_wire::client::{CallError, CallResponse, NodeAddresses, RingSnapshot};

use super::call::CallContext;

/// The maximum number of buckets whose custom replica count is sent to clients. For other buckets, a client
/// assumes the ring's default. At worst it contacts a non-replica, which forwards the request.
const MAX_BUCKET_OVERRIDES: usize = 10_000;

/// Fetches a snapshot of this node's view of the cluster.
pub(super) async fn fetch(cx: &CallContext, timeout: Duration) -> Result<CallResponse, CallError> {
    let reply = cx.api.backend.admin(AdminRequest::Status, timeout).await;
    match reply {
        Ok(AdminResponse::Status(status)) => {
            let snapshot = build(&status, &cx.api.backend.view());
            Ok(CallResponse::Ring(Box::new(snapshot)))
        }
        Ok(_) | Err(_) => Err(RequestError::Overloaded.into()),
    }
}

fn build(status: &ClusterStatus, view: &View) -> RingSnapshot {
    let serves_requests = |member: &&MemberStatus| {
        matches!(member.state, MemberState::Up | MemberState::Down | MemberState::Leaving)
    };
    let nodes: BTreeMap<_, _> = local_members(view, &status.members)
        .filter(serves_requests)
        .map(|member| {
            let (native, http) = (member.addresses.peer.clone(), member.addresses.http.clone());
            (member.id, NodeAddresses { native, http })
        })
        .collect();
    let default_n = status.ring.as_ref().map_or(0, |ring| ring.replicas);
    let replicas = view
        .buckets
        .keys()
        .map(|name| (name, view.bucket(name).fixed.n))
        .filter(|(_, n)| *n != default_n);
    let ring = status.ring.as_deref().filter(|ring| ring.is_complete_in(view.region));
    RingSnapshot {
        ring: ring.and_then(|ring| ring.region(view.region)).cloned(),
        nodes,
        suspected: view
            .suspected
            .keys()
            .copied()
            .filter(|&node| !view.is_in_other_region(node))
            .collect(),
        replicas: replicas.take(MAX_BUCKET_OVERRIDES).map(|(name, n)| (name.clone(), n)).collect(),
    }
}
