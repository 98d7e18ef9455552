//! Queries other nodes through their public API, at their gossiped address and with a short timeout.

use std::time::Duration;

use stator_client::timer::timeout;
use stator_client::{Client, ClientError};
use stator_core::membership::admin::{
    AdminRequest, AdminResponse, ClusterStatus, MemberState, MemberStatus,
};

use crate::access::{Claims, PeerScope};
use crate::http::api_state::ApiState;
use crate::http::problem::{Intent, Problem};

/// How long a node may take to respond.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The number of nodes queried concurrently.
pub(super) const MAX_CONCURRENCY: usize = 16;

/// Fetches this node's view of the cluster membership.
pub(super) async fn cluster(api: &ApiState) -> Result<ClusterStatus, Problem> {
    match api.unguarded.admin(AdminRequest::Status, TIMEOUT).await {
        Ok(AdminResponse::Status(status)) => Ok(status),
        Ok(_) => Err(Problem::unexpected_response(Intent::Read)),
        Err(error) => Err(Problem::from_admin(&error)),
    }
}

/// Whether a member is down or removed.
pub(super) const fn is_unavailable(member: &MemberStatus) -> bool {
    matches!(member.state, MemberState::Down | MemberState::Removed)
}

/// Sends a request to another node and verifies the node id in the response. Fails immediately for a node
/// that is down or removed.
pub(super) async fn call<T>(
    api: &ApiState,
    member: &MemberStatus,
    scope: PeerScope,
    request: impl AsyncFnOnce(Client) -> Result<(String, T), ClientError>,
) -> Result<T, String> {
    let address = &member.addresses.http;
    match member.state {
        MemberState::Down => return Err("it is down".to_owned()),
        MemberState::Removed => return Err("it was removed".to_owned()),
        MemberState::Up | MemberState::Joining | MemberState::Leaving => {}
    }
    // A node that has left may not know the users, so it can't check who is asking.
    if api.backend.view().ring_as_member().is_none() && scope != PeerScope::Status {
        return Err("this node is not a member".to_owned());
    }
    if address.is_empty() {
        return Err("its HTTP address is not known".to_owned());
    }
    let pass = api.config.access.sign(&api.backend.view().access, &Claims::Node(scope));
    let client = api.console.client(address).map_err(|error| error.to_string())?;
    let client = client.or_token(pass);
    match timeout(TIMEOUT, request(client)).await {
        Ok(Ok((id, response))) if id == member.id.to_string() => Ok(response),
        Ok(Ok(_)) => Err(format!("another node answers at {address}")),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("it did not answer within {} s", TIMEOUT.as_secs())),
    }
}
