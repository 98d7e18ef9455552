//! Handles the forms of the page of changes. Staging, committing and discarding work as through the
//! API and need the same rights.

use axum::extract::Request;
use serde_json::{Map, Value, json};
use stator_core::access::Permission;
use stator_core::membership::admin::{AdminRequest, AdminResponse};
use stator_core::ring::RingVersion;

use super::super::form::Form;
use super::super::page::Page;
use super::super::{check_token, layout, sent};
use super::Asked;
use crate::access::Needs;
use crate::http::cluster::change;
use crate::http::front::Front;
use crate::http::peer;
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::ADMIN_TIMEOUT;

/// `POST /console/changes`.
pub(in super::super) async fn posted(front: &Front, request: Request) -> Answer {
    let (form, _held) = sent(front, request).await?;
    match carried_out(front, &form).await {
        Ok(done) => Ok(layout::see_other(&format!("/console/changes?done={done}"))),
        Err(problem) => Ok(layout::trouble(front, &Page::Changes(Asked::read(&form)), &problem)),
    }
}

async fn carried_out(front: &Front, form: &Form) -> Result<&'static str, Problem> {
    may_administer(front, form)?;
    match form.get("action") {
        Some("stage") => stage(front, form).await,
        Some("commit") => commit(front, form).await,
        Some("discard") => match front.administer(AdminRequest::Discard, ADMIN_TIMEOUT).await? {
            AdminResponse::Discarded => Ok("discarded"),
            _ => Err(Problem::mismatched(Intent::Write)),
        },
        _ => {
            let detail = "the form has no valid action: stage, commit or discard";
            Err(Problem::new(kind::BODY_MALFORMED, detail))
        }
    }
}

fn may_administer(front: &Front, form: &Form) -> Result<(), Problem> {
    // With users, their rights decide.
    let needs = Needs::Cluster(Permission::Cluster);
    front.client.may(needs).map_err(|denied| Problem::from(&denied))?;
    check_token(front, form)
}

async fn stage(front: &Front, form: &Form) -> Result<&'static str, Problem> {
    let known = peer::cluster(front).await?;
    let mut answer = "staged";
    for request in change::read(&document(form)?, &known)? {
        match front.administer(request, ADMIN_TIMEOUT).await? {
            AdminResponse::Staged => {}
            AdminResponse::DeclaredDead { .. } => answer = "dead",
            _ => return Err(Problem::mismatched(Intent::Write)),
        }
    }
    Ok(answer)
}

/// The change as the API expects it, with only those fields of the form that its kind uses.
fn document(form: &Form) -> Result<Map<String, Value>, Problem> {
    let kind = form.get("kind").unwrap_or_default();
    let mut document = Map::from_iter([("kind".to_owned(), json!(kind))]);
    if !matches!(kind, "replicas" | "rebalance") {
        document.insert("node".to_owned(), json!(form.get("node").unwrap_or_default()));
    }
    for (name, of) in [("weight", &["weight", "join"][..]), ("replicas", &["replicas"])] {
        if of.contains(&kind)
            && let Some(number) = form.number(name)?
        {
            document.insert(name.to_owned(), json!(number));
        }
    }
    for (name, of) in [("zone", &["zone", "join"][..]), ("with", &["replace"])] {
        if let Some(text) = form.get(name).filter(|_| of.contains(&kind)) {
            document.insert(name.to_owned(), json!(text));
        }
    }
    Ok(document)
}

async fn commit(front: &Front, form: &Form) -> Result<&'static str, Problem> {
    let Some(version) = form.number("version")? else {
        let detail = "a commit requires the version of the plan";
        return Err(Problem::new(kind::BODY_MALFORMED, detail));
    };
    let named = form.get("give_up").unwrap_or_default().split([',', ' ']);
    let give_up = named.filter(|name| !name.is_empty()).map(str::to_owned).collect();
    let version = RingVersion(version.into());
    let request = match form.get("digest").and_then(|digest| digest.parse().ok()) {
        Some(digest) => AdminRequest::CommitReviewed { version, digest, give_up },
        None => AdminRequest::Commit { version, give_up },
    };
    match front.administer(request, ADMIN_TIMEOUT).await? {
        AdminResponse::Committed(_) => Ok("committed"),
        AdminResponse::DeclaredDead { .. } => Ok("dead"),
        _ => Err(Problem::mismatched(Intent::Write)),
    }
}
