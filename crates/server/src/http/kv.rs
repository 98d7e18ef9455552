//! Reads, stores and deletes single objects.

pub(super) mod current;
pub(super) mod documents;
pub(super) mod get;
pub(super) mod headers;
pub(super) mod listing;
mod members;
mod post;
pub(super) mod prefix_delete;
pub(super) mod put;
pub(super) mod scores;
mod siblings;
pub(super) mod strong;
mod typed;

use std::cell::RefCell;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::header::ALLOW;
use http::{HeaderValue, Method, StatusCode};
use stator_core::access::Permission;
use stator_core::protocol::request::{PutResponse, ReplicaCounts};
use stator_db::MutationOutcome;

use crate::http::api_state::SharedApi;
use crate::http::path::{Resource, Target};
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::{GET_PARAMS, KEYED_PARAMS, QueryParams};
use crate::http::request_headers::RareHeaders;

const ROUTE: &str = "/v1/kv/";
const OBJECT_METHODS: &str = "GET, HEAD, PUT, POST, DELETE";

/// `/v1/kv/{bucket}/{key}`, or the listing of `/v1/kv/{bucket}`. Its branches are boxed, since this future is copied
/// several times.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    let target = Target::from_request(&request);
    let key = match target.resource(ROUTE, api.config.max_key_bytes) {
        Ok(Resource::Bucket(bucket)) if matches!(*request.method(), Method::GET | Method::HEAD) => {
            return Box::pin(listing::handle(api, bucket, target, request.headers())).await;
        }
        Ok(Resource::Bucket(bucket)) if request.method() == Method::DELETE => {
            return Box::pin(prefix_delete::handle(api, bucket, target)).await;
        }
        Ok(Resource::Bucket(_)) => return Err(no_key(request.method())),
        Ok(Resource::Object(key)) => Ok(key),
        Err(problem) => Err(problem),
    };
    if let Ok(key) = &key {
        api.authorize(required_permissions(request.method()), key)?;
    }
    match *request.method() {
        Method::GET | Method::HEAD => {
            let params = QueryParams::parse(target.query, GET_PARAMS)?;
            if params.flag("tokens")? {
                Box::pin(strong::tokens(&api, key?, &params)).await
            } else if members::is_requested(&params) {
                Box::pin(members::handle(&api, key?, &params, request.headers())).await
            } else {
                Box::pin(get::get(&api, key?, &params, request.headers())).await
            }
        }
        Method::PUT => Box::pin(put::put(&api, key?, request)).await,
        Method::DELETE => {
            let params = QueryParams::parse(target.query, KEYED_PARAMS)?;
            Box::pin(put::delete(&api, key?, &params, request.headers())).await
        }
        Method::POST => Box::pin(post::post(&api, key?, request)).await,
        _ => Err(Problem::method_not_allowed(request.method(), OBJECT_METHODS)),
    }
}

/// The permissions that a method requires on its object. Conditional requests need additional permissions,
/// which are checked after parsing.
fn required_permissions(method: &Method) -> &'static [Permission] {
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

/// Builds the response to a write. `returns_sum` is set if the client expects a counter's new value.
fn respond(outcome: MutationOutcome, returns_sum: bool) -> HandlerResult {
    match outcome {
        MutationOutcome::Object(reply) => Ok(ack_response(&reply)),
        MutationOutcome::Typed(updated) => Ok(typed::updated(&updated, returns_sum)),
        MutationOutcome::Strong(result) => strong::respond(&result, returns_sum),
    }
}

fn ack_response(reply: &PutResponse) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(headers::CONTEXT, headers::context_value(&reply.context));
    headers.insert(headers::REPLICAS, replicas_header(reply.replicas, Intent::Write));
    headers.extend(reply.versions.and_then(headers::versions));
    response
}

/// Builds the `Stator-Replicas` header: the replicas that responded, and how many exist if that is fewer than
/// the bucket's N.
fn replicas_header(counts: ReplicaCounts, intent: Intent) -> HeaderValue {
    thread_local! {
        /// Most responses have the same counts as the one before.
        static LAST: RefCell<Option<((ReplicaCounts, Intent), HeaderValue)>> = const { RefCell::new(None) };
    }
    LAST.with_borrow_mut(|last| {
        last.take_if(|(key, _)| *key != (counts, intent));
        let format =
            || headers::formatted(format_args!("{}", documents::Replicas::new(counts, intent)));
        last.get_or_insert_with(|| ((counts, intent), format())).1.clone()
    })
}

/// Rejects unsupported preconditions rather than ignoring them. Replicas don't agree on an order of writes,
/// so none of them can evaluate a condition.
fn reject_conditions(headers: &http::HeaderMap, names: &[http::HeaderName]) -> Result<(), Problem> {
    let Some(name) = names.iter().find(|name| headers.has(name)) else { return Ok(()) };
    if *name == http::header::CONTENT_RANGE {
        let detail = "a put replaces the whole value: send all of it, without Content-Range";
        return Err(Problem::new(kind::UNSUPPORTED, detail));
    }
    let detail = format!(
        "{name} is not supported for this method: leave it out. To overwrite only what you have \
         read, send the Stator-Context of that read. Buckets whose names begin with strong. \
         support If-Match and If-None-Match"
    );
    Err(Problem::new(kind::UNSUPPORTED, detail))
}
