//! Where the members are: what any client needs to know of the cluster.

use axum::extract::Request;
use http::{Method, StatusCode};
use serde::Serialize;
use stator_core::membership::admin::{AdminRequest, AdminResponse, MemberStatus};

use super::status::state;
use crate::http::front::Shared;
use crate::http::json;
use crate::http::problem::{Answer, Intent, Problem};

/// The members of the cluster.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Members))]
pub(in crate::http) struct Document {
    /// The members by name, and nodes that want to join.
    members: Vec<Place>,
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
            state: state(member.state).to_owned(),
            address: member.addresses.peer.clone(),
            http: member.addresses.http.clone(),
            resp: member.addresses.resp.clone(),
        }
    }
}

/// `GET /v1/members`.
pub(in crate::http) async fn answer(front: Shared, request: Request) -> Answer {
    super::only(&request, &[Method::GET, Method::HEAD], "GET, HEAD")?;
    let timeout = super::timeout(&request)?;
    // The cluster's whole state requires a right.
    let status = front.unguarded.admin(AdminRequest::Status, timeout).await;
    let AdminResponse::Status(status) = status.map_err(|error| Problem::of_admin(&error))? else {
        return Err(Problem::mismatched(Intent::Read));
    };
    let document = Document { members: status.members.iter().map(Place::from).collect() };
    Ok(json::response(StatusCode::OK, &document))
}
