//! Warns of the removal of dead owners while the remaining ones are being refilled. The membership can't, since
//! only each node knows which of its replicas are readable.

use std::collections::BTreeSet;
use std::time::Duration;

use stator_client::Detail;
use stator_core::coordinator::availability::Availability;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminError, AdminRequest, AdminResponse};
use stator_core::ring::view::{Suspicion, View};
use stator_core::ring::{Danger, Plan, StagedChange};
use stator_core::token::Partition;
use stator_status::availability::unreadable_replicas;
use stator_status::node::name_of;

use crate::http::api_state::ApiState;
use crate::http::problem::Problem;
use crate::http::query::ADMIN_TIMEOUT;
use crate::http::{node, peer};

/// Describes the data that may be lost with the `dead` nodes, if there is any.
async fn danger(api: &ApiState, dead: &BTreeSet<NodeId>) -> Result<Option<Danger>, Problem> {
    let view = api.backend.view();
    let Some(ring) = view.ring.as_ref().filter(|_| !dead.is_empty()) else { return Ok(None) };
    let cluster = peer::cluster(api).await?;
    let reports = node::survey(api, &cluster, Detail::Sums).await;
    let mut unreadable = BTreeSet::new();
    for (member, report) in cluster.members.iter().zip(&reports) {
        match report {
            Some(report) => unreadable.extend(unreadable_replicas(member.id, &report.node)),
            // It may have lost its store too, even if it only stalls or its HTTP port can't be reached.
            None if has_several_regions(&view) => {
                unreadable.extend(ring.partitions.all().map(|partition| (member.id, partition)));
            }
            None => {}
        }
    }
    let availability = Availability {
        view: &view,
        unreadable,
        full: BTreeSet::new(),
        unreachable: BTreeSet::new(),
    };
    let partitions = availability.count_lost_refills(dead);
    Ok((partitions > 0).then_some(Danger::UnfinishedRefill { partitions }))
}

/// Whether the ring has several regions, or had before the change in progress.
fn has_several_regions(view: &View) -> bool {
    let old_ring = view.transition.as_ref().map(|change| change.from());
    view.ring.iter().chain(old_ring).any(|ring| ring.has_several_regions())
}

/// Adds the danger to the plan, if there is one. Returns whether there is.
pub(in crate::http) async fn add_danger(api: &ApiState, plan: &mut Plan) -> Result<bool, Problem> {
    let dead = &plan.ring.dead - &api.backend.view().dead;
    let Some(danger) = danger(api, &dead).await? else { return Ok(false) };
    plan.give_up.extend(dead);
    plan.dangers.insert(0, danger);
    Ok(true)
}

/// Fails if the staged changes have that danger, unless the operator has `accepted` the loss of the nodes.
pub(in crate::http) async fn check_commit(
    api: &ApiState,
    accepted: &BTreeSet<String>,
) -> Result<(), Problem> {
    // The removal of a running node needs consent anyway.
    let view = api.backend.view();
    if view.suspected.is_empty() {
        return Ok(());
    }
    // The commit itself reports an impossible plan.
    let Ok(AdminResponse::Plan(mut plan)) =
        api.unguarded.admin(AdminRequest::Plan, ADMIN_TIMEOUT).await
    else {
        return Ok(());
    };
    if !add_danger(api, &mut plan).await? {
        return Ok(());
    }
    require_consent(&view, &plan.give_up, plan.dangers, accepted)
}

/// Like [`check_commit`], for a forced recovery. With one region, `force` itself accepts that loss.
/// Returns the request that removes only the nodes that were checked.
pub(super) async fn check_recovery(
    api: &ApiState,
    accepted: &BTreeSet<String>,
) -> Result<AdminRequest, Problem> {
    let view = api.backend.view();
    let down = view.suspected.iter().filter(|(_, suspicion)| **suspicion == Suspicion::Down);
    let down: BTreeSet<NodeId> = down.map(|(node, _)| *node).collect();
    check_dead(api, &(&down - &view.dead), accepted).await?;
    Ok(AdminRequest::RecoverReviewed(down))
}

/// Stages a change. The removal of a leaving node needs no commit, so it is checked here.
pub(in crate::http) async fn stage(
    api: &ApiState,
    request: AdminRequest,
    timeout: Duration,
) -> Result<AdminResponse, Problem> {
    if let AdminRequest::Stage { node, change: StagedChange::RemoveDead } = request
        && api.backend.view().ring.as_ref().is_some_and(|ring| !ring.members.contains_key(&node))
    {
        check_dead(api, &[node].into(), &BTreeSet::new()).await?;
    }
    api.administer(request, timeout).await
}

async fn check_dead(
    api: &ApiState,
    dead: &BTreeSet<NodeId>,
    accepted: &BTreeSet<String>,
) -> Result<(), Problem> {
    let view = api.backend.view();
    let Some(ring) = view.ring.as_ref().filter(|_| has_several_regions(&view)) else {
        return Ok(());
    };
    // For example, the survivors are a region that is still being filled.
    let is_orphaned = |&partition: &Partition| {
        let owners = &view.placement(ring, partition, None).read_ring.table[partition.index()];
        owners.iter().any(|owner| dead.contains(owner))
            && owners.iter().all(|owner| dead.contains(owner) || view.dead.contains(owner))
    };
    let orphans = ring.partitions.all().filter(is_orphaned).count();
    let no_copy = (orphans > 0).then_some(Danger::NoCompleteCopy { partitions: orphans });
    let dangers: Vec<Danger> = no_copy.into_iter().chain(danger(api, dead).await?).collect();
    if dangers.is_empty() { Ok(()) } else { require_consent(&view, dead, dangers, accepted) }
}

fn require_consent(
    view: &View,
    nodes: &BTreeSet<NodeId>,
    dangers: Vec<Danger>,
    accepted: &BTreeSet<String>,
) -> Result<(), Problem> {
    let names: Vec<String> = nodes.iter().map(|&id| name_of(view, id)).collect();
    let is_accepted = |(id, name): (&NodeId, &String)| {
        accepted.contains(name) || accepted.contains(&id.to_string())
    };
    if nodes.iter().zip(&names).all(is_accepted) {
        return Ok(());
    }
    Err(Problem::from_admin(&AdminError::Danger { dangers, names }))
}
