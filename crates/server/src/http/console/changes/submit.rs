//! Handles the forms of the ring changes page. Staging, committing and discarding behave as in the API and
//! require the same permissions.

use axum::extract::Request;
use serde_json::{Map, Value, json};
use stator_core::access::Permission;
use stator_core::membership::admin::{AdminRequest, AdminResponse};
use stator_core::ring::RingVersion;

use super::super::form::Form;
use super::super::page::Page;
use super::super::{check_token, layout, read_form};
use super::ChangesParams;
use crate::access::Requirement;
use crate::http::api_state::ApiState;
use crate::http::cluster::{change, refills};
use crate::http::peer;
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::ADMIN_TIMEOUT;

/// `POST /console/changes`.
pub(in super::super) async fn handle_post(api: &ApiState, request: Request) -> HandlerResult {
    let (form, _reservation) = read_form(api, request).await?;
    match execute(api, &form).await {
        Ok(outcome) => Ok(layout::see_other(&format!("/console/changes?done={outcome}"))),
        Err(problem) => {
            Ok(layout::error_page(api, &Page::Changes(ChangesParams::parse(&form)), &problem))
        }
    }
}

async fn execute(api: &ApiState, form: &Form) -> Result<&'static str, Problem> {
    authorize(api, form)?;
    match form.get("action") {
        Some("stage") => stage(api, form).await,
        Some("commit") => commit(api, form).await,
        Some("discard") => match api.administer(AdminRequest::Discard, ADMIN_TIMEOUT).await? {
            AdminResponse::Discarded => Ok("discarded"),
            _ => Err(Problem::unexpected_response(Intent::Write)),
        },
        _ => {
            let detail = "the form has no valid action: stage, commit or discard";
            Err(Problem::new(kind::BODY_MALFORMED, detail))
        }
    }
}

fn authorize(api: &ApiState, form: &Form) -> Result<(), Problem> {
    // If users exist, their permissions apply instead of the token.
    let requirement = Requirement::Cluster(Permission::Cluster);
    api.backend.require(requirement).map_err(|denied| Problem::from(&denied))?;
    check_token(api, form)
}

async fn stage(api: &ApiState, form: &Form) -> Result<&'static str, Problem> {
    let cluster = peer::cluster(api).await?;
    let mut outcome = "staged";
    for request in change::parse(&document(form)?, &cluster)? {
        match refills::stage(api, request, ADMIN_TIMEOUT).await? {
            AdminResponse::Staged => {}
            AdminResponse::DeclaredDead { .. } => outcome = "dead",
            _ => return Err(Problem::unexpected_response(Intent::Write)),
        }
    }
    Ok(outcome)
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

async fn commit(api: &ApiState, form: &Form) -> Result<&'static str, Problem> {
    let Some(version) = form.number("version")? else {
        let detail = "a commit requires the version of the plan";
        return Err(Problem::new(kind::BODY_MALFORMED, detail));
    };
    let names = form.get("give_up").unwrap_or_default().split([',', ' ']);
    let give_up = names.filter(|name| !name.is_empty()).map(str::to_owned).collect();
    let version = RingVersion(version.into());
    refills::check_commit(api, &give_up).await?;
    let request = match form.get("digest").and_then(|digest| digest.parse().ok()) {
        Some(digest) => AdminRequest::CommitReviewed { version, digest, give_up },
        None => AdminRequest::Commit { version, give_up },
    };
    crate::http::cluster::space::check(api).await?;
    match api.administer(request, ADMIN_TIMEOUT).await? {
        AdminResponse::Committed(_) => Ok("committed"),
        AdminResponse::DeclaredDead { .. } => Ok("dead"),
        _ => Err(Problem::unexpected_response(Intent::Write)),
    }
}
