//! Reads a sorted set by score: a page, a count, or one member's rank.

use std::ops::Bound;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use stator_core::object::ObjectKey;
use stator_core::types::{Positions, Rank, Score, ScoreRange, parse_bound};
use stator_db::{Db, json};

use super::members::{NEXT, invalid_cursor};
use crate::http::json::response;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;

/// The parameters that apply only to sorted sets.
pub(super) const PARAMS: [&str; 6] = ["order", "min", "max", "offset", "rank", "count"];

/// A member of a sorted set.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub(in crate::http) struct ScoredMember {
    /// Its name; `base64:…` if that is not UTF-8.
    member: String,
    /// A number, or `"inf"` or `"-inf"`.
    score: serde_json::Value,
    /// Its position, counted from 0. Only in the response to `rank=`.
    #[serde(skip_serializing_if = "Option::is_none")]
    rank: Option<usize>,
}

impl ScoredMember {
    fn new(name: &Bytes, score: Score) -> Self {
        Self { member: json::text(name), score: score_to_json(score), rank: None }
    }
}

pub(super) async fn read(
    db: &Db<'_>,
    key: &ObjectKey,
    params: &QueryParams,
    limit: usize,
) -> HandlerResult {
    let is_descending = params.choice("order", &["asc", "desc"])? == Some(1);
    let mut range = ScoreRange::new(bound(params, "min")?, bound(params, "max")?, is_descending);
    if let Some(name) = params.get("rank") {
        reject(params, "rank", &["min", "max", "offset", "limit", "after", "count"])?;
        return rank(db, key, name, is_descending).await;
    }
    if params.flag("count")? {
        reject(params, "count", &["offset", "limit", "after"])?;
        let count = db.count_by_score(key, &range).await.map_err(Problem::from_read)?;
        return Ok(response(StatusCode::OK, &count));
    }
    if let Some(cursor) = params.get("after") {
        reject(params, "after", &["offset"])?;
        range.after = Some(decode_cursor(cursor)?);
    }
    let offset = params.number("offset", 0..=u64::MAX)?.unwrap_or(0) as usize;
    // Fetch one extra member to detect a next page.
    let ranked = db.range_by_score(key, &range, Positions::page(offset, limit + 1)).await;
    let mut ranked = ranked.map_err(Problem::from_read)?;
    let next = ranked.get(limit).and(ranked.get(limit - 1)).map(encode_cursor);
    ranked.truncate(limit);
    let members: Vec<_> =
        ranked.iter().map(|(score, name)| ScoredMember::new(name, *score)).collect();
    let mut response = response(StatusCode::OK, &members);
    response.headers_mut().extend(next.and_then(|next| Some((NEXT, next.try_into().ok()?))));
    Ok(response)
}

async fn rank(db: &Db<'_>, key: &ObjectKey, name: &str, is_descending: bool) -> HandlerResult {
    let name =
        json::bytes(name).map_err(|error| Problem::new(kind::QUERY_INVALID, error.to_string()))?;
    let rank = db.rank(key, &name, is_descending).await.map_err(Problem::from_read)?;
    let (position, score) =
        rank.ok_or_else(|| Problem::new(kind::NOT_FOUND, "the object has no such member"))?;
    Ok(response(
        StatusCode::OK,
        &ScoredMember { rank: Some(position), ..ScoredMember::new(&name, score) },
    ))
}

/// Fails if one of `others` is given beside the parameter `name`.
fn reject(params: &QueryParams, name: &str, others: &[&str]) -> Result<(), Problem> {
    let Some(other) = others.iter().find(|other| params.get(other).is_some()) else {
        return Ok(());
    };
    Err(Problem::new(
        kind::QUERY_INVALID,
        format!("{other}= doesn't apply with {name}=: leave it out"),
    ))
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
