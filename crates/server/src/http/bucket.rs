//! Routes for reading and setting bucket properties, dropping buckets and making Redis databases strong.

pub(super) mod list;
pub(super) mod properties;

use std::time::Duration;

use axum::extract::Request;
use axum::response::IntoResponse;
use http::{Method, StatusCode};
use stator_core::access::{Denied, Limits, Permission};
use stator_core::bucket::BucketProperties;
use stator_core::lifecycle::Databases;
use stator_core::membership::admin::{AdminError, AdminRequest, AdminResponse};
use stator_core::object::BucketName;
use tokio::time::{Instant, sleep};

use self::properties::PropertyChanges;
use crate::access::Resource;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::path::{self, CONFIRM, Target};
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::{ADMIN_TIMEOUT, QueryParams};
use crate::http::{body, json};

/// How long a change is retried while no majority is reachable.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between attempts to reach a majority.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) const DROP_PARAMS: &[&str] = &[CONFIRM, "timeout"];
pub(super) const CONVERSION_PARAMS: &[&str] = &["database", "timeout"];

/// `/v1/buckets/{bucket}`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    let target = Target::from_request(&request);
    let raw = target.path_after("/v1/buckets/");
    if raw.contains(&b'/') {
        let detail = "a bucket name ends at the first slash: use /v1/buckets/BUCKET, and write a \
                      slash in the name as %2F";
        return Err(Problem::new(kind::NO_SUCH_PATH, detail));
    }
    let bucket = path::bucket(raw)?;
    match *request.method() {
        Method::GET | Method::HEAD => read(api, bucket, target).await,
        Method::PUT => set(api, bucket, request).await,
        Method::DELETE => drop_bucket(&api, bucket, target).await,
        _ => Err(Problem::method_not_allowed(request.method(), "GET, HEAD, PUT, DELETE")),
    }
}

/// Drops a bucket. The name must be repeated in `confirm`, so that a mistyped URL can't delete data.
async fn drop_bucket(api: &ApiState, bucket: BucketName, target: Target<'_>) -> HandlerResult {
    let params = QueryParams::parse(target.query, DROP_PARAMS)?;
    let allowed = api.backend.authorize_admin(&AdminRequest::DropBucket(bucket.clone()));
    allowed.map_err(|denied| Problem::from(&denied))?;
    if path::query_bytes(target.query, CONFIRM)?.as_ref() != Some(bucket.as_bytes()) {
        let name = path::encode_bucket(bucket.as_bytes());
        let detail = format!(
            "this would delete {name} with all its objects, for good: add ?confirm={name} to do so"
        );
        return Err(Problem::new(kind::UNCONFIRMED, detail));
    }
    with_majority(api, AdminRequest::DropBucket(bucket), params.timeout(ADMIN_TIMEOUT)?).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// `POST /v1/cluster/make-strong`.
pub(super) async fn make_strong(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    let params = QueryParams::parse(Target::from_request(&request).query, CONVERSION_PARAMS)?;
    let Some(database) = params.number("database", 0..=u64::from(Databases::COUNT - 1))? else {
        return Err(Problem::new(
            kind::QUERY_INVALID,
            "name the Redis database, as in ?database=0",
        ));
    };
    api.administer(AdminRequest::MakeStrong(database as u8), params.timeout(ADMIN_TIMEOUT)?)
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn read(api: SharedApi, bucket: BucketName, target: Target<'_>) -> HandlerResult {
    let params = QueryParams::parse(target.query, &["timeout"])?;
    let timeout = params.timeout(ADMIN_TIMEOUT)?;
    let response = api.administer(AdminRequest::Bucket(bucket.clone()), timeout).await?;
    let AdminResponse::Bucket { properties, fact } = response else {
        return Err(Problem::unexpected_response(Intent::Read));
    };
    let document = describe(&api, &bucket, &properties, fact.is_some());
    Ok(json::response(StatusCode::OK, &document))
}

/// Updates the properties in the request body and leaves the others unchanged.
async fn set(api: SharedApi, bucket: BucketName, request: Request) -> HandlerResult {
    let params = QueryParams::parse(Target::from_request(&request).query, &["timeout"])?;
    let timeout = params.timeout(ADMIN_TIMEOUT)?;
    let (parts, mut content) = request.into_parts();
    let document = body::read_json(&api, &parts.headers, &mut content).await?;
    api.check_arrival()?;
    let changes = PropertyChanges::parse(&document)?;

    let response = api.administer(AdminRequest::Bucket(bucket.clone()), timeout).await?;
    let AdminResponse::Bucket { properties: current, fact } = response else {
        return Err(Problem::unexpected_response(Intent::Write));
    };
    let mutable = changes.apply(&current, fact.as_ref())?;
    if fact.is_none() {
        authorize_create(&api, &bucket).map_err(|denied| Problem::from(&denied))?;
    }
    let request = AdminRequest::SetBucket {
        bucket: bucket.clone(),
        n: changes.n,
        conflicts: changes.conflicts,
        mutable,
        changed: changes.changed(),
    };
    let AdminResponse::BucketSet(props) = with_majority(&api, request, timeout).await? else {
        return Err(Problem::unexpected_response(Intent::Write));
    };
    let current_limits = api.backend.view().access.bucket_limits(&bucket);
    let limits = changes.apply_limits(current_limits.unwrap_or_default());
    // A client may send back a whole document. Its unset limits need no record, which every request would then check.
    let is_unlimited = current_limits.is_none() && limits == Limits::default();
    if !changes.limits.is_empty() && !is_unlimited {
        let request = AdminRequest::LimitBucket { bucket: bucket.clone(), changes: changes.limits };
        api.administer(request, timeout).await?;
    }
    let document = stator_status::bucket::document(
        &bucket,
        &props,
        limits,
        &api.backend.view().lifecycles,
        true,
    );
    Ok(json::response(StatusCode::OK, &document))
}

/// Checks that the client may create `bucket`. Operators may exceed the bucket limit, so that one team's
/// mistake doesn't lock out other teams.
fn authorize_create(api: &ApiState, bucket: &BucketName) -> Result<(), Denied> {
    api.backend.authorize(&[Permission::Admin], Resource::AllKeys(bucket))?;
    if api.backend.allows(&[Permission::Cluster], Resource::Cluster) {
        return Ok(());
    }
    api.unguarded.admit_bucket(bucket)
}

fn describe(
    api: &ApiState,
    bucket: &BucketName,
    props: &BucketProperties,
    exists: bool,
) -> stator_status::bucket::Document {
    stator_status::bucket::document(
        bucket,
        props,
        api.backend.view().access.bucket_limits(bucket).unwrap_or_default(),
        &api.backend.view().lifecycles,
        exists,
    )
}

/// Sends a request that needs a majority. Retries briefly, since members may only be paused.
pub(super) async fn with_majority(
    api: &ApiState,
    request: AdminRequest,
    timeout: Duration,
) -> Result<AdminResponse, Problem> {
    if let AdminRequest::SetBucket { bucket, .. } | AdminRequest::DropBucket(bucket) = &request {
        api.check_not_replaced(bucket)?;
    }
    let deadline = Instant::now() + MAJORITY_TIMEOUT.min(timeout);
    loop {
        match api.backend.admin(request.clone(), timeout).await {
            Err(AdminError::NoMajority { .. }) if Instant::now() < deadline => {
                sleep(RETRY_INTERVAL).await;
            }
            reply => return reply.map_err(|error| Problem::from_admin(&error)),
        }
    }
}
