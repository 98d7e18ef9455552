//! Reads an object and returns its value, its siblings, or a 404 with the reason.

use std::future::poll_fn;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE,
    LAST_MODIFIED, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use stator_core::access::Permission;
use stator_core::object::{ObjectKey, Sibling, Value};
use stator_core::protocol::request::{self, GetResponse, RequestError};
use stator_core::time::WallTime;
use stator_db::UNRESERVED_BYTES;
use stator_db::input::Ending;

use super::siblings::{self, SiblingFormat};
use super::{ROUTE, headers, reject_conditions, replicas_header, strong};
use crate::access::Admission;
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::path::{self, Resource, Target};
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};
use crate::http::request_headers::RareHeaders;

static UNSUPPORTED: [HeaderName; 2] = [IF_MATCH, IF_UNMODIFIED_SINCE];

/// The key of a `GET` without options, which usually takes one operation and no workspace.
pub(in crate::http) fn simple_key(api: &ApiState, request: &Request) -> Option<ObjectKey> {
    if request.method() != Method::GET {
        return None;
    }
    let target = Target::from_request(request);
    let headers = request.headers();
    let has_options = !target.query.is_empty()
        || UNSUPPORTED.iter().any(|name| headers.has(name))
        || headers.has(&headers::CONFIRM);
    if has_options {
        return None;
    }
    match path::parse_resource(
        target.path.strip_prefix(ROUTE.as_bytes())?,
        api.config.max_key_bytes,
    ) {
        Ok(Resource::Object(key)) => Some(key),
        _ => None,
    }
}

/// Serves a get of a small, plain object. Otherwise returns `None`, and [`get`] must go on with `admission`.
pub(in crate::http) async fn simple(
    api: &ApiState,
    key: &ObjectKey,
    headers: &HeaderMap,
    admission: &mut Admission,
) -> Result<Option<Response>, Problem> {
    api.authorize(&[Permission::Read], key)?;
    let read_problem = |error: RequestError| Problem::from_read(error.into());
    let operation = api.db(DbOptions::default()).get_operation(key.clone());
    let submitted = admission.submit(&api.backend, operation, api.config.request_timeout);
    let Some(mut submitted) = submitted.map_err(read_problem)? else { return Ok(None) };
    let Ending::Done(result) = poll_fn(|context| admission.poll(&mut submitted, context)).await
    else {
        unreachable!("only a write can be late")
    };
    let response = result.map_err(read_problem)?;
    if let request::Response::Get(reply) = &response
        && reply.state.entries().is_empty()
        && response.bytes() <= UNRESERVED_BYTES
    {
        return respond(key, reply, headers, clock::now()).map(Some);
    }
    admission.set_first_response(response);
    Ok(None)
}

/// Handles `GET` and `HEAD` for an object. The HTTP server strips the body from `HEAD` responses.
pub(super) async fn get(
    api: &ApiState,
    key: ObjectKey,
    params: &QueryParams,
    headers: &HeaderMap,
) -> HandlerResult {
    reject_conditions(headers, &UNSUPPORTED)?;
    let db = api.db(params.db_options()?);
    let reply = if headers::confirms_read(headers)? {
        Box::pin(db.get_confirmed(&key)).await
    } else {
        db.get(&key).await
    };
    respond(&key, &reply.map_err(Problem::from_read)?, headers, clock::now())
}

/// Builds the response: a single value, all siblings, or a 404.
fn respond(
    key: &ObjectKey,
    reply: &GetResponse,
    headers: &HeaderMap,
    now: WallTime,
) -> HandlerResult {
    let visible = reply.state.visible(now);
    if visible.versions().values == 0 {
        return Err(not_found(key, reply).extend_headers(&common_headers(reply)));
    }
    let single_value = visible.single_value();
    // A single value is the same in every format.
    let format = if single_value.is_some() {
        SiblingFormat::Multipart
    } else {
        SiblingFormat::preferred(headers)
    };
    let tag = if key.bucket().is_strong() {
        strong::etag_from_digest(&reply.digest)
    } else {
        headers::etag(&visible.digest(&reply.digest, format.name()))
    };
    let mut response = if none_match(headers, &tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else if let Some((sibling, value)) = single_value {
        value_response(sibling, value)
    } else {
        siblings::respond(visible.siblings(), reply, format, now)
    };
    add_common_headers(response.headers_mut(), reply);
    if let Some((name, value)) = headers::versions(visible.versions()) {
        response.headers_mut().insert(name, value);
    }
    response.headers_mut().insert(ETAG, tag);
    Ok(response)
}

/// Headers for every get response. Caching is disabled, since a cache would serve stale contexts. Stored HTML
/// is sandboxed, since it could otherwise administer the node from the node's own origin.
pub(super) fn common_headers(reply: &GetResponse) -> HeaderMap {
    let mut common = HeaderMap::new();
    add_common_headers(&mut common, reply);
    common
}

fn add_common_headers(common: &mut HeaderMap, reply: &GetResponse) {
    common.insert(headers::REPLICAS, replicas_header(reply.replicas, Intent::Read));
    if let Some(context) = &reply.context {
        common.insert(headers::CONTEXT, headers::context_value(context));
    }
    common.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    common.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    common.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

fn value_response(sibling: &Sibling, value: &Value) -> Response {
    let mut response = Response::new(Body::from(value.bytes.clone()));
    *response.headers_mut() = headers::describe(value);
    response.headers_mut().insert(LAST_MODIFIED, headers::last_modified(sibling));
    response
}

/// Builds a 404 that explains why the object has no value.
pub(in crate::http) fn not_found(key: &ObjectKey, reply: &GetResponse) -> Problem {
    let detail = if key.bucket().is_strong() {
        format!("{} does not exist", display_name(key))
    } else if reply.context.is_some() {
        format!(
            "{} was deleted or has expired; to store it again, put it with the Stator-Context of \
             this answer",
            display_name(key)
        )
    } else {
        format!("{} was never written, according to the replicas that answered", display_name(key))
    };
    Problem::new(kind::NOT_FOUND, detail)
}

/// The object's name, truncated for display.
fn display_name(key: &ObjectKey) -> String {
    let bucket = path::encode_bucket(key.bucket().as_bytes());
    let name = format!("{bucket}/{}", path::encode_key(key.key().as_bytes()));
    match name.char_indices().nth(200) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name,
    }
}

/// Whether `If-None-Match` contains the entity tag. This is a weak comparison, as RFC 9110 requires.
fn none_match(headers: &HeaderMap, tag: &HeaderValue) -> bool {
    let tag = tag.as_bytes();
    headers.find_all(&IF_NONE_MATCH).any(|value| {
        let mut candidates = value.as_bytes().split(|&byte| byte == b',').map(<[u8]>::trim_ascii);
        candidates.any(|candidate| {
            candidate == b"*" || candidate.strip_prefix(b"W/").unwrap_or(candidate) == tag
        })
    })
}
