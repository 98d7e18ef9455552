//! Reads, stores and deletes single objects.

pub(super) mod current;
pub(super) mod get;
pub(super) mod headers;
pub(super) mod listing;
pub(super) mod members;
mod post;
pub(super) mod prefix_delete;
pub(super) mod put;
mod siblings;
pub(super) mod strong;
pub(super) mod told;
mod typed;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::header::ALLOW;
use http::{HeaderValue, Method, StatusCode};
use stator_core::access::Permission;
use stator_core::protocol::request::{PutResponse, ReplicaCounts};
use stator_db::MutationOutcome;

use crate::http::front::Shared;
use crate::http::path::{Named, Target};
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::{GET_PARAMS, KEYED_PARAMS, QueryParams};

const OBJECT_METHODS: &str = "GET, HEAD, PUT, POST, DELETE";

/// `/v1/kv/{bucket}/{key}`, or the listing of `/v1/kv/{bucket}`.
pub(super) async fn answer(front: Shared, request: Request) -> Answer {
    let target = Target::of(&request);
    let key = match target.named("/v1/kv/", front.config.max_key_bytes) {
        Ok(Named::Bucket(bucket)) if matches!(*request.method(), Method::GET | Method::HEAD) => {
            return listing::answer(front, bucket, target, request.headers()).await;
        }
        Ok(Named::Bucket(bucket)) if request.method() == Method::DELETE => {
            return Box::pin(prefix_delete::answer(front, bucket, target)).await;
        }
        Ok(Named::Bucket(_)) => return Err(no_key(request.method())),
        Ok(Named::Object(key)) => Ok(key),
        Err(problem) => Err(problem),
    };
    if let Ok(key) = &key {
        front.may(rights(request.method()), key)?;
    }
    match *request.method() {
        Method::GET | Method::HEAD => {
            let params = QueryParams::parse(target.query, GET_PARAMS)?;
            match params.get("member") {
                _ if members::is_asked(&params) => {
                    Box::pin(members::answer(&front, key?, &params)).await
                }
                Some(name) => Box::pin(typed::member(&front, key?, &params, name)).await,
                None => get::get(&front, key?, &params, request.headers()).await,
            }
        }
        Method::PUT => put::put(&front, key?, request).await,
        Method::DELETE => {
            let params = QueryParams::parse(target.query, KEYED_PARAMS)?;
            put::delete(&front, key?, &params, request.headers()).await
        }
        Method::POST => Box::pin(post::post(&front, key?, request)).await,
        _ => Err(Problem::method_not_allowed(request.method(), OBJECT_METHODS)),
    }
}

/// What a method requires on its object. Conditions require more, which is checked with the whole request.
fn rights(method: &Method) -> &'static [Permission] {
    match *method {
        Method::GET | Method::HEAD => &[Permission::Read],
        Method::DELETE => &[Permission::Delete],
        Method::POST => &[Permission::Read, Permission::Write],
        _ => &[Permission::Write],
    }
}

/// The error for a path that names only a bucket.
fn no_key(method: &Method) -> Problem {
    const ALLOWED: &str = "GET, HEAD, DELETE";
    if method != Method::PUT {
        return Problem::method_not_allowed(method, ALLOWED);
    }
    let detail = "PUT requires a key, but the URL names only a bucket: use /v1/kv/BUCKET/KEY, or /v1/kv/BUCKET?key=KEY";
    Problem::new(kind::METHOD_NOT_ALLOWED, detail)
        .with_header(ALLOW, HeaderValue::from_static(ALLOWED))
}

/// The answer to a write. `is_sum` says whether the client has asked for the new number.
fn respond(written: MutationOutcome, is_sum: bool) -> Answer {
    match written {
        MutationOutcome::Object(reply) => Ok(acknowledged(&reply)),
        MutationOutcome::Typed(updated) => Ok(typed::updated(&updated, is_sum)),
        MutationOutcome::Strong(done) => strong::respond(&done, is_sum),
    }
}

fn acknowledged(reply: &PutResponse) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(headers::CONTEXT, headers::context_value(&reply.context));
    headers.insert(headers::REPLICAS, replicas(reply.replicas, Intent::Write));
    headers.extend(reply.versions.and_then(headers::versions));
    response
}

/// The header `Stator-Replicas`: which replicas answered, and how many exist if that is fewer than
/// the bucket should have.
fn replicas(answered: ReplicaCounts, intent: Intent) -> HeaderValue {
    let told = told::Replicas::of(answered, intent);
    HeaderValue::from_str(&told.to_string()).expect("words and numbers are a header's value")
}

/// Refuses conditions on writes, which must never be ignored. Replicas don't agree on an order of
/// writes, so that none could tell whether the condition holds.
fn no_conditions(headers: &http::HeaderMap, names: &[http::HeaderName]) -> Result<(), Problem> {
    let Some(name) = names.iter().find(|name| headers.contains_key(*name)) else { return Ok(()) };
    if *name == http::header::CONTENT_RANGE {
        let detail = "a put replaces the whole value: send all of it, without Content-Range";
        return Err(Problem::new(kind::NOT_BUILT, detail));
    }
    let detail = format!(
        "{name} is not supported for this method: leave it out. To overwrite only what you have \
         read, send the Stator-Context of that read. Buckets whose names begin with strong. \
         support If-Match and If-None-Match"
    );
    Err(Problem::new(kind::NOT_BUILT, detail))
}
