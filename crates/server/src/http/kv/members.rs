//! Reads a part of a collection: one member, or a page.

use axum::body::Body;
use axum::response::Response;
use http::header::LAST_MODIFIED;
use http::{HeaderMap, HeaderName, HeaderValue};
use stator_core::object::ObjectKey;
use stator_core::protocol::request::GetResponse;
use stator_core::types::Document;
use stator_db::{ConfirmedReads, Db, Error, json, outline};

use super::{get, headers, scores, typed};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;

/// The header that carries the next page's cursor. Omitted on the last page.
pub(super) const NEXT: HeaderName = HeaderName::from_static("stator-next");

const DEFAULT_LIMIT: u64 = 100;
const MAX_LIMIT: u64 = 4096;

/// Whether a get requests a page of a collection's members.
pub(super) fn is_requested(params: &QueryParams) -> bool {
    params.get("member").is_some() || is_page(params)
}

fn is_page(params: &QueryParams) -> bool {
    scores::PARAMS.iter().chain(&["limit", "after"]).any(|name| params.get(name).is_some())
}

pub(super) async fn handle(
    api: &ApiState,
    key: ObjectKey,
    params: &QueryParams,
    headers: &HeaderMap,
) -> HandlerResult {
    let db = api.db(params.db_options()?);
    if !headers::confirms_read(headers)? {
        return read(&db, &key, params).await;
    }
    let reads = ConfirmedReads::new(&db);
    let response = Box::pin(read(&reads.db(), &key, params)).await;
    reads.confirm().await.map_err(Problem::from_read)?;
    response
}

async fn read(db: &Db<'_>, key: &ObjectKey, params: &QueryParams) -> HandlerResult {
    if let Some(name) = params.get("member") {
        if !is_page(params) {
            return typed::member(db, key, name).await;
        }
        return Err(Problem::new(
            kind::QUERY_INVALID,
            "member= reads one member: leave out limit, after, and the parameters for sorted sets",
        ));
    }
    let limit = params.number("limit", 1..=MAX_LIMIT)?.unwrap_or(DEFAULT_LIMIT);
    if scores::PARAMS.iter().any(|name| params.get(name).is_some()) {
        scores::read(db, key, params, limit as usize).await
    } else {
        page(db, key, params, limit as u32).await
    }
}

/// Returns a page of members as a document of the collection's type, with the object's headers.
async fn page(db: &Db<'_>, key: &ObjectKey, params: &QueryParams, limit: u32) -> HandlerResult {
    let cursor = params.get("after").map_or(Ok(0), str::parse).map_err(|_| invalid_cursor())?;
    // A client may check out with the first page's context.
    let reply = if cursor == 0 { db.get_head(key).await } else { db.get_row(key.clone()).await };
    let reply = reply.map_err(Problem::from_read)?;
    let (head, now) =
        (GetResponse { state: outline(reply.state.clone(), false), ..reply }, clock::now());
    let not_found = || get::not_found(key, &head).extend_headers(&get::common_headers(&head));
    let mut live =
        head.state.siblings().iter().filter_map(|sibling| Some((sibling, sibling.live(now)?)));
    let (sibling, value) = live.next().ok_or_else(not_found)?;
    let kind = json::kind_of(value).and_then(|kind| Some((kind, kind.container()?)));
    let (kind, container) = kind.ok_or_else(|| Problem::from_read(Error::NoMembers))?;
    let page = db.scan_members(key, kind, cursor, limit).await.map_err(Problem::from_read)?;
    let members = page.members.unwrap_or_else(|| Document::empty(container));
    if members.is_empty() && (cursor, page.next_cursor) == (0, 0) {
        return Err(not_found());
    }
    let body = db.to_value(&members, None).await.map_err(Problem::from_read)?.bytes;
    let mut response = Response::new(Body::from(body));
    let response_headers = response.headers_mut();
    response_headers.extend(headers::describe(value));
    response_headers.extend(get::common_headers(&head));
    response_headers.insert(LAST_MODIFIED, headers::last_modified(sibling));
    response_headers
        .extend((page.next_cursor != 0).then(|| (NEXT, HeaderValue::from(page.next_cursor))));
    Ok(response)
}

pub(super) fn invalid_cursor() -> Problem {
    Problem::new(
        kind::CURSOR_INVALID,
        "after= is not a valid cursor: send the Stator-Next of the previous page, unchanged",
    )
}
