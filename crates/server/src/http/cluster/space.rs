//! Compares the data that each node gains in a plan with its free disk space.

use futures_util::{StreamExt, stream};
use stator_core::membership::admin::{AdminRequest, AdminResponse, MemberStatus};
use stator_core::ring::Plan;

use super::status::LocalStatus;
use crate::access::PeerScope;
use crate::http::api_state::ApiState;
use crate::http::problem::{Problem, kind};
use crate::http::query::ADMIN_TIMEOUT;
use crate::http::{node, peer};

/// Describes each node that has too little space for the plan. Nodes that don't report their space are assumed
/// to have enough, since a move pauses anyway before it fills a disk.
pub(super) async fn shortfalls(
    api: &ApiState,
    plan: &Plan,
    replica_bytes: u64,
) -> Result<Vec<String>, Problem> {
    if replica_bytes == 0 {
        return Ok(Vec::new());
    }
    let check = async |member: MemberStatus| {
        // Departing replicas are not subtracted, because they may be dropped last.
        let replicas = plan.moves.iter().filter(|transfer| transfer.to == member.id).count();
        let gain = Some(replicas as u64 * replica_bytes).filter(|gain| *gain > 0)?;
        let room = bytes_for_moves(api, &member).await.filter(|room| *room < gain)?;
        Some(format!(
            "{} gains about {} MiB, but has disk space for only {} MiB",
            member.name,
            gain.div_ceil(1 << 20),
            room >> 20
        ))
    };
    let checks =
        stream::iter(peer::cluster(api).await?.members).map(check).buffered(peer::MAX_CONCURRENCY);
    Ok(checks.filter_map(std::future::ready).collect().await)
}

async fn bytes_for_moves(api: &ApiState, member: &MemberStatus) -> Option<u64> {
    let disk = if member.id == api.backend.me() {
        node::disk(api)
    } else {
        let query = peer::call(api, member, PeerScope::Status, async |client| {
            client.node_capacity().await.map(|capacity| (capacity.node.id, capacity.disk))
        });
        query.await.ok()?
    };
    Some(disk?.bytes_for_moves())
}

/// Fails if the staged changes don't fit on the disks.
pub(in crate::http) async fn check(api: &ApiState) -> Result<(), Problem> {
    let view = api.backend.view();
    let replica_bytes = LocalStatus::new(&view, &api.backend.inspect().await.total).replica_bytes;
    // During a change, a commit can only declare nodes dead.
    if replica_bytes == 0 || peer::cluster(api).await?.change.is_some() {
        return Ok(());
    }
    // The commit itself reports an impossible plan.
    let Ok(AdminResponse::Plan(plan)) =
        api.unguarded.admin(AdminRequest::Plan, ADMIN_TIMEOUT).await
    else {
        return Ok(());
    };
    let shortfalls = shortfalls(api, &plan, replica_bytes).await?;
    if shortfalls.is_empty() {
        return Ok(());
    }
    let detail = format!(
        "{}. Nothing was committed: add a node to the plan, or free some space. To move as much as fits, commit with `--ignore-space`, or \"ignore_space\": true",
        shortfalls.join("; ")
    );
    Err(Problem::new(kind::PLAN_TOO_LARGE, detail))
}
