//! Handles the forms of the ring changes page. Staging, committing and discarding behave as in the API and
//! require the same permissions.

use axum::extract::Request;
use maud::html;
use serde_json::{Map, Value, json};
use stator_core::access::Permission;
use stator_core::membership::admin::{
    AdminError, AdminRequest, AdminResponse, ClusterStatus, MemberState, MemberStatus, PlanDigest,
};
use stator_core::ring::{Plan, StagedChange};

use super::super::confirm::{self, NextStep, OUTDATED, Question};
use super::super::form::Form;
use super::super::page::Page;
use super::super::{check_token, read_form};
use super::{ChangesParams, deleted_copies, fetch_plan, plan_id};
use crate::access::Requirement;
use crate::http::api_state::ApiState;
use crate::http::cluster::{change, refills};
use crate::http::peer;
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::ADMIN_TIMEOUT;

/// `POST /console/changes`.
pub(in super::super) async fn handle_post(api: &ApiState, request: Request) -> HandlerResult {
    let (form, _reservation) = read_form(api, request).await?;
    let page = Page::Changes(ChangesParams::parse(&form));
    Ok(confirm::respond(api, &page, execute(api, &form).await))
}

async fn execute(api: &ApiState, form: &Form) -> Result<NextStep, Problem> {
    authorize(api, form)?;
    match form.get("action") {
        Some("stage") => stage(api, form).await,
        Some("commit") => commit(api, form).await.map(done),
        Some("discard") => discard(api, form).await.map(done),
        _ => {
            let detail = "the form has no valid action: stage, commit or discard";
            Err(Problem::new(kind::BODY_MALFORMED, detail))
        }
    }
}

fn done(outcome: &str) -> NextStep {
    NextStep::Done(format!("/console/changes?done={outcome}"))
}

fn authorize(api: &ApiState, form: &Form) -> Result<(), Problem> {
    // If users exist, their permissions apply instead of the token.
    let requirement = Requirement::Cluster(Permission::Cluster);
    api.backend.require(requirement).map_err(|denied| Problem::from(&denied))?;
    check_token(api, form)
}

async fn stage(api: &ApiState, form: &Form) -> Result<NextStep, Problem> {
    let cluster = peer::cluster(api).await?;
    let mut outcome = "staged";
    for request in change::parse(&document(form)?, &cluster)? {
        if let Some(member) = dies_at_once(&request, &cluster)
            && !confirm::has_typed(form, &member.name)?
        {
            return Ok(ask_to_declare_dead(member, form).into());
        }
        match refills::stage(api, request, ADMIN_TIMEOUT).await? {
            AdminResponse::Staged => {}
            AdminResponse::DeclaredDead { .. } => outcome = "dead",
            _ => return Err(Problem::unexpected_response(Intent::Write)),
        }
    }
    Ok(done(outcome))
}

/// The node that a request declares dead without a commit, since the ring in use has already removed it.
fn dies_at_once<'a>(
    request: &AdminRequest,
    cluster: &'a ClusterStatus,
) -> Option<&'a MemberStatus> {
    let AdminRequest::Stage { node, change: StagedChange::RemoveDead } = request else {
        return None;
    };
    let member = cluster.members.iter().find(|member| member.id == *node)?;
    let is_in_ring = cluster.ring.as_ref()?.members.contains_key(node);
    (!is_in_ring && member.state != MemberState::Joining).then_some(member)
}

fn ask_to_declare_dead(member: &MemberStatus, form: &Form) -> Question {
    let name = &member.name;
    Question {
        title: format!("Declare {name} dead now?"),
        extent: html! {
            p { (name) " is already leaving the ring, so this is not staged: it takes effect at once." }
            p {
                "The change in progress stops waiting for it, and it is shut out for good. Writes that only "
                (name) " has are not handed over. If it can be started again, do that instead."
            }
        },
        form: form.clone(),
        prompt: Some("Type its name to confirm"),
        is_administrative: true,
        button: format!("Declare {name} dead"),
        cancel_url: "/console/changes".to_owned(),
    }
}

/// Converts the form to the API's JSON, keeping only the fields that apply to the kind of change.
fn document(form: &Form) -> Result<Map<String, Value>, Problem> {
    let kind = form.get("kind").unwrap_or_default();
    let mut document = Map::from_iter([("kind".to_owned(), json!(kind))]);
    if !matches!(kind, "replicas" | "rebalance") {
        document.insert("node".to_owned(), json!(form.get("node").unwrap_or_default()));
    }
    for (name, kinds) in [("weight", &["weight", "join"][..]), ("replicas", &["replicas"])] {
        if kinds.contains(&kind)
            && let Some(number) = form.number(name)?
        {
            document.insert(name.to_owned(), json!(number));
        }
    }
    for (name, kinds) in [("zone", &["zone", "join"][..]), ("with", &["replace"])] {
        if let Some(text) = form.get(name).filter(|_| kinds.contains(&kind)) {
            document.insert(name.to_owned(), json!(text));
        }
    }
    Ok(document)
}

/// Returns the plan, unless the form's page showed another one.
async fn reviewed_plan(api: &ApiState, form: &Form) -> Result<Option<Plan>, Problem> {
    let plan = fetch_plan(api).await;
    if form.get("shown") != Some(&plan_id(&plan)) {
        let detail = "the plan is no longer the one that the page showed, so nothing was changed: \
                      check it again";
        return Err(Problem::new(OUTDATED, detail));
    }
    // Changes that can't be planned can still be discarded.
    Ok(plan.ok().flatten())
}

async fn discard(api: &ApiState, form: &Form) -> Result<&'static str, Problem> {
    reviewed_plan(api, form).await?;
    match api.administer(AdminRequest::Discard, ADMIN_TIMEOUT).await? {
        AdminResponse::Discarded => Ok("discarded"),
        _ => Err(Problem::unexpected_response(Intent::Write)),
    }
}

async fn commit(api: &ApiState, form: &Form) -> Result<&'static str, Problem> {
    let plan = reviewed_plan(api, form).await?;
    let plan = plan.ok_or_else(|| Problem::from_admin(&AdminError::NothingStaged))?;
    if deleted_copies(&plan).is_some()
        && !confirm::has_typed(form, &plan.ring.replicas.to_string())?
    {
        let detail = "this plan deletes copies, so nothing was changed: type the new number of replicas to confirm";
        return Err(Problem::new(kind::UNCONFIRMED, detail));
    }
    let names = form.get("give_up").unwrap_or_default().split([',', ' ']);
    let give_up = names.filter(|name| !name.is_empty()).map(str::to_owned).collect();
    refills::check_commit(api, &give_up).await?;
    let digest = PlanDigest::from_plan(&plan);
    let request = AdminRequest::CommitReviewed { version: plan.version(), digest, give_up };
    crate::http::cluster::space::check(api).await?;
    match api.administer(request, ADMIN_TIMEOUT).await? {
        AdminResponse::Committed(_) => Ok("committed"),
        AdminResponse::DeclaredDead { .. } => Ok("dead"),
        _ => Err(Problem::unexpected_response(Intent::Write)),
    }
}
