//! The ring changes page: staged changes and their plan, the commit form, and the progress of the last
//! change. Only an operator's explicit commit changes the ring (the paper, 4.8.1).
//!
//! The plan doesn't update live, or the operator could commit one that replaced theirs a moment before. A live
//! notice says when it is out of date.

mod submit;

use std::collections::BTreeMap;

use maud::{Markup, html};
use stator_client::human::name_list;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{
    AdminError, AdminRequest, AdminResponse, ChangeStatus, ClusterStatus, MemberState,
    MemberStatus, PlanDigest,
};
use stator_core::ring::{Change, Danger, MAX_REPLICAS, Plan, StagedChange};
use stator_status::member_state::state_name;

use super::content::Content;
use super::form::{self, Form};
use super::{confirm, format, plot, survey, token_field};
use crate::http::api_state::ApiState;
use crate::http::cluster::{refills, space};
use crate::http::problem::{Intent, Problem};
use crate::http::query::ADMIN_TIMEOUT;

pub(super) use submit::handle_post;

/// The page's parameters: the outcome of the last submitted form, if any.
pub(super) struct ChangesParams {
    notice: Option<&'static str>,
    /// In a live update: the [`plan_id`] of the plan on the page.
    shown: Option<String>,
}

impl ChangesParams {
    pub(super) fn parse(form: &Form) -> Self {
        let notice = match form.get("done") {
            Some("staged") => Some("Staged. Nothing moves until the plan is committed."),
            Some("committed") => Some("Committed: a majority of members accepted the new ring."),
            Some("dead") => Some("Declared dead: the change no longer waits for it."),
            Some("discarded") => Some("Discarded: nothing is staged now."),
            _ => None,
        };
        Self { notice, shown: form.get("shown").map(str::to_owned) }
    }
}

pub(super) async fn content(api: &ApiState, params: &ChangesParams) -> Result<Content, Problem> {
    let cluster = survey::cluster(api).await?;
    let plan = fetch_plan(api).await;
    let plan_id = plan_id(&plan);
    let is_outdated = params.shown.as_ref().is_some_and(|shown| *shown != plan_id);
    Ok(Content::new("Ring changes")
        .with_events_query(form::query(&[("shown", Some(&plan_id))]))
        .fixed(html! {
            @if let Some(notice) = params.notice { p class="notice good" role="status" { (notice) } }
        })
        .live("change", progress_panel(&cluster))
        .live("outdated", html! {
            @if is_outdated {
                section class="notice warn" role="alert" {
                    "The plan has changed since this page was opened. " a href="/console/changes" { "Show the new plan" }
                }
            }
        })
        .fixed(plan_panel(&cluster, &plan))
        .fixed(commit_form(api, &plan))
        .fixed(stage_form(api, &cluster)))
}

/// Identifies what the operator decides on. The digest alone would miss a danger that arises later.
fn plan_id(plan: &Result<Option<Plan>, String>) -> String {
    match plan {
        Ok(Some(plan)) if !plan.changes.is_empty() => {
            format!("{}-{}-{}", plan.version().0, PlanDigest::from_plan(plan), plan.dangers.len())
        }
        Ok(_) => "empty".to_owned(),
        Err(_) => "impossible".to_owned(),
    }
}

/// The number of copies that a plan deletes by lowering the replicas, if it does.
fn deleted_copies(plan: &Plan) -> Option<usize> {
    plan.dangers.iter().find_map(|danger| match danger {
        Danger::FewerReplicas { deleted, .. } => Some(*deleted),
        _ => None,
    })
}

/// Returns the plan for the staged changes, or `None` if it has neither changes nor warnings. The error is a
/// message for display.
async fn fetch_plan(api: &ApiState) -> Result<Option<Plan>, String> {
    let has_content = |plan: &Plan| !plan.changes.is_empty() || !plan.warnings.is_empty();
    match api.backend.admin(AdminRequest::Plan, ADMIN_TIMEOUT).await {
        Ok(AdminResponse::Plan(mut plan)) => {
            plan.warnings.extend(space::warnings(api, &plan).await.unwrap_or_default());
            refills::add_danger(api, &mut plan)
                .await
                .map_err(|problem| problem.detail().to_owned())?;
            Ok(Some(plan).filter(has_content))
        }
        Ok(_) => Err(Problem::unexpected_response(Intent::Read).detail().to_owned()),
        Err(AdminError::NothingStaged) => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

fn progress_panel(cluster: &ClusterStatus) -> Markup {
    html! {
        section class="panel" {
            h2 { "In progress" }
            @match &cluster.change {
                None => p { "No partitions are moving. " span class="quiet" {
                    @if let Some(ring) = &cluster.ring { "Ring " (ring.version.0) " is settled." }
                } },
                Some(change) => (progress(cluster, change)),
            }
        }
    }
}

fn progress(cluster: &ClusterStatus, change: &ChangeStatus) -> Markup {
    let settled = change.partitions - change.partitions_left.min(change.partitions);
    let name = |node: &NodeId| {
        let member = cluster.members.iter().find(|member| member.id == *node);
        member.map_or_else(|| node.to_string(), |member| member.name.clone())
    };
    let waiting_for: Vec<String> = change.waits_for.iter().map(name).collect();
    html! {
        p { "Change to ring " (change.version.0) ": " strong { (settled) " of " (change.partitions) } " partitions are settled, "
            (change.replicas_left) " replicas are still to be copied." }
        (plot::bar(settled as f64 / change.partitions.max(1) as f64, "good"))
        @if !waiting_for.is_empty() { p class="quiet" { "Waiting for " (name_list(&waiting_for)) "." } }
    }
}

fn plan_panel(cluster: &ClusterStatus, plan: &Result<Option<Plan>, String>) -> Markup {
    html! {
        section class="panel" {
            h2 { "Plan" }
            @match plan {
                Err(reason) => p class="notice" { (format::prose(reason)) },
                Ok(None) => p { "Nothing is staged. " span class="quiet" { "A node that is started with --join stages its own join." } },
                Ok(Some(plan)) if plan.changes.is_empty() => {
                    p { "Nothing is staged." }
                    @for warning in &plan.warnings { p class="warn" { (format::prose(warning)) } }
                },
                Ok(Some(plan)) => {
                    @for danger in &plan.dangers { p class="warn" role="alert" { strong { (format::prose(&danger.to_string())) } } }
                    ul class="plain" { @for change in &plan.changes { li { (describe_change(cluster, plan, change)) } } }
                    p { "Ring " (plan.version().0) " would move " strong { (plan.moves.len()) } " replicas"
                        @if let Some(deleted) = deleted_copies(plan) { ", and delete " strong { (deleted) } } "." }
                    @for warning in &plan.warnings { p class="warn" { (format::prose(warning)) } }
                    (shares(cluster, plan))
                },
            }
        }
    }
}

fn describe_change(cluster: &ClusterStatus, plan: &Plan, change: &Change) -> String {
    let name = |node: NodeId| {
        let member = cluster.members.iter().find(|member| member.id == node);
        let planned_name = plan.ring.members.get(&node).map(|member| member.name.clone());
        member
            .map(|member| member.name.clone())
            .or(planned_name)
            .unwrap_or_else(|| node.to_string())
    };
    let node = name(change.node);
    match &change.change {
        StagedChange::Join { zone, region, weight, .. } => {
            let region = region.as_ref().map(|name| format!(" region {name}")).unwrap_or_default();
            format!("{node} joins{region}, zone {zone}, weight {}", weight.get())
        }
        StagedChange::Leave => format!("{node} hands its partitions over and leaves"),
        StagedChange::RemoveDead => format!("{node} is dead and is removed from the ring"),
        StagedChange::ReplaceBy(other) => format!("{} replaces {node}", name(*other)),
        StagedChange::Weight(weight) => format!("{node} gets weight {}", weight.get()),
        StagedChange::Zone(zone) => format!("{node} moves to zone {zone}"),
        StagedChange::Replicas(replicas) => format!("The number of replicas becomes {replicas}"),
        StagedChange::Rebalance(_) => "The ring is rebalanced".to_owned(),
        StagedChange::RenameRegion(name, _) => format!("The region is renamed to {name}"),
    }
}

/// Renders each node's share of the ring before and after the change.
fn shares(cluster: &ClusterStatus, plan: &Plan) -> Markup {
    let before = |node: NodeId| cluster.ring.as_ref().map_or(0.0, |ring| ring.share(node));
    let mut gains: BTreeMap<NodeId, usize> = BTreeMap::new();
    for replica_move in &plan.moves {
        *gains.entry(replica_move.to).or_default() += 1;
    }
    let members: Vec<_> = cluster
        .members
        .iter()
        .map(|member| (member, before(member.id), plan.ring.share(member.id)))
        .filter(|(_, before, after)| *before > 0.0 || *after > 0.0)
        .collect();
    let max_share = members.iter().map(|(_, before, after)| before.max(*after)).fold(0.0, f64::max);
    let max_share = max_share.max(f64::MIN_POSITIVE);
    html! {
        div class="scroll" { table {
            thead { tr {
                th scope="col" { "node" } th scope="col" class="number" { "before" } th scope="col" class="number" { "after" }
                th scope="col" { span class="hidden" { "drawn" } } th scope="col" class="number" { "gets" }
            } }
            tbody { @for (member, before, after) in &members {
                @let colour = format::colour(&cluster.members, member.id);
                tr {
                    th scope="row" { span class={ "swatch " (colour) } {} (member.name) }
                    td class="number" { (format::percent(*before)) }
                    td class="number" { (format::percent(*after)) }
                    td class="wide" { (plot::bar(before / max_share, "quiet")) (plot::bar(after / max_share, &colour)) }
                    td class="number" { (gains.get(&member.id).copied().unwrap_or(0)) }
                }
            } }
        } }
    }
}

/// Renders the form for committing or discarding the plan.
fn commit_form(api: &ApiState, plan: &Result<Option<Plan>, String>) -> Markup {
    let committable = match plan {
        Ok(Some(plan)) if !plan.changes.is_empty() => Some(plan),
        Ok(_) => return html! {},
        Err(_) => None,
    };
    html! {
        form id="decide" class="line" action="/console/changes" method="post" {
            (token_field(api))
            input type="hidden" name="shown" value=(plan_id(plan));
            @if let Some(plan) = committable {
                @if !plan.give_up.is_empty() {
                    label { "Nodes to give up, by name " input name="give_up" required autocomplete="off" autocapitalize="none"; }
                }
                @if deleted_copies(plan).is_some() { (confirm::prompt_field("Type the new number of replicas to confirm")) }
                button class=(if plan.dangers.is_empty() { "strong" } else { "danger" }) name="action" value="commit" {
                    "Commit ring " (plan.version().0)
                }
            }
            button name="action" value="discard" formnovalidate { "Discard staged changes" }
            span class="quiet" { "If the plan has changed in the meantime, nothing is committed or discarded." }
        }
    }
}

fn stage_form(api: &ApiState, cluster: &ClusterStatus) -> Markup {
    // A node that was declared dead during a change stays in the ring until the next commit.
    let is_in_ring =
        |id: &NodeId| cluster.ring.as_ref().is_some_and(|ring| ring.members.contains_key(id));
    let may_change =
        |member: &&MemberStatus| member.state != MemberState::Removed || is_in_ring(&member.id);
    let members = || cluster.members.iter().filter(may_change);
    let joining = cluster.members.iter().filter(|member| member.state == MemberState::Joining);
    html! {
        section class="panel" {
            h2 { "Stage a change" }
            form class="grid" action="/console/changes" method="post" {
                label for="node" { "Node" }
                select id="node" name="node" {
                    @for member in members() { option value=(member.id) { (member.name) " (" (state_name(member.state)) ")" } }
                }
                label for="kind" { "Change" }
                select id="kind" name="kind" {
                    option value="weight" { "gets a new weight" }
                    option value="zone" { "moves to another zone" }
                    option value="leave" { "hands over and leaves" }
                    option value="replace" { "is replaced by another node" }
                    option value="remove-dead" { "is permanently dead" }
                    option value="join" { "joins" }
                    option value="replicas" { "whole ring: new number of replicas" }
                    option value="rebalance" { "whole ring: rebalance" }
                }
                label for="weight" { "Weight" }
                input id="weight" name="weight" type="number" min="1" max="10000" placeholder="for weight and join";
                label for="zone" { "Zone" }
                input id="zone" name="zone" placeholder="for zone and join" autocapitalize="none";
                label for="replicas" { "Replicas" }
                input id="replicas" name="replicas" type="number" min="1" max=(MAX_REPLICAS) placeholder="for the number of replicas";
                label for="with" { "Replaced by" }
                select id="with" name="with" {
                    option value="" { "–" }
                    @for member in joining { option value=(member.id) { (member.name) } }
                }
                span {}
                div { (token_field(api)) button name="action" value="stage" { "Stage" } }
            }
        }
    }
}
