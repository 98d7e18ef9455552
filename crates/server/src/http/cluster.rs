//! Routes for cluster membership and staged ring changes. The ring only changes when an operator explicitly
//! commits (the paper, 4.8.1).

pub(super) mod change;
pub(super) mod members;
pub(super) mod plan;
pub(super) mod refills;
pub(super) mod space;
pub(super) mod status;

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::{Method, StatusCode};
use serde::Serialize;
use serde_json::{Map, Value, json};
use stator_client::{CancellationDocument, Detail};
use stator_core::membership::admin::{
    AdminError, AdminRequest, AdminResponse, ClusterStatus, PlanDigest,
};
use stator_core::ring::RingVersion;
use stator_core::ring::view::View;
use stator_status::availability;
use stator_status::cluster::LocalStatus;
use tokio::time::{Instant, sleep};

use crate::http::api_state::{ApiState, SharedApi};
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::{ADMIN_TIMEOUT, QueryParams};
use crate::http::{body, json, node};

/// How long a commit waits for a joining node's version, which may arrive after its request to join.
const VERSION_TIMEOUT: Duration = Duration::from_secs(8);
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `GET /v1/cluster`.
pub(super) async fn status(api: SharedApi, request: Request) -> HandlerResult {
    require_method(&request, &[Method::GET, Method::HEAD], "GET, HEAD")?;
    let params = QueryParams::parse(
        Target::from_request(&request).query,
        &["timeout", "availability", "reports"],
    )?;
    let cluster = cluster_status(&api, params.timeout(ADMIN_TIMEOUT)?, Intent::Read).await?;
    let view = api.backend.view();
    let local = LocalStatus::new(&view, &api.backend.inspect().await.total);
    let mut document = status::Document::new(&cluster, &local, &view);
    if params.flag("availability")? {
        let reports = node::survey(&api, &cluster, Detail::Sums).await;
        let members: Vec<_> =
            cluster.members.iter().zip(reports.iter().map(Option::as_ref)).collect();
        document.availability = availability::document(&api.backend.view(), &members);
    }
    if params.flag("reports")? {
        document.reports = Some(node::survey(&api, &cluster, Detail::Partitions).await);
    }
    Ok(json::response(StatusCode::OK, &document))
}

/// `GET /v1/cluster/plan`.
pub(super) async fn plan(api: SharedApi, request: Request) -> HandlerResult {
    require_method(&request, &[Method::GET, Method::HEAD], "GET, HEAD")?;
    let timeout = parse_timeout(&request)?;
    let AdminResponse::Plan(mut plan) = api.administer(AdminRequest::Plan, timeout).await? else {
        return Err(Problem::unexpected_response(Intent::Read));
    };
    let (view, shards) = (api.backend.view(), api.backend.inspect().await.total);
    let local = LocalStatus::new(&view, &shards);
    plan.warnings.extend(space::warnings(&api, &plan).await?);
    refills::add_danger(&api, &mut plan).await?;
    let document = plan::document(&plan, &view, local.replica_bytes, shards.budget);
    Ok(json::response(StatusCode::OK, &document))
}

/// `POST /v1/cluster/stage` with one change, or with several as `{"changes": […]}`. All are parsed
/// before any is staged.
pub(super) async fn stage(api: SharedApi, request: Request) -> HandlerResult {
    require_method(&request, &[Method::POST], "POST")?;
    let timeout = parse_timeout(&request)?;
    let document = read_body(&api, request).await?;
    let cluster = cluster_status(&api, timeout, Intent::Write).await?;
    let changes = change::parse(&document, &cluster)?;
    for (staged, request) in changes.iter().cloned().enumerate() {
        let response = refills::stage(&api, request, timeout).await;
        match response.map_err(|problem| problem.with_member("staged", json!(staged)))? {
            AdminResponse::Staged | AdminResponse::DeclaredDead { .. } => {}
            _ => return Err(Problem::unexpected_response(Intent::Write)),
        }
    }
    Ok(json::response(StatusCode::OK, &Staged { staged: changes.len() }))
}

/// `POST /v1/cluster/commit` with the plan's version as `{"version": V}`. An optional `"digest"` ensures that
/// only the reviewed plan is committed. If the plan loses data, `"give_up"` must name the nodes whose data is
/// lost.
pub(super) async fn commit(api: SharedApi, request: Request) -> HandlerResult {
    require_method(&request, &[Method::POST], "POST")?;
    let timeout = parse_timeout(&request)?;
    let document = read_body(&api, request).await?;
    let known_fields = ["version", "digest", "give_up", "ignore_space"];
    let unknown_field = document.keys().find(|name| !known_fields.contains(&name.as_str()));
    let version = document.get("version").and_then(Value::as_u64);
    let (None, Some(version)) = (unknown_field, version) else {
        let detail = "a commit requires the version of the plan, such as {\"version\": 2}: `GET \
                      /v1/cluster/plan` shows it. The only other members are digest, from the same \
                      plan; give_up, a list of nodes; and ignore_space, true or false";
        return Err(Problem::new(kind::BODY_MALFORMED, detail));
    };
    let give_up = change::parse_give_up(&document)?;
    refills::check_commit(&api, &give_up).await?;
    let version = RingVersion(version);
    let request = match parse_digest(&document)? {
        Some(digest) => AdminRequest::CommitReviewed { version, digest, give_up },
        None => AdminRequest::Commit { version, give_up },
    };
    if document.get("ignore_space") != Some(&Value::Bool(true)) {
        space::check(&api).await?;
    }
    let document = commit_response(api.administer(request, timeout).await?)?;
    Ok(json::response(StatusCode::ACCEPTED, &document))
}

/// Parses the optional digest of the plan that the operator reviewed.
fn parse_digest(document: &Map<String, Value>) -> Result<Option<PlanDigest>, Problem> {
    let Some(digest) = document.get("digest") else { return Ok(None) };
    let digest = digest.as_str().and_then(|digest| digest.parse().ok());
    digest.map(Some).ok_or_else(|| {
        let detail = "digest must be written as the plan shows it, such as \"5f0c2e91\"";
        Problem::new(kind::BODY_MALFORMED, detail)
    })
}

/// The number of changes that were staged.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = ChangesStaged))]
pub(super) struct Staged {
    staged: usize,
}

/// The result of a commit.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub(super) enum Committed {
    /// A new ring was chosen.
    Ring {
        ring_version: u64,
        /// The number of its members.
        members: usize,
    },
    /// Members were declared dead. Nothing else was committed yet.
    Dead {
        /// Their names.
        declared_dead: Vec<String>,
    },
}

/// Builds the response to a commit. A commit that declares nodes dead does nothing else: the plan waits until
/// the ring change in progress has settled.
fn commit_response(response: AdminResponse) -> Result<Committed, Problem> {
    match response {
        AdminResponse::Committed(ring) => {
            Ok(Committed::Ring { ring_version: ring.version.0, members: ring.members.len() })
        }
        AdminResponse::DeclaredDead { names } => Ok(Committed::Dead { declared_dead: names }),
        _ => Err(Problem::unexpected_response(Intent::Write)),
    }
}

/// `POST /v1/cluster/recover`. Requires `{"force": true}`, and `"give_up"` if the survivors still need a refill.
pub(super) async fn recover(api: SharedApi, request: Request) -> HandlerResult {
    require_method(&request, &[Method::POST], "POST")?;
    let timeout = parse_timeout(&request)?;
    let document = read_body(&api, request).await?;
    let has_unknown_field = document.keys().any(|name| name != "force" && name != "give_up");
    if has_unknown_field || document.get("force") != Some(&Value::Bool(true)) {
        let detail = "this removes a majority of the members from the ring: data that only they \
                      have is lost, and if they are still running, there will be two clusters; \
                      send {\"force\": true} if they are gone for good";
        return Err(Problem::new(kind::BODY_MALFORMED, detail));
    }
    let request = refills::check_recovery(&api, &change::parse_give_up(&document)?).await?;
    let document = commit_response(api.administer(request, timeout).await?)?;
    Ok(json::response(StatusCode::ACCEPTED, &document))
}

/// `POST /v1/cluster/cancel`.
pub(super) async fn cancel(api: SharedApi, request: Request) -> HandlerResult {
    require_method(&request, &[Method::POST], "POST")?;
    let (timeout, version) = (parse_timeout(&request)?, api.backend.view().ring_version());
    let AdminResponse::Cancelling(status) =
        api.administer(AdminRequest::Cancel(version), timeout).await?
    else {
        return Err(Problem::unexpected_response(Intent::Write));
    };
    let mut document = CancellationDocument::default();
    document.version = version.0;
    document.finishing = status.finishing as u64;
    document.returning = status.returning as u64;
    document.waits_for = status.waits_for;
    Ok(json::response(StatusCode::ACCEPTED, &document))
}

/// `POST /v1/cluster/discard`.
pub(super) async fn discard(api: SharedApi, request: Request) -> HandlerResult {
    require_method(&request, &[Method::POST], "POST")?;
    let timeout = parse_timeout(&request)?;
    let AdminResponse::Discarded = api.administer(AdminRequest::Discard, timeout).await? else {
        return Err(Problem::unexpected_response(Intent::Write));
    };
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    Ok(response)
}

impl ApiState {
    /// Sends an admin request to the membership thread.
    pub(super) async fn administer(
        &self,
        request: AdminRequest,
        timeout: Duration,
    ) -> Result<AdminResponse, Problem> {
        let is_commit =
            matches!(request, AdminRequest::Commit { .. } | AdminRequest::CommitReviewed { .. });
        let deadline = Instant::now() + VERSION_TIMEOUT.min(timeout);
        loop {
            match self.backend.admin(request.clone(), timeout).await {
                Err(AdminError::VersionUnknown { .. })
                    if is_commit && Instant::now() < deadline =>
                {
                    sleep(VERSION_POLL_INTERVAL).await;
                }
                reply => return reply.map_err(|error| to_problem(&error, &self.backend.view())),
            }
        }
    }
}

/// Converts an admin error to a problem. For a stale version, includes the current plan.
fn to_problem(error: &AdminError, view: &View) -> Problem {
    let problem = Problem::from_admin(error);
    let AdminError::StaleVersion { current, .. } = error else { return problem };
    problem
        .with_member("version", json!(current.version().0))
        .with_member("digest", json!(PlanDigest::from_plan(current).to_string()))
        .with_member("changes", json!(plan::changes(current, view)))
}

async fn cluster_status(
    api: &ApiState,
    timeout: Duration,
    intent: Intent,
) -> Result<ClusterStatus, Problem> {
    match api.administer(AdminRequest::Status, timeout).await? {
        AdminResponse::Status(status) => Ok(status),
        _ => Err(Problem::unexpected_response(intent)),
    }
}

fn require_method(
    request: &Request,
    methods: &[Method],
    allowed: &'static str,
) -> Result<(), Problem> {
    if methods.contains(request.method()) {
        return Ok(());
    }
    Err(Problem::method_not_allowed(request.method(), allowed))
}

fn parse_timeout(request: &Request) -> Result<Duration, Problem> {
    QueryParams::parse(Target::from_request(request).query, &["timeout"])?.timeout(ADMIN_TIMEOUT)
}

async fn read_body(api: &ApiState, request: Request) -> Result<Map<String, Value>, Problem> {
    let (parts, mut content) = request.into_parts();
    body::read_json(api, &parts.headers, &mut content).await
}
