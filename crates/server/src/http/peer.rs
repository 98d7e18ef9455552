//! Asks other nodes through their public API, at the address known from gossip. They must answer quickly.

use std::time::Duration;

use stator_client::{Client, ClientError};
use stator_core::membership::admin::{
    AdminRequest, AdminResponse, ClusterStatus, MemberState, MemberStatus,
};
use tokio::time::timeout;

use crate::access::{Pass, Shown};
use crate::http::front::Front;
use crate::http::problem::{Intent, Problem};

/// How long a node may take to answer.
const PATIENCE: Duration = Duration::from_secs(1);
/// How many nodes are asked at the same time.
pub(super) const AT_ONCE: usize = 16;

/// The members, as this node sees them.
pub(super) async fn cluster(front: &Front) -> Result<ClusterStatus, Problem> {
    match front.unguarded.admin(AdminRequest::Status, PATIENCE).await {
        Ok(AdminResponse::Status(found)) => Ok(found),
        Ok(_) => Err(Problem::mismatched(Intent::Read)),
        Err(error) => Err(Problem::of_admin(&error)),
    }
}

/// Whether a member can't answer.
pub(super) const fn is_away(member: &MemberStatus) -> bool {
    matches!(member.state, MemberState::Down | MemberState::Removed)
}

/// Sends a request to another node, whose answer must contain that node's id. Nodes that are considered down or were
/// removed are not asked.
pub(super) async fn ask<T>(
    front: &Front,
    member: &MemberStatus,
    shown: Shown,
    question: impl AsyncFnOnce(Client) -> Result<(String, T), ClientError>,
) -> Result<T, String> {
    let address = &member.addresses.http;
    match member.state {
        MemberState::Down => return Err("it is down".to_owned()),
        MemberState::Removed => return Err("it was removed".to_owned()),
        MemberState::Up | MemberState::Joining | MemberState::Leaving => {}
    }
    if address.is_empty() {
        return Err("its HTTP address is not known".to_owned());
    }
    let pass = front.config.access.sign(&front.backend.view().access, &Pass::Node(shown));
    let client = front.console.client(address).map_err(|error| error.to_string())?;
    let client = client.or_token(pass);
    match timeout(PATIENCE, question(client)).await {
        Ok(Ok((id, said))) if id == member.id.to_string() => Ok(said),
        Ok(Ok(_)) => Err(format!("another node answers at {address}")),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("it did not answer within {} s", PATIENCE.as_secs())),
    }
}
