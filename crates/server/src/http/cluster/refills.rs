//! Warns of a plan that removes dead owners while the remaining ones are being refilled. The membership can't, since
//! only each node knows which of its replicas are readable.

use std::collections::BTreeSet;

use stator_core::coordinator::availability::Availability;
use stator_core::membership::admin::{AdminError, AdminRequest, AdminResponse, MemberState};
use stator_core::ring::Plan;

use super::availability::unreadable_replicas;
use crate::http::api_state::ApiState;
use crate::http::problem::Problem;
use crate::http::query::ADMIN_TIMEOUT;
use crate::http::{node, peer};

/// Adds the danger to the plan, if there is one. Returns whether there is.
pub(in crate::http) async fn add_danger(api: &ApiState, plan: &mut Plan) -> Result<bool, Problem> {
    let view = api.backend.view();
    let dead = &plan.ring.dead - &view.dead;
    if dead.is_empty() {
        return Ok(false);
    }
    let cluster = peer::cluster(api).await?;
    let reports = node::survey(api, &cluster).await;
    let mut unreadable = BTreeSet::new();
    for (member, report) in cluster.members.iter().zip(&reports) {
        match report {
            Some(report) => unreadable.extend(unreadable_replicas(member.id, &report.node)),
            // It may have lost its store too.
            None if member.state == MemberState::Down
                && view.ring.as_ref().is_some_and(|ring| ring.has_several_regions()) =>
            {
                unreadable
                    .extend(plan.ring.partitions.all().map(|partition| (member.id, partition)));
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
    let partitions = availability.count_lost_refills(&dead);
    if partitions > 0 {
        plan.give_up.extend(dead);
        plan.warnings.insert(0, format!(
            "DANGER: other owners of {partitions} partitions have lost their stores or are down, and may need the nodes that this \
             removes: acknowledged writes may be lost, or all data in them. If any of these nodes can be reached again, wait for that"
        ));
    }
    Ok(partitions > 0)
}

/// Fails if the staged changes have that danger, unless the operator has `accepted` the loss of the nodes.
pub(in crate::http) async fn check(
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
    let is_dangerous = add_danger(api, &mut plan).await?;
    let names: Vec<String> = plan.give_up.iter().map(|&id| node::name_of(&view, id)).collect();
    let mut nodes = plan.give_up.iter().zip(&names);
    if !is_dangerous
        || nodes.all(|(id, name)| accepted.contains(name) || accepted.contains(&id.to_string()))
    {
        return Ok(());
    }
    plan.warnings.retain(|warning| warning.starts_with("DANGER"));
    Err(Problem::from_admin(&AdminError::Danger { dangers: plan.warnings, names }))
}
