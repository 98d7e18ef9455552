//! The members' addresses, which any client may read.

use axum::extract::Request;
use http::{Method, StatusCode};
use serde::Serialize;
use stator_core::membership::admin::{AdminRequest, AdminResponse, MemberStatus};

use crate::http::api_state::SharedApi;
use crate::http::json;
use crate::http::problem::{HandlerResult, Intent, Problem};
use crate::member_state::state_name;

/// The members of the cluster.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Members))]
pub(in crate::http) struct Document {
    /// The members by name, and nodes that want to join.
    members: Vec<Place>,
    /// The cluster's id; null if the node knows no ring.
    cluster: Option<String>,
}

/// Where a node is.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = MemberPlace))]
struct Place {
    /// Its label.
    name: String,
    /// Its id.
    id: String,
    /// `up`, `down`, `joining`, `leaving` or `removed`.
    state: String,
    /// Its address for peers and native clients.
    address: String,
    /// The address of its HTTP API; empty if it has none.
    http: String,
    /// The address of its Redis API; empty if it has none.
    resp: String,
}

impl From<&MemberStatus> for Place {
    fn from(member: &MemberStatus) -> Self {
        Self {
            name: member.name.clone(),
            id: member.id.to_string(),
            state: state_name(member.state).to_owned(),
            address: member.addresses.peer.clone(),
            http: member.addresses.http.clone(),
            resp: member.addresses.resp.clone(),
        }
    }
}

/// `GET /v1/members`.
pub(in crate::http) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    super::require_method(&request, &[Method::GET, Method::HEAD], "GET, HEAD")?;
    let timeout = super::parse_timeout(&request)?;
    // Bypass access control: the full status needs a permission, but this subset doesn't.
    let status = api.unguarded.admin(AdminRequest::Status, timeout).await;
    let AdminResponse::Status(status) = status.map_err(|error| Problem::from_admin(&error))? else {
        return Err(Problem::unexpected_response(Intent::Read));
    };
    let document = Document {
        members: status.members.iter().map(Place::from).collect(),
        cluster: status.ring.map(|ring| ring.cluster.to_string()),
    };
    Ok(json::response(StatusCode::OK, &document))
}
