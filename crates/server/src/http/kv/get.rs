//! Reads an object. Returns its value, or all siblings, or the reason why there is nothing.

use axum::body::Body;
use axum::response::Response;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE,
    LAST_MODIFIED, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use stator_core::object::{ObjectKey, Sibling, Value};
use stator_core::protocol::request::GetResponse;
use stator_core::time::WallTime;

use super::siblings::{self, Form};
use super::{headers, no_conditions, replicas, strong};
use crate::clock;
use crate::http::front::Front;
use crate::http::path;
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::QueryParams;

/// `GET` and `HEAD` of one object. The server itself omits the body of a `HEAD`.
pub(super) async fn get(
    front: &Front,
    key: ObjectKey,
    params: &QueryParams,
    headers: &HeaderMap,
) -> Answer {
    no_conditions(headers, &[IF_MATCH, IF_UNMODIFIED_SINCE])?;
    let reply = front.db(params.db_options()?).get(&key).await.map_err(Problem::of_read)?;
    respond(&key, &reply, headers, clock::now())
}

/// The answer: one value, all versions if there are several values, or why there is nothing.
fn respond(key: &ObjectKey, reply: &GetResponse, headers: &HeaderMap, at: WallTime) -> Answer {
    let mut common = common(reply);
    let shown = reply.state.visible(at);
    if shown.versions().values == 0 {
        return Err(nothing(key, reply).extend_headers(&common));
    }
    common.extend(headers::versions(shown.versions()));
    let form = Form::preferred(headers);
    let tag = if key.bucket().is_strong() {
        strong::tag_of(&reply.digest)
    } else {
        headers::etag(&shown.digest(&reply.digest, form.name()))
    };
    if none_match(headers, &tag) {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response.headers_mut().extend(common);
        response.headers_mut().insert(ETAG, tag);
        return Ok(response);
    }
    let mut response = match shown.single_value() {
        Some((sibling, value)) => one(sibling, value),
        None => siblings::respond(shown.siblings(), reply, form, at),
    };
    response.headers_mut().extend(common);
    response.headers_mut().insert(ETAG, tag);
    Ok(response)
}

/// The headers of every answer to a get. Caches must not keep a stored value, since they would hand
/// out old contexts. Browsers must not run a stored page as one of the node's own, since it could
/// administer the node.
pub(super) fn common(reply: &GetResponse) -> HeaderMap {
    let mut common = HeaderMap::new();
    common.insert(headers::REPLICAS, replicas(reply.replicas, Intent::Read));
    if let Some(context) = &reply.context {
        common.insert(headers::CONTEXT, headers::context_value(context));
    }
    common.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    common.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    common.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    common
}

fn one(sibling: &Sibling, value: &Value) -> Response {
    let mut response = Response::new(Body::from(value.bytes.clone()));
    *response.headers_mut() = headers::describe(value);
    response.headers_mut().insert(LAST_MODIFIED, headers::last_modified(sibling));
    response
}

/// Why there is no value.
pub(in crate::http) fn nothing(key: &ObjectKey, reply: &GetResponse) -> Problem {
    let detail = if key.bucket().is_strong() {
        format!("{} does not exist", shortened(key))
    } else if reply.context.is_some() {
        format!(
            "{} was deleted or has expired; to store it again, put it with the Stator-Context of \
             this answer",
            shortened(key)
        )
    } else {
        format!("{} was never written, according to the replicas that answered", shortened(key))
    };
    Problem::new(kind::NOT_FOUND, detail)
}

/// The object's name, shortened if it is too long to read.
fn shortened(key: &ObjectKey) -> String {
    let bucket = path::shown_bucket(key.bucket().as_bytes());
    let name = format!("{bucket}/{}", path::shown(key.key().as_bytes()));
    match name.char_indices().nth(200) {
        Some((cut, _)) => format!("{}…", &name[..cut]),
        None => name,
    }
}

/// Whether `If-None-Match` contains the entity tag. This is a weak comparison, as RFC 9110 requires.
fn none_match(headers: &HeaderMap, tag: &HeaderValue) -> bool {
    let tag = tag.as_bytes();
    headers.get_all(IF_NONE_MATCH).iter().any(|value| {
        let mut listed = value.as_bytes().split(|&byte| byte == b',').map(<[u8]>::trim_ascii);
        listed.any(|given| given == b"*" || given.strip_prefix(b"W/").unwrap_or(given) == tag)
    })
}
