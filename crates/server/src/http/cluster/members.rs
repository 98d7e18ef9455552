//! The members' addresses and pending repairs, which any client may read.

use axum::extract::Request;
use http::{Method, StatusCode};
use serde::Serialize;
use stator_client::{Detail, RepairsDocument};
use stator_core::membership::admin::{AdminRequest, AdminResponse, MemberStatus};
use stator_status::member_state::state_name;
use stator_status::regions::local_members;
use stator_status::repairs;

use crate::http::api_state::SharedApi;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Intent, Problem};
use crate::http::query::{ADMIN_TIMEOUT, QueryParams};
use crate::http::{deadline, json, node};

/// The members of the cluster.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Members))]
pub(in crate::http) struct Document {
    /// The members by name, and nodes that want to join. Only those in this node's region, unless `region=all`.
    members: Vec<Place>,
    /// The cluster's id; null if the node knows no ring.
    cluster: Option<String>,
    /// Only with `repairs=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    repairs: Option<RepairsDocument>,
}

/// Where a node is.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = MemberPlace))]
struct Place {
    /// Its label.
    name: String,
    /// Its id.
    id: String,
    /// Its region.
    region: String,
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
            region: member.region.clone(),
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
    let params = QueryParams::parse(
        Target::from_request(&request).query,
        &["timeout", "repairs", "region"],
    )?;
    let timeout = params.timeout(ADMIN_TIMEOUT)?;
    // Bypass access control: the full status needs a permission, but this subset doesn't.
    let status = api.unguarded.admin(AdminRequest::Status, timeout).await;
    let AdminResponse::Status(status) = status.map_err(|error| Problem::from_admin(&error))? else {
        return Err(Problem::unexpected_response(Intent::Read));
    };
    let repairs = if params.flag("repairs")? {
        let reports = node::survey(&api, &status, Detail::Sums).await;
        Some(repairs::document(&api.backend.view(), &status, reports))
    } else {
        None
    };
    let members = if params.all_regions()? {
        status.members.iter().map(Place::from).collect()
    } else {
        local_members(&api.backend.view(), &status.members).map(Place::from).collect()
    };
    let document =
        Document { repairs, members, cluster: status.ring.map(|ring| ring.cluster.to_string()) };
    Ok(deadline::with_time(json::response(StatusCode::OK, &document)))
}
