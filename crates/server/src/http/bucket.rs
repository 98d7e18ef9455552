//! Reads and sets the properties of a bucket, drops it, and makes a Redis database strong.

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

use self::properties::Changes;
use crate::access::On;
use crate::http::front::{Front, Shared};
use crate::http::path::{self, CONFIRM, Target};
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::{ADMIN_TIMEOUT, QueryParams};
use crate::http::{body, json};

/// How long, and how often, a change waits for a majority of the members.
const PATIENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

pub(super) const DROP_PARAMS: &[&str] = &[CONFIRM, "timeout"];
pub(super) const CONVERSION_PARAMS: &[&str] = &["database", "timeout"];

/// `/v1/buckets/{bucket}`.
pub(super) async fn answer(front: Shared, request: Request) -> Answer {
    let target = Target::of(&request);
    let raw = target.behind("/v1/buckets/");
    if raw.contains(&b'/') {
        let detail = "a bucket name ends at the first slash: use /v1/buckets/BUCKET, and write a \
                      slash in the name as %2F";
        return Err(Problem::new(kind::NO_SUCH_PATH, detail));
    }
    let bucket = path::bucket(raw)?;
    match *request.method() {
        Method::GET | Method::HEAD => read(front, bucket, target).await,
        Method::PUT => set(front, bucket, request).await,
        Method::DELETE => drop_bucket(&front, bucket, target).await,
        _ => Err(Problem::method_not_allowed(request.method(), "GET, HEAD, PUT, DELETE")),
    }
}

/// The name must be given twice, so that a mistyped URL deletes nothing.
async fn drop_bucket(front: &Front, bucket: BucketName, target: Target<'_>) -> Answer {
    let params = QueryParams::parse(target.query, DROP_PARAMS)?;
    let allowed = front.client.may_administer(&AdminRequest::DropBucket(bucket.clone()));
    allowed.map_err(|denied| Problem::from(&denied))?;
    if path::bytes_in(target.query, CONFIRM)?.as_ref() != Some(bucket.as_bytes()) {
        let name = path::shown_bucket(bucket.as_bytes());
        let detail = format!(
            "this would delete {name} with all its objects, for good: add ?confirm={name} to do so"
        );
        return Err(Problem::new(kind::UNCONFIRMED, detail));
    }
    with_majority(front, AdminRequest::DropBucket(bucket), params.timeout(ADMIN_TIMEOUT)?).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// `POST /v1/cluster/make-strong`.
pub(super) async fn make_strong(front: Shared, request: Request) -> Answer {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    let params = QueryParams::parse(Target::of(&request).query, CONVERSION_PARAMS)?;
    let Some(database) = params.number("database", 0..=u64::from(Databases::COUNT - 1))? else {
        return Err(Problem::new(
            kind::QUERY_INVALID,
            "name the Redis database, as in ?database=0",
        ));
    };
    front
        .administer(AdminRequest::MakeStrong(database as u8), params.timeout(ADMIN_TIMEOUT)?)
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn read(front: Shared, bucket: BucketName, target: Target<'_>) -> Answer {
    let params = QueryParams::parse(target.query, &["timeout"])?;
    let timeout = params.timeout(ADMIN_TIMEOUT)?;
    let done = front.administer(AdminRequest::Bucket(bucket.clone()), timeout).await?;
    let AdminResponse::Bucket { properties, fact } = done else {
        return Err(Problem::mismatched(Intent::Read));
    };
    let document = describe(&front, &bucket, &properties, fact.is_some());
    Ok(json::response(StatusCode::OK, &document))
}

/// Changes the properties that the document names. All others stay as they are.
async fn set(front: Shared, bucket: BucketName, request: Request) -> Answer {
    let params = QueryParams::parse(Target::of(&request).query, &["timeout"])?;
    let timeout = params.timeout(ADMIN_TIMEOUT)?;
    let (parts, mut content) = request.into_parts();
    let document = body::document(&front, &parts.headers, &mut content).await?;
    let changes = Changes::parse(&document)?;

    let done = front.administer(AdminRequest::Bucket(bucket.clone()), timeout).await?;
    let AdminResponse::Bucket { properties: current, fact } = done else {
        return Err(Problem::mismatched(Intent::Write));
    };
    let mutable = changes.applied(&current, fact.as_ref())?;
    if fact.is_none() {
        may_create(&front, &bucket).map_err(|denied| Problem::from(&denied))?;
    }
    let request = AdminRequest::SetBucket {
        bucket: bucket.clone(),
        n: changes.n,
        conflicts: changes.conflicts,
        mutable,
        groups: changes.parts(),
    };
    let AdminResponse::BucketSet(held) = with_majority(&front, request, timeout).await? else {
        return Err(Problem::mismatched(Intent::Write));
    };
    let mut limits = limits(&front, &bucket);
    if let Some(changed) = changes.limited(limits) {
        let request = AdminRequest::LimitBucket { bucket: bucket.clone(), limits: changed };
        front.administer(request, timeout).await?;
        limits = changed;
    }
    let document =
        properties::document(&bucket, &held, (limits, &front.backend.view().lifecycles), true);
    Ok(json::response(StatusCode::OK, &document))
}

/// Operators create buckets beyond the limit, so that one team's mistake doesn't lock out the others.
fn may_create(front: &Front, bucket: &BucketName) -> Result<(), Denied> {
    front.client.may_all(&[Permission::Admin], On::All(bucket))?;
    if front.client.allows(&[Permission::Cluster], On::Cluster) {
        return Ok(());
    }
    front.unguarded.admit_bucket(bucket)
}

fn describe(
    front: &Front,
    bucket: &BucketName,
    held: &BucketProperties,
    made: bool,
) -> properties::Document {
    properties::document(
        bucket,
        held,
        (limits(front, bucket), &front.backend.view().lifecycles),
        made,
    )
}

/// What all users of a bucket together may use.
fn limits(front: &Front, bucket: &BucketName) -> Limits {
    let view = front.backend.view();
    view.access.limits.get(bucket).map(|(limits, _)| *limits).unwrap_or_default()
}

/// Repeats a request that requires a majority for a moment, since members may only have paused.
pub(super) async fn with_majority(
    front: &Front,
    request: AdminRequest,
    timeout: Duration,
) -> Result<AdminResponse, Problem> {
    if let AdminRequest::SetBucket { bucket, .. } | AdminRequest::DropBucket(bucket) = &request {
        front.check_in_use(bucket)?;
    }
    let until = Instant::now() + PATIENCE.min(timeout);
    loop {
        match front.backend.admin(request.clone(), timeout).await {
            Err(AdminError::NoMajority { .. }) if Instant::now() < until => sleep(PAUSE).await,
            reply => return reply.map_err(|error| Problem::of_admin(&error)),
        }
    }
}
