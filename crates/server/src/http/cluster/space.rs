//! Compares the data that each node gains in a plan with its free disk space.

use stator_client::Detail;
use stator_client::DiskDocument;
use stator_core::membership::admin::{AdminRequest, AdminResponse, MemberStatus};
use stator_core::ring::Plan;
use stator_status::cluster::LocalStatus;

use crate::http::api_state::ApiState;
use crate::http::problem::{Problem, kind};
use crate::http::query::ADMIN_TIMEOUT;
use crate::http::{node, peer};

/// Describes each node that has too little space for the plan, or that may hold it up.
pub(in crate::http) async fn warnings(api: &ApiState, plan: &Plan) -> Result<Vec<String>, Problem> {
    if plan.moves.is_empty() {
        return Ok(Vec::new());
    }
    let replica_bytes = replica_bytes(api).await;
    let warn = |(member, disk): &(MemberStatus, DiskDocument)| {
        let is_full = disk.free_bytes < disk.reserve_bytes;
        shortfall(plan, member, disk, replica_bytes).or_else(|| {
            is_full.then(|| format!(
                "{} is nearly full. If it can't store the writes that it has missed, the change waits until it has a larger disk",
                member.name
            ))
        })
    };
    Ok(disks(api).await?.iter().filter_map(warn).collect())
}

/// Nodes that don't report their space are left out, since a move pauses anyway before it fills a disk.
async fn disks(api: &ApiState) -> Result<Vec<(MemberStatus, DiskDocument)>, Problem> {
    let cluster = peer::cluster(api).await?;
    let reports = node::survey(api, &cluster, Detail::Sums).await;
    let members = cluster.members.into_iter().zip(reports);
    Ok(members.filter_map(|(member, report)| Some((member, report?.disk?))).collect())
}

/// The disk space of an average replica, which compression may reduce.
async fn replica_bytes(api: &ApiState) -> u64 {
    let shards = api.backend.inspect().await.total;
    let bytes = LocalStatus::new(&api.backend.view(), &shards).replica_bytes;
    let on_disk = api.backend.stats().store.disk_bytes.checked_div(shards.partitions.len() as u64);
    on_disk.filter(|on_disk| *on_disk > 0).map_or(bytes, |on_disk| on_disk.min(bytes))
}

fn shortfall(
    plan: &Plan,
    member: &MemberStatus,
    disk: &DiskDocument,
    replica_bytes: u64,
) -> Option<String> {
    // Departing replicas are not subtracted, because they may be dropped last.
    let replicas = plan.moves.iter().filter(|transfer| transfer.to == member.id).count();
    let (gain, room) = (replicas as u64 * replica_bytes, disk.bytes_for_moves());
    (room < gain).then(|| {
        format!(
            "{} gains about {} MiB, but has disk space for only {} MiB",
            member.name,
            gain.div_ceil(1 << 20),
            room >> 20
        )
    })
}

/// Fails if the staged changes don't fit on the disks.
pub(in crate::http) async fn check(api: &ApiState) -> Result<(), Problem> {
    let replica_bytes = replica_bytes(api).await;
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
    let disks = disks(api).await?;
    let shortfalls: Vec<String> = disks
        .iter()
        .filter_map(|(member, disk)| shortfall(&plan, member, disk, replica_bytes))
        .collect();
    if shortfalls.is_empty() {
        return Ok(());
    }
    let detail = format!(
        "{}. Nothing was committed: add a node to the plan, or free some space. To move as much as fits, commit with `--ignore-space`, or \"ignore_space\": true",
        shortfalls.join("; ")
    );
    Err(Problem::new(kind::PLAN_TOO_LARGE, detail))
}
