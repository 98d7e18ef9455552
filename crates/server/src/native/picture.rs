//! The ring as clients receive it.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::membership::admin::{
    AdminRequest, AdminResponse, ClusterStatus, MemberState, MemberStatus,
};
use stator_core::protocol::request::RequestError;
use stator_core::ring::view::View;
use stator_wire::client::{CallError, CallResponse, NodeAddresses, RingSnapshot};

use super::call::Asking;

/// How many buckets that have their own number of replicas are reported to clients. For other buckets
/// a client assumes the ring's number. It may then ask a node that is no replica, and that node asks
/// one.
const BUCKETS: usize = 10_000;

/// The cluster as the node sees it.
pub(super) async fn of(asking: &Asking, within: Duration) -> Result<CallResponse, CallError> {
    let reply = asking.front.backend.admin(AdminRequest::Status, within).await;
    match reply {
        Ok(AdminResponse::Status(status)) => {
            let picture = draw(&status, &asking.front.backend.view());
            Ok(CallResponse::Ring(Box::new(picture)))
        }
        Ok(_) | Err(_) => Err(RequestError::Overloaded.into()),
    }
}

fn draw(status: &ClusterStatus, view: &View) -> RingSnapshot {
    let answers = |member: &&MemberStatus| {
        matches!(member.state, MemberState::Up | MemberState::Down | MemberState::Leaving)
    };
    let nodes: BTreeMap<_, _> = status
        .members
        .iter()
        .filter(answers)
        .map(|member| {
            let (native, http) = (member.addresses.peer.clone(), member.addresses.http.clone());
            (member.id, NodeAddresses { native, http })
        })
        .collect();
    let usual = status.ring.as_ref().map_or(0, |ring| ring.replicas);
    let replicas = view
        .buckets
        .keys()
        .map(|name| (name, view.bucket(name).fixed.n))
        .filter(|(_, n)| *n != usual);
    RingSnapshot {
        ring: status.ring.as_deref().cloned(),
        nodes,
        suspected: view.suspected.keys().copied().collect(),
        replicas: replicas.take(BUCKETS).map(|(name, n)| (name.clone(), n)).collect(),
    }
}
