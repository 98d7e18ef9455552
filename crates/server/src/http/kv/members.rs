//! Reads a large set or map in pages, and a sorted set by score.

use std::ops::Bound;

use axum::body::Body;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::LAST_MODIFIED;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::Serialize;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::GetResponse;
use stator_core::types::{Document, Rank, Score, ScoreRange, parse_bound};
use stator_db::{ConfirmedReads, Db, Error, json, outline};

use super::{get, headers, typed};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;

/// The header that carries the next page's cursor. Omitted on the last page.
const NEXT: HeaderName = HeaderName::from_static("stator-next");

const DEFAULT_LIMIT: u64 = 100;
const MAX_LIMIT: u64 = 4096;

/// The parameters that select a score range.
const SCORE_PARAMS: [&str; 3] = ["order", "min", "max"];

/// Whether a get requests a page of a collection's members.
pub(super) fn is_requested(params: &QueryParams) -> bool {
    params.get("member").is_some() || is_page(params)
}

fn is_page(params: &QueryParams) -> bool {
    SCORE_PARAMS.iter().chain(&["limit", "after"]).any(|name| params.get(name).is_some())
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
            "member= reads one member: leave out limit, after, order, min and max",
        ));
    }
    let limit = params.number("limit", 1..=MAX_LIMIT)?.unwrap_or(DEFAULT_LIMIT);
    if SCORE_PARAMS.iter().any(|name| params.get(name).is_some()) {
        by_score(db, key, params, limit as usize).await
    } else {
        page(db, key, params, limit as u32).await
    }
}

/// Returns a page of members as a document of the collection's type, with the object's headers.
async fn page(db: &Db<'_>, key: &ObjectKey, params: &QueryParams, limit: u32) -> HandlerResult {
    let cursor = params.get("after").map_or(Ok(0), str::parse).map_err(|_| invalid_cursor())?;
    let reply = db.get_row(key.clone()).await.map_err(Problem::from_read)?;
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

/// A member of a sorted set.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(in crate::http) struct ScoredMember {
    /// Its name; `base64:…` if that is not UTF-8.
    member: String,
    /// A number, or `"inf"` or `"-inf"`.
    score: serde_json::Value,
}

async fn by_score(
    db: &Db<'_>,
    key: &ObjectKey,
    params: &QueryParams,
    limit: usize,
) -> HandlerResult {
    let is_descending = params.choice("order", &["asc", "desc"])? == Some(1);
    let mut range = ScoreRange::new(bound(params, "min")?, bound(params, "max")?, is_descending);
    range.after = params.get("after").map(decode_cursor).transpose()?;
    // Fetch one extra member to detect a next page.
    let ranked = db.range_by_score(key, &range, limit + 1).await;
    let mut ranked = ranked.map_err(Problem::from_read)?;
    let next = ranked.get(limit).and(ranked.get(limit - 1)).map(encode_cursor);
    ranked.truncate(limit);
    let members: Vec<ScoredMember> = ranked
        .iter()
        .map(|(score, name)| ScoredMember {
            member: json::text(name),
            score: score_to_json(*score),
        })
        .collect();
    let mut response = crate::http::json::response(StatusCode::OK, &members);
    response.headers_mut().extend(next.and_then(|next| Some((NEXT, next.try_into().ok()?))));
    Ok(response)
}

fn score_to_json(score: Score) -> serde_json::Value {
    let text = score.get().to_string();
    text.parse::<serde_json::Number>().map_or_else(|_| text.into(), Into::into)
}

fn bound(params: &QueryParams, name: &str) -> Result<Bound<f64>, Problem> {
    let Some(text) = params.get(name) else { return Ok(Bound::Unbounded) };
    parse_bound(text.as_bytes()).ok_or_else(|| {
        Problem::new(
            kind::QUERY_INVALID,
            format!("{name}={text}: write a score such as 2.5, or (2.5 to leave that score out"),
        )
    })
}

fn encode_cursor((Score(score), name): &Rank) -> String {
    URL_SAFE_NO_PAD.encode([&score.to_be_bytes(), &name[..]].concat())
}

fn decode_cursor(text: &str) -> Result<Rank, Problem> {
    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| invalid_cursor())?;
    let (score, name) = bytes.split_first_chunk().ok_or_else(invalid_cursor)?;
    Ok((Score(u64::from_be_bytes(*score)), Bytes::copy_from_slice(name)))
}

fn invalid_cursor() -> Problem {
    Problem::new(
        kind::CURSOR_INVALID,
        "after= is not a valid cursor: send the Stator-Next of the previous page, unchanged",
    )
}
